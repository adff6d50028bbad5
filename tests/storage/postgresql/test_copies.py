"""A database that was dumped or cloned is held, and one that was only maintained, promoted or upgraded is not."""

import asyncio
import os
import subprocess

import pytest

from ropewalk import open_engine, open_node
from ropewalk.advice.measurement.postgresql import USER, installed
from ropewalk.errors import RopewalkError
from ropewalk.storage.local.identity import read_record, resume_all
from ropewalk.storage.postgresql import identity
from ropewalk.storage.postgresql.identity import _Origin, _Origins
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.postgresql.conftest import Server, running_server
from tests.support.waiting import until

SAMPLE = '{"server" : "7300000000000000001", "database" : 16384, "table" : 16400, "transaction" : 740}'


class Database:
    def __init__(self, server: Server, folder, *, template="template0"):
        self.server, self.folder, self.name = server, folder, f"shop{os.urandom(4).hex()}"
        self.address = f"postgresql://{USER}@127.0.0.1:{server.port}/{self.name}"
        self.url = f"{self.address}?folder={folder}&ephemeral=on"
        server.run(f"CREATE DATABASE {self.name} TEMPLATE {template}")

    def run(self, script):
        command = [installed() / "psql", "-qAt", "-v", "ON_ERROR_STOP=1", self.address]
        return subprocess.check_output(command, input=script, text=True)

    def dumped(self, server=None):
        copy = Database(server or self.server, self.folder)
        copy.run(subprocess.check_output([installed() / "pg_dump", self.address], text=True))
        return copy

    def is_held(self, url=None):
        async def start():
            async with open_node(COUNTERS, open_engine(url or self.url)) as node:
                return node.cluster.hold.is_held

        return asyncio.run(start())


@pytest.fixture
def original(database, tmp_path):
    original = Database(database, tmp_path)
    assert not original.is_held()
    return original


def test_a_dump_and_a_clone_are_held_once(original):
    async def resume(url):
        await resume_all((engine := open_engine(url)).identity_register)
        await engine.close()

    clone = Database(original.server, original.folder, template=original.name)
    assert [clone.is_held(), clone.is_held()] == [True, True]
    asyncio.run(resume(clone.url))
    assert [original.dumped().is_held(), clone.is_held(), original.is_held()] == [True, False, False]


@pytest.mark.second_tier
def test_a_dump_is_held_in_a_new_server(original, monkeypatch):
    monkeypatch.setattr(identity, "_SWITCHOVER_S", 0.5)
    with running_server() as new:
        assert original.dumped(new).is_held()


def test_maintenance_and_an_unreadable_server_id_hold_nothing(original):
    original.run(f"""
        VACUUM (FULL, FREEZE); UPDATE ropewalk.records SET payload = payload;
        CREATE ROLE {original.name} LOGIN IN ROLE pg_read_all_data, pg_write_all_data;
        REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC;
    """)  # fmt: skip
    assert not original.is_held(original.url.replace(f"{USER}@", f"{original.name}@"))
    assert not original.is_held()


def test_the_stored_origin_is_read_and_a_missing_one_proves_nothing(original, monkeypatch):
    monkeypatch.setattr(identity, "_SWITCHOVER_S", 0.5)
    original.run("DELETE FROM ropewalk.records WHERE log = 0 AND position = 1")
    assert not original.dumped().is_held()
    original.run(f"INSERT INTO ropewalk.records VALUES (0, 1, convert_to('{SAMPLE}', 'UTF8'))")
    assert original.is_held()


@pytest.mark.parametrize(
    ("present", "is_copy"),
    [
        pytest.param(_Origin("b", 1, 2, 3), False, id="pg_upgrade"),
        pytest.param(_Origin("b", 9, 2, 3), False, id="pg_upgrade to 14"),
        pytest.param(_Origin("b", 1, 2, 9), True, id="a dump with equal OIDs"),
        pytest.param(_Origin("", 1, 2, 9), False, id="an unknown server"),
    ],
)
def test_another_server_is_a_copy_only_if_the_row_was_written_again(present, is_copy):
    assert _Origins(_Origin("a", 1, 2, 3), present).is_copy == is_copy


@pytest.mark.parametrize("is_whole", [True, False])
def test_a_switchover_under_a_running_node_holds_no_restart_unless_writes_are_missing(original, is_whole):
    async def run():
        async with open_node(COUNTERS, engine := open_engine(original.url)) as node:
            await node.call(Add("a", 1))
            successor = original.dumped()
            if not is_whole:
                await node.call(Add("a", 1))
            query = "SELECT payload FROM ropewalk.records WHERE log = 0 AND position = 1"
            origin = original.run(query)
            original.server.run(
                f"DROP DATABASE {original.name} WITH (FORCE)",
                f"ALTER DATABASE {successor.name} RENAME TO {original.name}",
            )
            await (until(lambda: original.run(query) != origin) if is_whole else engine.losses.wait())

    try:
        asyncio.run(run())
    except* RopewalkError:
        assert not is_whole
    assert original.is_held() != is_whole


def test_a_start_between_a_switchover_and_the_running_nodes_reconnection_holds_nothing(original):
    async def run():
        async with open_node(COUNTERS, open_engine(original.url)) as node:
            await node.call(Add("a", 1))
            connections = original.run(f"""
                UPDATE ropewalk.records SET payload = convert_to('{SAMPLE}', 'UTF8') WHERE log = 0 AND position = 1;
                SELECT string_agg(pid::text, ',') FROM pg_stat_activity
                WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend';
            """)  # fmt: skip
            starting = asyncio.create_task(read_record((engine := open_engine(original.url)).identity_register))
            await asyncio.wait([starting], timeout=1)
            original.run(f"SELECT pg_terminate_backend(pid) FROM unnest(ARRAY[{connections}]) pid")
            await starting
            await engine.close()

    asyncio.run(run())
    assert not original.is_held()
