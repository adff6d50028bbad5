"""A start, `ropewalk schema check` and `app.test()` give one verdict, and the command says what it can't judge."""

import asyncio
import json
import sys
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.data_tools.test_export import run
from tests.app.database.evolution.test_type_stamps import FEE, RENAMED_FEE
from tests.app.node.preflight.test_event_deploys import connected, run_both
from tests.runtime.partition.test_leader import seconds_pass


async def backup_of(node):
    async with open_backup(node) as backup:
        return b"".join([each async for each in backup.pieces()])


@pytest.fixture
def schema_check(tmp_path, monkeypatch):
    def check(backup, app, other=None):
        (tmp_path / "backup").write_bytes(backup)
        monkeypatch.setitem(sys.modules, "next_release", SimpleNamespace(app=app, other=other))
        words = ["schema", "check", "next_release:app", "--backup", tmp_path / "backup"]
        words += ["--together", "next_release:other"] if other else []
        done = run(*words)
        return SimpleNamespace(**json.loads(run(*words, "--json").stdout), code=done.exit_code, text=done.stdout)

    return check


def waiting(kind, hint, wait="approval"):
    app = App("shop")

    def later(to: hint) -> None: ...

    async def flowing(flow: Flow, to: hint) -> None:
        await flow.wait(wait, timeout_s=86_400)

    if kind == "workflow":
        function = app.workflow(name="later")(flowing)
    else:
        function = getattr(app, kind)(later).using(after=timedelta(days=1))

    @app.command
    def begin() -> None:
        function.enqueue("ada")

    return SimpleNamespace(app=app, begin=begin)


async def begun(release, engine):
    async with release.app.open(engine) as node:
        await release.begin.call()
        await seconds_pass(2)
        return await backup_of(node)


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_all_three_checks_refuse_with_the_same_words(kind, schema_check):
    old, new = waiting(kind, str), waiting(kind, int)

    async def start():
        backup = await begun(old, engine := MemoryEngine())
        with pytest.raises(Rejected) as refusal:
            await begun(new, engine)
        return backup, str(refusal.value)

    backup, at_start = run_virtual(start())
    with old.app.test() as test:
        old.begin.call_sync()
        with pytest.raises(Rejected) as in_test:
            test.restart(new.app)
    checked = schema_check(backup, new.app)
    assert (checked.code, len(checked.problems)) == (1, 1)
    assert at_start.endswith(str(in_test.value))
    assert at_start.endswith(checked.problems[0])


def test_a_run_that_would_get_stuck_is_listed_without_an_exit_code(schema_check):
    backup = run_virtual(begun(waiting("workflow", str), MemoryEngine()))
    checked = schema_check(backup, waiting("workflow", str, "signature").app)
    assert (checked.code, len(checked.workflows)) == (0, 1)
    assert "would get stuck. The journal has step approval next" in checked.text
    assert schema_check(backup, waiting("workflow", str).app).workflows == []


def test_an_unread_event_refuses_the_check_as_it_does_the_start(schema_check, monkeypatch):
    old, new = connected(FEE, FEE(1, 5)), connected(RENAMED_FEE)
    monkeypatch.setattr("ropewalk.app.assembly.service.deliver_events", lambda *_: asyncio.Event().wait())

    async def start():
        async with old.shop.open(engine := MemoryEngine(), together=[old.mail]) as node:
            await old.sell.call()
            await seconds_pass(1)
            backup = await backup_of(node)
        with pytest.raises(Rejected) as refusal:
            await run_both(new, engine)
        return backup, str(refusal.value)

    backup, at_start = run_virtual(start())
    checked = schema_check(backup, new.mail, new.shop)
    assert (checked.code, checked.unchecked) == (1, [])
    assert at_start.endswith(checked.problems[0])
    assert "Not checked: Rows in unread events between shop and mail" in schema_check(backup, new.shop).text
