"""`ropewalk backup --engine sqlite:FOLDER`: a backup of a stopped server has what one of a running server has."""

import asyncio
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk import open_engine, open_node
from ropewalk.cli.main import main
from ropewalk.console.messages import Invite, ListActions, Role
from ropewalk.console.service import open_own
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.local.sqlite import open_folder
from ropewalk.storage.transfer.backup_format import read_frames
from tests.access.secured import secured
from tests.access.test_data_marks import open_unguarded
from tests.access.test_tokens import SERVICE, until
from tests.cli.running import asked, running
from tests.cli.test_backup import amounts, fill
from tests.runtime.town import town
from tests.support import patient_httpx as httpx
from tests.systems.media import test_backup as media

TOWN = ("serve", "tests.cli.divided:TOWN", "--engine")
PARCELS = ("serve", "tests.rolling_upgrade.parcels:app", "--engine")


def command(*words):
    result = CliRunner().invoke(main, [*map(str, words)], catch_exceptions=False)
    return result.exit_code, " ".join(result.output.split())


def back_up(folder):
    return command("backup", folder.with_name("backup"), "--engine", f"sqlite:{folder}")


def moved(folder):
    """Restore a folder's backup, and return the new engine's URL."""
    url = f"sqlite:{folder.with_name('new')}"
    for code, output in back_up(folder), command("restore", folder.with_name("backup"), "--engine", url):
        assert code == 0, output
    return url


def head_of(file):
    return next(read_frames(iter([file.read_bytes()]), where=file.name))


def stop_town(folder):
    async def run():
        async with open_node(town(2), open_engine(f"sqlite:{folder}")) as node, open_backup(node):
            pass

    asyncio.run(run())
    return folder


@pytest.mark.second_tier
def test_a_split_app_keeps_its_rows_and_replies_and_has_the_header_of_an_online_backup(tmp_path):
    def scan(server):
        headers, url = {"Idempotency-Key": "first"}, f"{server.url}/commands/scan"
        httpx.post(url, json={"id": "a"}, headers=headers).raise_for_status()
        return httpx.post(f"{server.url}/queries/counts", json={}).json()["answer"]

    with running(*PARCELS, f"sqlite:{tmp_path / 'old'}") as server:
        assert scan(server) == {"a": 1}
        asked(server, "split", "--partitions", "2")
        asked(server, "backup", str(tmp_path / "online"))
        assert server.stop() == 0
    with running(*PARCELS, moved(tmp_path / "old")) as server:
        assert scan(server) == {"a": 1}
    online, stopped = (
        (head.service, head.apps, head.access, head.omitted, head.identities, head.is_held, places)
        for head in (head_of(tmp_path / "online"), head_of(tmp_path / "backup"))
        for places in [{log: (at.partitions, at.reached.logs) for log, at in head.partitions.items()}]
    )
    assert stopped == online


@pytest.mark.second_tier
def test_the_writes_of_a_killed_server_are_included_once_it_has_a_snapshot(tmp_path):
    with running(*TOWN, f"sqlite:{tmp_path / 'old'}") as server:
        fill(server.url)
    code, output = back_up(tmp_path / "old")
    assert (code, "Start it, and stop it with SIGTERM." in output) == (1, True)
    with running(*TOWN, f"sqlite:{tmp_path / 'old'}") as server:
        assert server.stop() == 0
    with running(*TOWN, f"sqlite:{tmp_path / 'old'}") as server:
        fill(server.url)
    with running(*TOWN, moved(tmp_path / "old")) as server:
        assert amounts(server.url) == [10] * 8


def test_secured_data_stays_secured_and_keeps_its_keys_and_its_console_s_actions(tmp_path):
    async def fill_folder():
        async with secured(SERVICE, tmp_path / "acc", engine := open_engine(f"sqlite:{tmp_path / 'old'}")) as site:
            async with open_own(engine) as own:
                await own.call(Invite("link", "ada", Role.ADMIN))
            return await site.key("device", "client")

    async def check(url):
        async with open_folder(tmp_path / "new") as engine, open_own(engine) as own:
            assert [each["subject"] for each in (await own.ask(ListActions())).value] == ["ada"]
        with pytest.raises(Rejected, match="--no-access"):
            await open_unguarded(url)
        async with secured(SERVICE, tmp_path / "acc", open_engine(url)) as site:
            await until(site, device, 200)

    device = asyncio.run(fill_folder())
    asyncio.run(check(moved(tmp_path / "old")))


def test_the_files_of_the_folder_s_blob_store_are_included(tmp_path):
    media.restore(Path(media.__file__).parent / "stored" / "format-2.backup", tmp_path / "old")
    moved(tmp_path / "old")
    assert asyncio.run(media.played(tmp_path / "new")) == b"the picture"


def test_a_service_s_backup_says_that_it_may_lack_other_files(tmp_path):
    assert "It does not have other files that town may need" in back_up(stop_town(tmp_path / "old"))[1]


def test_a_copied_folder_does_not_replace_the_backup_of_its_original(tmp_path):
    assert back_up(stop_town(tmp_path / "old"))[0] == 0
    shutil.copytree(tmp_path / "old", tmp_path / "copy")
    assert "has a held copy" in back_up(tmp_path / "copy")[1]


def test_a_folder_in_use_is_refused(tmp_path):
    async def back_up_while_open():
        async with open_folder(stopped):
            return await asyncio.to_thread(back_up, stopped)

    stopped = stop_town(tmp_path / "old")
    code, output = asyncio.run(back_up_while_open())
    assert (code, "is in use" in output, (tmp_path / "backup").exists()) == (1, True, False)


@pytest.mark.parametrize(("lost", "reason"), [("town/0001", "town/1 is damaged"), ("", "holds no service")])
def test_a_folder_that_lacks_data_is_refused(tmp_path, lost, reason):
    shutil.rmtree(stop_town(tmp_path / "old") / lost)
    code, output = back_up(tmp_path / "old")
    assert (code, reason in output, (tmp_path / "backup").exists()) == (1, True, False)


@pytest.mark.parametrize("options", [("nats://127.0.0.1",), ("sqlite:data", "--url", "http://127.0.0.1:1")])
def test_only_a_folder_is_read_without_a_server(tmp_path, options):
    assert command("backup", tmp_path / "backup", "--engine", *options)[0] == 2
