"""An app with a workflow of empty steps. `dbos_client.py` has its peer."""

from ropewalk import App, Flow

app = App("short")


async def number(given: int) -> int:
    """Do a step."""
    return given


@app.workflow
async def add(flow: Flow, steps: int) -> int:
    """Do some steps, one after the other."""
    return sum([await flow.do(number, each, key=str(each)) for each in range(steps)])
