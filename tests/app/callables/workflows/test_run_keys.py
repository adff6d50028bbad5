"""A run is found by the key that it was started with, also if its id has a hash in place of that key."""

import pytest

from ropewalk import App, Flow, Refuse

app = App("keys")


@app.job(reuse="never")
async def echo(text: str) -> str:
    return text


@app.workflow(reuse="never")
async def relay(flow: Flow, text: str) -> str:
    return await flow.do(echo, text)


@app.command
def submit(key: str, text: str) -> tuple[str, str]:
    return echo.using(key=key).enqueue(text), relay.using(key=key).enqueue(text)


@pytest.mark.parametrize("key", ["7", "acme/7", "Zoë 7", "k" * 200], ids=["plain", "slash", "accent", "long"])
def test_a_key_finds_the_run_of_an_enqueue_and_of_a_start(key: str) -> None:
    with app.test():
        for function, id_ in zip((echo, relay), submit.call_sync(key, "hello"), strict=True):
            run = function.run_with_key(key)
            assert (run.id, run.result_sync()) == (id_, "hello")
            with pytest.raises(Refuse, match="not_found"):
                function.run_with_key(f"{key}2").result_sync()
            assert function.using(key=f"{key}3").start_sync("hi").id == function.run_with_key(f"{key}3").id
