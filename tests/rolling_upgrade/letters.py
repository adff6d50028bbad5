"""An app whose enqueued calls all become dead letters."""

from ropewalk import App

app = App("letters")


@app.command
def fail(number: int) -> None:
    raise RuntimeError(f"letter {number}")


@app.command
def post(numbers: list[int]) -> None:
    for number in numbers:
        fail.enqueue(number)
