"""A demonstration has room for its data, says why a service doesn't start, and leaves nothing behind."""

import asyncio
import os
import shutil
import signal
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from ropewalk.cli.launch import processes
from ropewalk.cli.launch.processes import check_room, demo_folder, start_process
from ropewalk.cli.launch.serve import serve
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.environment import without_access
from ropewalk.errors import NotAccepted
from tests.cli.test_namespaces import folder as folder_of_a_run


def leave(free_mb: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_mb * 1_000_000))


def test_a_demonstration_does_not_start_on_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    leave(3, monkeypatch)
    ran = CliRunner().invoke(main, ["demo", "story", "--once"])
    assert (ran.exit_code, ran.output.count("\n")) == (1, 1)
    assert "has 3 MB left" in ran.output
    assert "TMPDIR" in ran.output


def test_a_demonstration_ends_when_its_disk_gets_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_LOOK_S", 0.01)
    seen: list[Path] = []

    async def wait() -> None:
        async with demo_folder() as folder:
            seen.append(folder)
            leave(3, monkeypatch)
            await asyncio.Event().wait()

    with pytest.raises(NotAccepted, match="has 3 MB left"):
        asyncio.run(wait())
    assert not seen[0].exists()


def test_without_any_folder_for_its_data_it_says_what_to_set(monkeypatch: pytest.MonkeyPatch) -> None:
    def find() -> str:
        raise FileNotFoundError("No usable temporary directory found")

    monkeypatch.setattr(tempfile, "gettempdir", find)
    with pytest.raises(NotAccepted, match="Set TMPDIR"):
        check_room()


def test_a_service_that_does_not_start_is_quoted_in_one_line(tmp_path: Path) -> None:
    async def start() -> None:
        async with start_process(tmp_path, "shop", "up", "commerce", "--engine", "shop-data"):
            pytest.fail("it started")

    with pytest.raises(NotAccepted) as told:
        asyncio.run(start())
    assert str(told.value).startswith("shop did not start: Unknown engine 'shop-data'. Use ")
    assert "\n" not in str(told.value)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_a_demonstration_and_its_data_is_deleted(number: signal.Signals) -> None:
    seen: list[Path] = []

    async def wait() -> None:
        async with demo_folder() as folder:
            seen.append(folder)
            assert signal.getsignal(number) is not signal.SIG_DFL
            os.kill(os.getpid(), number)
            await asyncio.Event().wait()

    before = signal.signal(number, signal.SIG_DFL)
    try:
        with pytest.raises(SystemExit) as ended:
            asyncio.run(wait())
    finally:
        signal.signal(number, before)
    assert (ended.value.code, seen[0].exists()) == (128 + number, False)


def test_the_data_of_a_killed_demonstration_is_deleted_by_a_later_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    folder_of_a_run(tmp_path / "ropewalk-demo-killed")

    async def show() -> None:
        async with demo_folder() as folder:
            assert list(tmp_path.iterdir()) == [folder]

    asyncio.run(show())


def test_a_demonstration_that_is_broken_off_kills_a_service_that_does_not_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "_BROKEN_OFF_S", 0.01)
    seen: list[asyncio.subprocess.Process] = []

    async def break_off() -> None:
        async with start_process(tmp_path, "locks", "up", "coordination", "--engine", "memory:") as (_, process):
            seen.append(process)
            process.send_signal(signal.SIGSTOP)
            raise NotAccepted("broken off")

    with pytest.raises(NotAccepted, match="broken off"):
        asyncio.run(break_off())
    assert seen[0].returncode == -signal.SIGKILL


def test_processes_of_a_demonstration_inherit_no_access_folder_and_no_key(monkeypatch: pytest.MonkeyPatch) -> None:
    users = {"ROPEWALK_ACCESS": "acc/node", "ROPEWALK_API_KEY": "rwk_1", "ROPEWALK_CA": "acc/ca.pem"}
    for name, value in users.items():
        monkeypatch.setenv(name, value)
    with without_access():
        assert not users.keys() & os.environ.keys()
    assert users.items() <= os.environ.items()


def test_nodes_of_a_proof_get_none_of_the_users_databases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROPEWALK_LINK", "postgresql:///shop")
    monkeypatch.delenv("ROPEWALK_MIRROR", raising=False)
    with without_access():
        os.environ.setdefault("ROPEWALK_MIRROR", "sqlite:shop.db")
        given = serve.make_context("serve", ["shop:app"]).params
    assert (given["link"], given["mirror"]) == ((), ())
    assert (os.environ["ROPEWALK_LINK"], os.environ.get("ROPEWALK_MIRROR")) == ("postgresql:///shop", None)
