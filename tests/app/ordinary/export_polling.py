"""A workflow polls an export with growing pauses, until it is ready (after Temporal)."""

from datetime import timedelta

from pydantic import BaseModel

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("polling")


class Export(BaseModel):
    id: str
    is_ready: bool = False


exports = app.table(Export)
exports.index("is_ready")


def status(name: str) -> Export:
    request("status", name)
    return Export(id=name, is_ready=done("status").count(name) > 3)


@app.command
def save(export: Export) -> None:
    exports.put(export)


@app.workflow
async def await_export(flow: Flow, name: str) -> None:
    await flow.do(mail, name, "Your export has begun.")
    pause = timedelta(hours=1)
    while not (item := await flow.do(status, name)).is_ready:
        await flow.sleep(pause)
        pause *= 2
    await flow.do(save, item)


def begin(test):
    await_export.start_sync("ada")
    await_export.start_sync("ben")


def meanwhile(test):
    await_export.start_sync("cy")


def end(test):
    assert done("status") == ["ada"] * 4 + ["ben"] * 4 + ["cy"] * 4
    assert [export.id for export in test.rows(exports) if export.is_ready] == done("mail") == ["ada", "ben", "cy"]
