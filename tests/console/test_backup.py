"""A restore brings back the console's users and actions, but no way to sign in."""

import asyncio

from click.testing import CliRunner

from ropewalk import open_node
from ropewalk.cli.main import main
from ropewalk.console.application import console_on
from ropewalk.console.backup import export_console, restore_console
from ropewalk.console.messages import GetVisitor, Invite, ListActions, ListUsers, Refused, Role, SignIn
from ropewalk.console.service import open_own
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.storage.transfer.backup_format import Head
from tests.runtime.town import town
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.test_checkpoint_archive import cluster  # noqa: F401

STORED = (
    b'{"type":"Restore","users":[{"type":"User","name":"ada","role":"admin","invited_by":"root","invited_ns":1,'
    b'"seen_ns":0,"sessions":[]}],"actions":[{"type":"Action","number":7,"time_ns":1,"who":"root","what":"invite",'
    b'"subject":"ada","why":"","result":"Invited.","has_failed":false,"link":""}]}'
)


def test_users_and_actions_are_restored_without_sessions_and_invitations(tmp_path):
    async def back_up():
        async with open_node(town(1), engine := SqliteEngine(tmp_path / "old")) as node:
            async with open_own(engine) as own:
                await asyncio.gather(*[own.call(Invite(f"link-{each}", "ada", Role.ADMIN)) for each in range(150)])
                await own.call(SignIn("link-0", "session"))
                actions = (await own.ask(ListActions(limit=200))).value
            async with console_on({"town": node}, engine), open_backup(node) as backup:
                return actions, b"".join([piece async for piece in backup.pieces()])

    async def check():
        async with open_folder(tmp_path / "new") as engine, open_own(engine) as own:
            assert (await own.ask(ListActions(limit=200))).value == actions
            assert [(each["name"], each["sessions"]) for each in (await own.ask(ListUsers())).value] == [("ada", [])]
            assert (await own.ask(GetVisitor("session", 0))).value is None
            assert isinstance((await own.call(SignIn("link-1", "other"))).value, Refused)
            await own.call(Invite("link", "ben", Role.VIEWER))
            assert (await own.ask(ListActions())).value[0]["number"] == 151

    actions, content = asyncio.run(back_up())
    (file := tmp_path / "town.backup").write_bytes(content)
    done = CliRunner().invoke(main, ["restore", str(file), "--engine", f"sqlite:{tmp_path / 'new'}"])
    assert done.exit_code == 0, done.output
    asyncio.run(check())


def test_a_stored_audit_log_is_restored_into_a_cluster_and_never_overwritten(cluster):  # noqa: F811
    async def restored(console):
        engine = cluster.engine("a")
        try:
            await restore_console(engine, Head(3, "0.5.0", 0, "town", {}, console=console))
            async with open_own(engine) as own:
                return await export_console(own)
        finally:
            await engine.close()

    assert [asyncio.run(restored(each)) for each in (STORED, STORED.replace(b"ada", b"ben"))] == [STORED] * 2
