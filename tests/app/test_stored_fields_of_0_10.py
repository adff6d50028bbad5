"""The fields and keys that release 0.10.0 added to an app's data keep their meaning.

stored/release-0.10.zlib is a MessagePack map of samples. Each test says what its own holds. The samples name this
module's classes.
"""

import base64
import zlib
from collections.abc import AsyncIterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded, Migration
from ropewalk.app.callables.sealed_events import opened_event, sealed_copy
from ropewalk.app.data_tools.link.fingerprints import TableTraces
from ropewalk.app.data_tools.link.sources import SourceTable
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END, Schema
from ropewalk.app.database.transactions.link_gate import stored_gate
from ropewalk.app.state_machine.followed_tables.messages import FollowedTable, RowUpsert
from ropewalk.coordination.jobs.state import STREAMS, Catalog
from ropewalk.core import decode_value
from ropewalk.core.machine import Event
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.testing.virtual_time import run_virtual
from tests.app.callables.jobs.test_streams import items_of
from tests.app.database.constraints.test_late_timers import stored
from tests.app.state_machine.followed_tables.rentals import linked, put, rentals

WRITTEN = datetime(2027, 1, 1, tzinfo=UTC)
HEX = Encoded(base64.b16encode, base64.b16decode)


@dataclass
class Patient:
    diagnosis: Annotated[str, HEX]


@dataclass
class Money:
    cents: int


@dataclass
class Customer:
    id: int


@dataclass
class Message:
    id: int
    customer: int
    body: str


def unchanged(row):
    return row


def sample(name):
    packed = (Path(__file__).parent / "stored/release-0.10.zlib").read_bytes()
    return msgspec.msgpack.decode(zlib.decompress(packed))[name]


def desk(**options):
    app = App("desk")
    customers = app.table(Customer, **options)
    messages = app.table(Message, references={"customer": customers}, on_delete={"customer": "cascade"})
    by_word = messages.index(words="body")

    @app.query
    def search(text: str) -> list[int]:
        return [each.id for each in messages.all().matching(by_word, text)]

    @app.command
    def write(customer: int, bodies: list[str]) -> None:
        customers.put(Customer(customer))
        for each in bodies:
            messages.add(Message(len(messages), customer, each))

    @app.command
    def erase(customer: int) -> None:
        del customers[customer]

    @app.job(reuse="same")
    async def draft(text: str) -> str:
        return text

    async def greet() -> AsyncIterator[str]:
        yield "hello"

    async def sign() -> AsyncIterator[str]:
        yield "regards"

    @app.workflow(reuse="same")
    async def letter(flow: Flow) -> None:
        await flow.do(greet)
        await flow.wait("approve", timeout_s=timedelta(days=9))
        await flow.do(sign)

    @app.command
    def forget() -> None:
        draft.forget("gone")
        letter.forget("gone")

    return SimpleNamespace(**locals())


@contextmanager
def replayed(code, name):
    """Run `desk` on stored logs, a minute after they were written."""
    with code.app.test(now=WRITTEN + timedelta(minutes=1)) as test:
        logs = sample(name)
        if len(logs) > len(test._logs):
            test._recovered_journal(code.app.code)
        test._logs = logs
        test.restart()
        yield test


def test_the_stored_entries_of_a_word_index_find_their_rows():
    """The logs of `desk` with the messages "Refund for Łódź", "東京都" and "No refund"."""
    code = desk()
    with replayed(code, "words"):
        assert [code.search.call_sync(each) for each in ("refund", "lodz refund", "東京", "paris")] == [
            [0, 2], [0], [1], [],
        ]  # fmt: skip


def test_a_stored_cascade_hides_its_rows_until_its_timer_has_deleted_them():
    """The logs of `desk` after `erase` of a customer with five notes, of which four are left. The timer is late."""
    code = desk()
    with replayed(code, "cascade") as test:
        assert (stored(test), code.search.call_sync("note")) == (6, [5])
        test.advance(days=9)
        assert (stored(test), code.search.call_sync("note")) == (2, [5])
        assert not list(test._machines[0].store.items(QUEUE, QUEUE_END))


def test_a_stored_schema_of_this_release_takes_no_new_table_options():
    """The same logs as for the word index, and their schema with and without `takes_table_options`."""
    with replayed(desk(), "words") as test, pytest.raises(Rejected, match="takes no new `renamed`"):
        test.restart(desk(upgrade=unchanged).app)
    assert [decode_value(each, Schema).takes_table_options for each in sample("schemas")] == [False, True]


def test_the_stored_commands_of_forget_delete_runs_and_keep_their_keys_used():
    """The logs of `desk` after `forget` of a job that had ended, and of a workflow that waited."""
    code = desk()
    with replayed(code, "forgotten") as test:
        check_forgotten(code, test)


