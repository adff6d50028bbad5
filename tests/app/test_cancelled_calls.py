"""Without an edition, `app.cancel(key=…)` keeps a failed call that had no delay, and a key's text is not stored."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.state_machine.failed_calls import enqueued_in, tombstone_for
from ropewalk.core.mailbox import Discard, Retry
from ropewalk.http.builtin_routes.dead_letter_routes import listed_aside
from tests.app.test_cancelled_timers import START, billing, letters, load_sample, markers_and_permits, order, run_due
from tests.console.consoles import consoled
from tests.console.test_failed_work import act, button
from tests.coordination.jobs.test_operating import command
from tests.waiting import until


def fail(b, test, number, key="ada", *, after_s=0):
    b.broken.add(number)
    with suppress(Refuse):
        b.plan.call_sync(number, key, False, after_s)
    run_due(test, seconds=after_s)


def marks(test):
    """Return whether each invoice's dead letter is marked as cancelled."""
    return {invoice: test._partitions[at].aside.get(n).is_cancelled for invoice, (at, n) in letters(test).items()}


@pytest.mark.parametrize("partitions", [1, 3])
def test_only_the_undelayed_calls_that_had_failed_are_kept_and_marked(partitions):
    b = billing()

    @b.app.command
    def cancel_and_renew() -> None:
        b.app.cancel(key="ada")
        b.renew.using(key="ada").enqueue(4)

    with b.app.test(now=START, partitions=partitions) as test:
        fail(b, test, 1)
        fail(b, test, 2, after_s=5)
        fail(b, test, 3)
        order(test, Retry, 3)
        run_due(test)
        b.broken.add(4)
        with suppress(Refuse):
            cancel_and_renew.call_sync()
        run_due(test)
        test.split(partitions=partitions + 2)
        test.restart()
        assert marks(test) == {1: True, 3: True, 4: False}
        b.broken.clear()
        for kind, number in (Retry, 1), (Discard, 3), (Retry, 4):
            order(test, kind, number)
            test.advance()
        assert (b.billed.call_sync(), letters(test), markers_and_permits(test)) == ({1: 1, 4: 1}, {}, [])


@pytest.mark.parametrize("way", ["function", "id", "replace", "edition"])
def test_any_other_cancellation_deletes_it_even_after_the_mark(way):
    b = billing(edition=2027 if way == "edition" else None)
    with b.app.test(now=START) as test:
        fail(b, test, 1)
        row_key = enqueued_in(test._partitions[0].aside.get(1).message.command).failed.row_key
        b.cancel_all.call_sync("ada")
        match way:
            case "function":
                b.cancel.call_sync("ada")
            case "id":
                b.cancel_id.call_sync(1, row_key[1:].hex())
            case "replace":
                b.plan.call_sync(2, "ada", True, 0)
        assert (letters(test), markers_and_permits(test)) == ({}, [])


def test_a_bulk_retry_skips_a_marked_call_and_a_retry_by_number_runs_it():
    b = billing()
    b.broken.update([1, 2, 3])

    async def main():
        async with consoled(b.app.service()) as console:
            node, url = console.nodes["billing"], ("--url", console.url)
            for number in 1, 2, 3:
                await console.http.post("/commands/plan", json={"number": number, "key": f"k{number}", "after_s": 0})
                await until(lambda count=number: len([*listed_aside(node)]) == count)
            await console.http.post("/commands/cancel_all", json={"key": "k1"})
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


@pytest.mark.parametrize(
    ("edition", "replace", "text"), [(None, None, ""), (None, False, "ada"), (2027, None, "ada")]
)
@pytest.mark.parametrize("is_own", [True, False])
def test_a_key_is_stored_as_text_only_with_replace_or_an_edition(edition, replace, text, is_own):
    b, shop = billing(edition=edition), App("shop")
    b.broken.add(1)

    @(b.app if is_own else shop).command
    def begin() -> None:
        b.renew.using(key="ada", replace=replace).enqueue(1)

    with b.app.test(together=[shop]) as test:
        with suppress(Refuse):
            begin.call_sync()
        assert enqueued_in(test._partitions[0].aside.get(1).message.command).key == text
