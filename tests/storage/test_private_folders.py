"""New data folders are private, and existing ones keep their mode."""

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ropewalk import open_engine, open_node
from ropewalk.access import AccessFolder
from ropewalk.cli.data import backup, split
from ropewalk.cli.launch import nodes
from ropewalk.net.security.access_folder import DATA_KEY_FILE
from ropewalk.runtime.node.system_services import has_system_service
from ropewalk.storage.local.files import FileSegmentStore, FolderLock
from ropewalk.systems.payments.cards.tokens import open_key
from tests.access.secured import access_folder
from tests.runtime.served import Add, counters


@pytest.fixture(autouse=True)
def _usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def run_service(folder: Path) -> None:
    async def main() -> None:
        async with open_node(counters(), open_engine(f"sqlite:{folder}")) as node:
            await node.call(Add("a", 1))

    asyncio.run(main())


@pytest.mark.parametrize(
    "use",
    [
        run_service,
        FileSegmentStore,
        lambda folder: FolderLock(folder).release(),
        lambda folder: open_key(folder / "key"),
    ],
)
def test_only_folders_that_are_created_are_private(tmp_path: Path, use: Callable[[Path], object]) -> None:
    use(tmp_path / "new" / "data")
    assert {each.stat().st_mode & 0o777 for each in tmp_path.rglob("*") if each.is_dir()} == {0o700}
    existing = tmp_path / "existing"
    existing.mkdir(0o750)
    use(existing)
    assert existing.stat().st_mode & 0o777 == 0o750


def fail_lookups(monkeypatch: pytest.MonkeyPatch, unreadable: Path) -> None:
    stat = os.stat

    def failing(path, **options):
        if str(path) == str(unreadable):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", failing)


def test_data_that_the_disk_fails_to_look_up_is_not_taken_for_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = open_engine(f"sqlite:{tmp_path}")
    assert not asyncio.run(has_system_service("access", engine, folder="access"))
    fail_lookups(monkeypatch, tmp_path / "access")
    with pytest.raises(OSError, match="Input/output error"):
        asyncio.run(has_system_service("access", engine, folder="access"))


@pytest.mark.parametrize(
    ("name", "use"),
    [
        ("bank.backup", lambda folder: backup._protect_earlier(folder / "bank.backup", None)),
        ("bank.19700101T000000Z", lambda folder: backup._keep(folder / "bank", 0)),
        ("ports.json", lambda folder: nodes._ports(folder, 1, 0)),
        ("bank.split", lambda folder: asyncio.run(split._split("bank", folder / "bank", 2, on_part=print))),
    ],
)
def test_a_command_replaces_no_file_that_the_disk_fails_to_look_up(
    name: str, use: Callable[[Path], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / name).write_text("earlier")
    fail_lookups(monkeypatch, tmp_path / name)
    with pytest.raises(OSError, match="Input/output error"):
        use(tmp_path)
    assert (tmp_path / name).read_text() == "earlier"


def test_a_data_key_that_the_disk_fails_to_look_up_is_not_taken_for_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = access_folder(tmp_path) / "node"
    fail_lookups(monkeypatch, folder / DATA_KEY_FILE)
    assert AccessFolder(folder).data_key is not None
