"""A workflow fans out over an album's photos, and publishes them a day later (after Temporal)."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("album")


@dataclass
class Photo:
    id: str
    album: str


photos = app.table(Photo)
photos.index("album")


async def resize(photo: Photo) -> Photo:
    request("resize", photo.id)
    return photo


@app.command(internal=True)
def publish(photo: Photo) -> None:
    photos.add(photo)


@app.workflow
async def upload(flow: Flow, album: str, names: list[str]) -> None:
    resized = await asyncio.gather(*(flow.do(resize, Photo(item, album)) for item in names))
    await flow.do(mail, album, f"Your {len(resized)} photos are ready.")
    await flow.sleep(timedelta(days=1))
    await asyncio.gather(*(flow.do(publish, item) for item in resized))


def begin(test):
    upload.start_sync("summer", ["ada", "ben", "cy"])


def meanwhile(test):
    upload.start_sync("winter", ["eve", "flo"])


def end(test):
    assert done("resize") == [photo.id for photo in test.rows(photos)] == ["ada", "ben", "cy", "eve", "flo"]
    assert done("mail") == ["summer", "winter"]
