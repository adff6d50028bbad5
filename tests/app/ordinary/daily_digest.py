"""A scheduled workflow mails each reader, and goes on if one mail fails (after DBOS)."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta

from ropewalk import App, Flow
from ropewalk.errors import Rejected
from tests.app.ordinary.world import done, mail

app = App("digest")


@dataclass
class Reader:
    id: str
    topic: str


readers = app.table(Reader)
readers.index("topic")


@app.query
def all_readers() -> list[Reader]:
    return list(readers.all())


def send_digest(reader: Reader, due: datetime) -> None:
    mail(reader.id, f"Your news on {reader.topic} for {due:%A}")


@app.schedule("0 9 1,2 3 *")
@app.workflow(on_failure="compensate")
async def digest(flow: Flow, due: datetime) -> None:
    for item in await flow.do(all_readers):
        with suppress(Rejected):
            await flow.do(send_digest, item, due, tries=2)
        await flow.sleep(timedelta(hours=1))


def begin(test):
    test.put(readers, *(Reader(name, "ropes") for name in ("ada", "ben", "dan", "eve", "flo")))


def meanwhile(test):
    test.put(readers, Reader("gus", "knots"))


def end(test):
    assert done("mail") == ["ada", "ada", "ben", "ben", "eve", "eve", "flo", "flo", "gus"]
