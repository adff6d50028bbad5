"""A backup of media has the video, and a restore into an empty folder plays it."""

import asyncio
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ropewalk import open_engine, open_node
from ropewalk.cli.main import main
from ropewalk.http import serving
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from tests.support import patient_httpx as httpx
from tests.systems.media.serving import LIST, SEGMENT, open_media

pytestmark = pytest.mark.usefixtures("unpaced")


async def back_up(folder: Path, segment: bytes, *, loses_files: bool = False) -> Path:
    async with open_media(folder / "blobs") as client:
        for path, content in {"0.ts": segment, "empty.vtt": b"", "index.m3u8": LIST.encode()}.items():
            (await client.put(f"/talk/{path}", content=content)).raise_for_status()
        for file in (folder / "blobs").iterdir() if loses_files else ():
            file.unlink()
        (folder / "backup").write_bytes((await client.post("/backup")).content)
    return folder / "backup"


def restore(backup: Path, folder: Path) -> Result:
    return CliRunner().invoke(main, ["restore", str(backup), "--engine", f"sqlite:{folder}"])


async def played(folder: Path) -> bytes:
    async with (
        open_node(media_with(Store(folder / "blobs")), open_engine(f"sqlite:{folder}")) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=f"{url}/talk/") as client,
    ):
        return (await client.get((await client.get("index.m3u8")).text.splitlines()[-2])).content


def test_a_restored_title_plays(tmp_path: Path) -> None:
    assert "and 2 files" in restore(asyncio.run(back_up(tmp_path, 9 * SEGMENT)), tmp_path / "new").output
    assert asyncio.run(played(tmp_path / "new")) == 9 * SEGMENT


def test_a_stored_backup_plays(tmp_path: Path) -> None:
    restore(Path(__file__).parent / "stored" / "format-2.backup", tmp_path)
    assert asyncio.run(played(tmp_path)) == b"the picture"


def test_a_backup_fails_and_names_a_lost_file(tmp_path: Path) -> None:
    result = restore(asyncio.run(back_up(tmp_path, SEGMENT, loses_files=True)), tmp_path / "new")
    assert (result.exit_code, "talk/0.ts" in result.output) == (1, True)
