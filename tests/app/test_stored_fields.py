"""The fields and keys that release 0.5.0 added to an app's data keep their meaning.

stored/version-4.zlib is a MessagePack map of samples. Each test says what its own holds.
"""

import zlib
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pydantic
import pytest

from ropewalk import App, this_step
from ropewalk.app.database.evolution.rows import RowMigration
from ropewalk.app.database.messages import SplitStep
from ropewalk.app.database.store.schema import SCHEMA, Schema
from ropewalk.app.state_machine.deploys.migrations import _reconciled_table, progress_warnings
from ropewalk.app.state_machine.followed_tables.messages import LinkAction, stored_link
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.coordination.workflows.messages import Answer
from ropewalk.coordination.workflows.state import Value
from ropewalk.coordination.workflows.unclaimed import claim
from ropewalk.core import decode_value
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.rows.test_history_upgrades import books, deploy, stored
from tests.app.state_machine.execution.test_scheduler import Queue
from tests.app.state_machine.followed_tables.rentals import linked
from tests.support.waiting import until

WRITTEN = datetime(2027, 1, 1, tzinfo=UTC)
FIELDS = {"id": int, "cents": int}


def sample(name):
    return msgspec.msgpack.decode(zlib.decompress((Path(__file__).parent / "stored/version-4.zlib").read_bytes()))[
        name
    ]


def notes(partitions=1):
    app, seen = App("notes", partitions=partitions), []

    @app.command
    def note(text: str) -> None:
        seen.append(text)

    @app.command
    def plan(topic: str, text: str) -> str:
        return note.using(at=WRITTEN + timedelta(hours=1)).enqueue(text)

    @app.command
    def cancel(id: str) -> None:
        app.cancel(id)

    @app.job
    async def charge() -> None:
        seen.append(this_step().key)

    return SimpleNamespace(**locals())


def test_a_field_that_is_stored_as_removed_is_erased_once_it_is_dropped():
    """The logs of `books`, after an upgrade has removed the note "secret"."""
    with books(FIELDS).app.test(now=WRITTEN + timedelta(hours=1)) as test:
        test._logs = sample("removed")
        deploy(test, FIELDS)
        assert "secret" in str(stored(test))
        deploy(test, FIELDS, dropped=["note"])
        assert "secret" not in str(stored(test))


def test_only_other_rules_than_the_stored_ones_start_a_pass():
    """The store of `books` with one row. Its schema was given the `row_rules` "0a1b" and an `undecided` field."""
    before = decode_value(sample("schema")[SCHEMA], Schema).tables["Account"]
    for rules, has_pass in (("0a1b", False), ("2c3d", True)):
        definition = books(FIELDS).app.code.tables["Account"]
        vars(definition)["row_rules"] = rules
        after = _reconciled_table(
            before, definition, count(9), RowMigration(definition), has_rows=True, inherits=False
        )
        assert (after.backfill is not None) == has_pass


def test_a_field_that_is_stored_as_undecided_is_reported():
    """The same store."""
    store = sample("schema")
    [warning] = progress_warnings(decode_value(store[SCHEMA], Schema), "books/0", store)
    assert "`Account.cents` depended on the code at books.py:7, as in the row 1" in warning


@pytest.mark.parametrize("partitions", [1, 2])
def test_stored_commands_keep_their_ids_and_run_before_later_ones(partitions):
    """The logs of `notes` with a, b and c planned for one moment, and the id of b."""
    code = notes(partitions)
    with code.app.test(now=WRITTEN + timedelta(minutes=1)) as test:
        test._logs, id_ = sample(f"queue-{partitions}")
        test.restart()
        code.cancel.call_sync(id_)
        code.plan.call_sync("topic", "d")
        test.advance(hours=2)
    assert code.seen == ["a", "c", "d"]


def test_a_stored_locking_end_makes_a_command_behind_a_deferred_one_a_suspect():
    """A queue's store and start, when a was deferred and b waited for locks. A suspect continues a record later."""
    rows, start = sample("locking")
    for omitted, ended in ((b"", ["a"]), (b"il", ["a", "b"])):
        queue = Queue()
        queue.store.put_all([each for pair in rows.items() if pair[0] != omitted for each in pair])
        queue.start, queue.remote, queue.time_ns = start, {"b"}, queue.time_ns + 1
        queue.lead()
        queue.record(granted="b")
        assert queue.ended == ended


def test_a_stored_split_step_says_whether_its_partition_is_ready():
    """A step that is ready, and one that is only flushed."""
    steps = decode_value(sample("split-steps"), list[SplitStep])
    assert [(each.keys, each.is_flushed, each.is_ready) for each in steps] == [(7, False, True), (7, True, False)]


def test_a_stored_answer_reaches_only_a_run_that_was_started_before_it():
    """A journal's values with an answer to order:7 by its id, which another app issued at the time 20."""
    state = decode_value(sample("answer"), dict[str, Value])
    assert claim(state, "order:7", Issued("shop", 19), is_reused=False)[0] == [Answer("order:7", "paid", 5)]
    assert claim(state, "order:7", Issued("shop", 21), is_reused=True)[0] == []


def test_the_stored_origin_of_a_linked_call_gives_its_job_the_same_key():
    """A link's action with a call of `charge`, and the key that the job got."""
    code, (action, key) = notes(), sample("origin")

    async def main():
        async with linked(code) as relay:
            await relay.send(*msgspec.json.decode(action, type=LinkAction).entries)
            await until(lambda: code.seen)

    run_virtual(main())
    assert code.seen == [key]


def test_a_stored_link_says_whether_it_has_ended():
    """A link's state after one batch, and after its end."""
    links = map(stored_link, sample("link"))
    assert [(each.cursor.batch, each.has_ended) for each in links] == [(1, False), (1, True)]


def test_a_blank_after_stored_arguments_says_that_their_nulls_were_given():
    class Patch(pydantic.BaseModel):
        name: str | None = None

    @App("patches").job
    async def change(patch: Patch) -> dict:
        return patch.model_dump(exclude_unset=True)

    assert change.arguments.is_retry_of(b'{"patch":{"name":null}}', b'{"patch":{}}')
    assert not change.arguments.is_retry_of(b'{"patch":{"name":null}} ', b'{"patch":{}}')
