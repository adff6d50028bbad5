"""The failed calls that had no delay: a cancellation deletes them, but one of release 0.9.0 may only mark them."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.transactions import queue, retry_permits
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.state_machine.failed_calls import enqueued_in, tombstone_for
from ropewalk.core.mailbox import Discard, Retry
from tests.app.database.transactions.test_cancelled_timers import (
    START,
    billing,
    letters,
    load_sample,
    markers_and_permits,
    order,
    run_due,
)
from tests.console.consoles import consoled
from tests.console.test_failed_work import act, button
from tests.coordination.jobs.test_operating import command
from tests.support.dead_letters import listed_aside
from tests.support.waiting import until


def marking():
    """Return an app whose command `mark` writes the record of `app.cancel(key=…)` in 0.9.0 without an edition."""
    b = billing()

    @b.app.command
    def mark(key: str, renews: int = 0) -> None:
        transaction, marker = CURRENT.get(), queue.marker_of("renew", key)
        group = retry_permits._read_group(transaction, marker, is_undelayed=True)
        queue._broadcast(transaction, queue.Revocation(group.name, b"", queue.Scope.GROUP, group.last_serial))
        if renews:
            b.renew.using(key=key).enqueue(renews)

    b.mark = mark
    return b


def fail(b, test, number, key="ada", *, after_s=0):
    b.broken.add(number)
    with suppress(Refuse):
        b.plan.call_sync(number, key, False, after_s)
    run_due(test, seconds=after_s)


def marks(test):
    """Return whether each invoice's dead letter is marked as cancelled."""
    return {invoice: test._partitions[at].aside.get(n).is_cancelled for invoice, (at, n) in letters(test).items()}


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_record_of_release_0_9_marks_only_the_undelayed_calls_that_had_failed(partitions):
    b = marking()
    with b.app.test(now=START, partitions=partitions) as test:
        fail(b, test, 1)
        fail(b, test, 2, after_s=5)
        fail(b, test, 3)
        order(test, Retry, 3)
        run_due(test)
        b.broken.add(4)
        with suppress(Refuse):
            b.mark.call_sync("ada", 4)
        run_due(test)
        test.split(partitions=partitions + 2)
        test.restart()
        assert marks(test) == {1: True, 2: False, 3: True, 4: False}
        b.broken.clear()
        for kind, number in (Retry, 1), (Discard, 2), (Discard, 3), (Retry, 4):
            order(test, kind, number)
            test.advance()
        assert (b.billed.call_sync(), letters(test), markers_and_permits(test)) == ({1: 1, 4: 1}, {}, [])


@pytest.mark.parametrize("way", ["function", "id", "replace", "app"])
@pytest.mark.parametrize("is_marked", [False, True])
def test_any_cancellation_deletes_it_even_after_the_mark(way, is_marked):
    b = marking()
    with b.app.test(now=START) as test:
        fail(b, test, 1)
        row_key = enqueued_in(test._partitions[0].aside.get(1).message.command).failed.row_key
        if is_marked:
            b.mark.call_sync("ada")
        match way:
            case "app":
                b.cancel_all.call_sync("ada")
            case "function":
                b.cancel.call_sync("ada")
            case "id":
                b.cancel_id.call_sync(1, row_key[1:].hex())
            case "replace":
                b.plan.call_sync(2, "ada", True, 0)
        assert (letters(test), markers_and_permits(test)) == ({}, [])


def test_a_bulk_retry_skips_a_marked_call_and_a_retry_by_number_runs_it():
    b = marking()
    b.broken.update([1, 2, 3])

    async def main():
        async with consoled(b.app.service()) as console:
            node, url = console.nodes["billing"], ("--url", console.url)
            for number in 1, 2, 3:
                timer = {"number": number, "key": f"k{number}", "replace": False, "after_s": 0}
                await console.http.post("/commands/plan", json=timer)
                await until(lambda count=number: len([*listed_aside(node)]) == count)
            await console.http.post("/commands/mark", json={"key": "k1"})
            await until(lambda: any(each.is_cancelled for each in listed_aside(node)))
            assert (await command("dead-letters", "list", *url)).count("(cancelled)") == 1
            b.broken.clear()
            assert "1 skipped as cancelled" in await command("dead-letters", "retry", *url)
            async with console.signed_in("ada") as http:
                assert "failed, then cancelled" in (await http.get("/console/timers")).text
                retry_all = await button(http, "/console/timers?timer=0.1", "Retry all of renew…")
                assert "has cancelled all failed calls" in await act(http, retry_all)
            assert [each.number for each in listed_aside(node)] == [1]
            assert "1 retried, 0 failed" in await command("dead-letters", "retry", "1", "--partition", "0", *url)

    asyncio.run(main())


def test_stored_marks_keep_their_meaning():
    """The calls 1 and 2 have failed without a delay, with a cancellation of their key in between."""
    b = billing()
    with b.app.test(now=START + timedelta(days=1), partitions=2) as test:
        load_sample(test, "version-7.zlib")
        assert marks(test) == {1: True, 2: False}
        order(test, Retry, 1)
        test.advance()
        b.cancel.call_sync("ada")
        assert (b.billed.call_sync(), letters(test), markers_and_permits(test)) == ({1: 1}, {}, [])


def test_a_tombstone_for_a_call_of_release_0_7_has_only_the_fields_of_that_release():
    with billing().app.test(now=START + timedelta(days=2), partitions=2) as test:
        load_sample(test, "version-6.zlib")
        at, number = letters(test)[3]
        row = tombstone_for(test._partitions[at].aside.get(number).message.command, 0, is_discarded=True)
    _, _, key, failed = msgspec.msgpack.decode(row.value)
    assert (key, len(failed)) == ("key-3", 5)


@pytest.mark.parametrize("replace", [None, False])
@pytest.mark.parametrize("is_own", [True, False])
def test_a_key_is_stored_as_text(replace, is_own):
    b, shop = billing(), App("shop")
    b.broken.add(1)

    @(b.app if is_own else shop).command
    def begin() -> None:
        b.renew.using(key="ada", replace=replace).enqueue(1)

    with b.app.test(together=[shop]) as test:
        with suppress(Refuse):
            begin.call_sync()
        assert enqueued_in(test._partitions[0].aside.get(1).message.command).key == "ada"
