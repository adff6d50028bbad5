"""Documents are indexed two at a time, and recorded as they finish. A failure skips one (after DBOS)."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow
from ropewalk.errors import Rejected
from tests.app.ordinary.world import done, mail, request

app = App("pipeline")


@dataclass
class Document:
    id: str
    pages: int


documents = app.table(Document)
documents.index("pages")


def parse(url: str) -> Document:
    request("parser", url)
    return Document(url, len(url))


@app.command(internal=True)
def store(document: Document) -> None:
    documents.add(document)


@app.workflow(on_failure="compensate")
async def ingest(flow: Flow, owner: str, urls: list[str]) -> None:
    slots = asyncio.Semaphore(2)

    async def fetch(url):
        async with slots:
            await flow.sleep(timedelta(hours=len(url)))
            return await flow.do(parse, url, tries=2)

    await flow.do(mail, owner, "Your documents are being indexed.")
    for item in asyncio.as_completed([fetch(url) for url in urls]):
        with suppress(Rejected):
            await flow.do(store, await item)


def begin(test):
    ingest.start_sync("max", ["ada", "cy", "dan", "ben", "gwen"])


def meanwhile(test):
    ingest.start_sync("mia", ["eve", "flo"])


def end(test):
    assert [row.id for row in test.rows(documents)] == done("parser") == ["ada", "ben", "cy", "eve", "flo", "gwen"]