def test_the_stored_state_after_forget_keeps_the_keys_used():
    """The same data, as the job queue's catalog and rows, and the journal's snapshot."""
    code, (catalog, rows, journal) = desk(), sample("forgotten-state")
    with replayed(code, "forgotten") as test:
        queue = test._partitions[test._queue_at].machine
        queue._catalog = decode_value(catalog, Catalog)
        for key, _ in list(queue.store.items(b"", b"\xff")):
            queue.store.delete(key)
        queue.store.put_all([each for pair in rows.items() for each in pair])
        test._partitions[test._journal_at].machine.load(journal)
        check_forgotten(code, test)


def check_forgotten(code, test):
    starts = [lambda: code.draft.using(key="gone").start_sync("text"), code.letter.using(key="gone").start_sync]
    for function, start in zip((code.draft, code.letter), starts, strict=True):
        with pytest.raises(Refuse, match="not_found"):
            function.run_with_id(f"{function.name}:gone").result_sync()
        with pytest.raises(Refuse, match="key_reused"):
            start()
    test.advance(days=1)
    assert [start().id for start in starts] == ["draft:gone", "letter:gone"]


def test_a_stored_run_says_that_it_is_forgotten_and_has_a_stream():
    """The journal's snapshot after `forget` of a waiting run, before that has ended."""
    code = desk()
    with replayed(code, "forgotten") as test:
        machine = test._partitions[test._journal_at].machine
        machine.load(sample("forgetting-journal"))
        run = machine._state["letter:gone"]
        assert (run.is_forgotten, run.has_stream, run.ended_ns) == (True, True, None)


def test_a_stored_retry_from_a_step_withdraws_only_the_items_of_that_step():
    """The logs of `desk` up to the `DropStream` of a completed run's retry from `sign`."""
    code = desk()
    with replayed(code, "rerun") as test:
        run = code.letter.run_with_id("letter:a")
        run.result_sync()
        items = [None if is_reset else value for _, value, is_reset in items_of(run, after=2)]
        assert items == [None, "hello", "regards"]
        test.advance(days=1, minutes=1)
        assert not list(test._partitions[test._queue_at].machine.store.items(STREAMS, STREAMS + b"\xff"))


def test_a_stored_event_names_the_classes_that_seal_it_and_its_copies():
    """An event with `Patient("flu")`."""
    event = decode_value(sample("sealed-event"), Event)
    assert b"flu" not in event.data
    assert msgspec.msgpack.decode(opened_event(event, [HEX]).data) == {"diagnosis": "flu"}
    copy = msgspec.json.decode(sealed_copy(b'{"diagnosis":"flu"}', event.stamp))
    assert (copy.keys(), copy["by"]) == ({"$sealed", "by"}, [f"{__name__}:Patient"])


def till(*migrations):
    app = App("till", migrations=migrations)

    @app.command
    def fee() -> Any:
        return Money(5)

    return fee


def test_a_stored_result_names_the_classes_that_it_has_inside_any():
    """The reply of `fee` as a step's result, with its stamp."""
    json, stamp = sample("prefixed-result")
    for migrations in (), [Migration(1, "Other", dropped=["old"])]:
        assert till(*migrations).results.read_recorded(json, stamp)[0] == {"cents": 5}
    with pytest.raises(Unconvertible, match="can't reach the Money"):
        till(Migration(1, "Money", dropped=["old"])).results.read_recorded(json, stamp)


def test_a_table_that_is_stored_as_broken_is_not_read():
    """The keys `hb` and `hl`, after the table Customer has lost its triggers."""
    code, rows = rentals(), sample("broken")

    async def main():
        async with linked(code) as relay:
            await relay.copy_of(put(1, "a@example.org"))
            assert await code.emails.call() == {1: "a@example.org"}
            relay.machine.store.put(b"hb", rows[b"hb"])
            with pytest.raises(NotAccepted, match="rows of Customer may be stale"):
                await code.emails.call()

    run_virtual(main())
    assert stored_gate(rows).broken_tables == ["Customer"]


@pytest.mark.parametrize(("partition", "is_lost"), [("16401", False), ("16402", True)])
def test_a_row_in_the_outbox_names_its_partition(partition, is_lost):
    entry = RowUpsert("customer", msgspec.Raw(b'{"id":1,"email":null,"tags":[],"tableoid":"16401"}'))
    table = FollowedTable("Customer", "customer", ["id", "email", "tags"], ["id"])
    source = SourceTable(table, is_partitioned=True, traces=TableTraces(partitions={partition: ""}))
    assert source.has_lost_partition([entry]) == is_lost
    code = rentals()

    async def main():
        async with linked(code) as relay:
            await relay.copy_of()
            await relay.send(entry)
            assert await code.emails.call() == {1: None}

    run_virtual(main())
