"""The earlier values of a repair last through restarts and deploys, until a purge or the end of the period."""

import asyncio
import time
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from ropewalk import Refuse, open_engine
from ropewalk.app import Migration
from ropewalk.app.data_tools.imports.runs import ImportRun, Intent
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import JOURNAL
from ropewalk.app.node.admin.repair_calls import send_built_in
from ropewalk.app.state_machine.execution.import_messages import ImportReply
from ropewalk.app.state_machine.execution.imports import IMPORT
from ropewalk.app.state_machine.repairs.undo import list_repairs
from ropewalk.core.machine import NO_ID
from ropewalk.host.suspendable import wait_on_loop
from ropewalk.runtime.backups.restore import read_backup, restore
from ropewalk.runtime.replicas.repartition import split
from tests.app.database.rows.test_encoded import SEALED
from tests.app.database.transactions.test_history import MARKER, files_with_marker
from tests.app.state_machine.repairs.store import Invoice, play, store
from tests.app.test_stored import WRITTEN_NS


def repaired(admin):
    admin.call("bill", [Invoice(id_, note=MARKER) for id_ in range(4)])
    changed = admin.apply(admin.plan("Invoice", [{"id": id_, "note": ""} for id_ in (0, 1)]))
    return changed.id, admin.apply(admin.plan("Invoice", [{"id": 2}, {"id": 3}], deletes=True)).id


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_purge_erases_them_from_all_files(tmp_path, partitions):
    def story(admin):
        ids = repaired(admin)
        assert files_with_marker(tmp_path)
        wait_on_loop(partial(admin.node.cluster.purge, before_ns=None))
        assert not files_with_marker(tmp_path)
        for id_ in ids:
            with pytest.raises(Refuse, match="erased"):
                admin.undo(id_)

    play(story, partitions, engine=f"sqlite:{tmp_path}", run=asyncio.run)


@pytest.mark.parametrize("partitions", [1, 3])
def test_they_are_removed_when_the_period_ends(partitions):
    def clock():
        return time.time_ns() + sum(hours) * 3_600 * 10**9

    def wait(admin, more):
        hours.append(more)
        admin.call("register", 1)
        wait_on_loop(partial(asyncio.sleep, 3))

    def story(admin):
        changed, deleted = repaired(admin)
        wait(admin, 7 * 24 - 1)
        assert admin.undo(changed) == []
        wait(admin, 2)
        assert not any(
            each.partition.machine.store.page(JOURNAL, JOURNAL + END, limit=1) for each in admin.node.replicas
        )
        with pytest.raises(Refuse, match="no repair"):
            admin.undo(deleted)

    hours = []
    play(story, partitions, clock_ns=clock)


@dataclass
class Taxed(Invoice):
    tax: int = 19


def in_cents(total: Decimal):
    return {"total": 100 * total}


def test_an_undo_follows_a_new_field_but_no_upgrade(tmp_path):
    def undo(admin):
        assert [admin.undo(id_) for id_ in ids] == [[], []]
        assert admin.call("all_invoices") == [Taxed(id_, note=MARKER) for id_ in range(4)]
        return admin.apply(admin.plan("Invoice", [{"id": 2}], deletes=True)).id

    def refuse(admin):
        with pytest.raises(Refuse, match="upgrade"):
            admin.undo(last)

    deploy = partial(play, engine=f"sqlite:{tmp_path}", run=asyncio.run)
    ids = deploy(repaired)
    last = deploy(undo, code=store(Taxed))
    deploy(refuse, code=store(Taxed, [Migration(1, "Taxed", convert=in_cents)]))


@dataclass
class Sealed(Invoice):
    note: Annotated[str, SEALED] = MARKER


def test_encoded_fields_stay_encoded_in_them():
    def story(admin):
        admin.call("bill", [Sealed(1)])
        shown = admin.plan("Invoice", [{"id": 1}], deletes=True).preview().samples[0].before
        assert (shown["note"] != MARKER, admin.plan("Invoice", [shown]).preview().unchanged) == (True, 1)
        changes = {"is_paid": True}, {"note": "new"}
        ids = [admin.apply(admin.plan("Invoice", [{"id": 1} | each])).id for each in changes]
        assert admin.call("all_invoices") == [Sealed(1, is_paid=True, note="new")]
        assert MARKER not in str(admin.node.replicas[0].partition.machine.store.page(limit=100))
        assert ([*map(admin.undo, ids[::-1])], admin.call("all_invoices")) == ([[], []], [Sealed(1)])

    play(story, code=store(Sealed))


def test_a_stored_repair_is_undone_and_a_stored_import_is_recognized(tmp_path):
    """The sample has `repaired`, and the record of an import of three rows whose second was refused."""

    class Keys(str):
        scope = b""

    async def load():
        engine = open_engine(f"sqlite:{tmp_path}")
        await restore(read_backup(Path(__file__).parents[2] / "stored/repairs.backup"), engine, on_part=len)
        await engine.close()

    def story(admin):
        assert [admin.undo(each.id) for each in list_repairs(admin.send)] == [[], []]
        assert admin.call("all_invoices") == [Invoice(id_, note=MARKER) for id_ in range(4)]
        call = Call(IMPORT, b'{"type": "read", "command": "load", "name": "sample"}')
        reply, _ = wait_on_loop(partial(send_built_in, admin.node, call, NO_ID, None))
        run = ImportRun(Keys("abc"), lambda _: set())
        run.follow(msgspec.json.decode(reply, type=ImportReply).record, 0, Intent.UNKNOWN)
        assert list(run.is_done) == [1, 0, 1]

    asyncio.run(load())
    play(story, engine=f"sqlite:{tmp_path}", run=asyncio.run, clock_ns=lambda: WRITTEN_NS)


def test_an_offline_split_keeps_them_in_partition_0_only(tmp_path):
    async def divide():
        engines = [*map(open_engine, urls)]
        await split(store().app.service(), *engines, partitions=3, on_part=lambda _: None)
        for each in engines:
            await each.close()

    def story(admin):
        stores = [each.partition.machine.store for each in admin.node.replicas]
        assert [bool(each.page(JOURNAL, JOURNAL + END, limit=1)) for each in stores] == [True, False, False]
        assert [*map(admin.undo, ids)] == [[], []]
        assert admin.call("all_invoices") == [Invoice(id_, note=MARKER) for id_ in range(4)]

    urls = [f"sqlite:{tmp_path / name}" for name in "ab"]
    ids = play(repaired, engine=urls[0], run=asyncio.run)
    asyncio.run(divide())
    play(story, 3, engine=urls[1], run=asyncio.run)
