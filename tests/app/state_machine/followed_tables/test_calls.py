"""Each linked call takes effect once, or becomes a dead letter."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from msgspec import Raw

from ropewalk import Refuse
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.transactions.queue import ENQUEUED
from ropewalk.app.node.admin.table_views import timer_page
from ropewalk.app.state_machine.followed_tables.messages import InvalidEntry, LinkedCall, RowUpsert
from ropewalk.http.builtin_routes.dead_letter_routes import Retried, RetryAside, retry_aside
from ropewalk.runtime.service.online_split import SPLITTER, SplitRequest
from tests.app.state_machine.followed_tables.rentals import Relay, call, delete, linked, put, raw, rentals
from tests.support.dead_letters import listed_aside
from tests.support.waiting import until


def visits(numbers):
    """Return a call for each number, between the insertion and the removal of the row that it needs."""
    return [each for n in numbers for each in (put(n), call("rent", id=f"r{n}", customer=n), delete(n))]


@pytest.mark.parametrize("partitions", [1, 4])
def test_two_relays_run_each_call_once_before_its_row_is_deleted(partitions):
    async def deliver(relay):
        while (await relay.read()).batch == 0 or relay.state.is_partial:
            with suppress(Refuse):
                await relay.deliver(1, "token", visits(range(20)))

    async def main():
        async with linked(code := rentals(), partitions=partitions) as relay:
            await asyncio.gather(deliver(relay), deliver(Relay(relay.node)))
            await relay.deliver(1, "token", visits(range(20)))
            assert (await code.runs.call(), relay.letters) == ({f"r{n}": 1 for n in range(20)}, [])
            for batch in (1, "other"), (3, "token"):
                with pytest.raises(Refuse, match="doesn't continue"):
                    await relay.deliver(*batch, [])

    asyncio.run(main())


def test_the_link_goes_on_through_a_split():
    async def main():
        async with linked(code := rentals()) as relay:
            await relay.copy_of(*(put(-n, f"{n}") for n in range(1, 50)), put(-50, "1"))
            await SPLITTER.of(relay.node.service)(relay.node).begin(SplitRequest(4), None)
            count = after = 0
            while after < 5:
                await relay.send(*visits([count]))
                count, after = count + 1, after + (relay.machine.place.partitions == 4)
            await relay.send(delete(-50))
            assert await code.runs.call() == {f"r{n}": 1 for n in range(count)}
            assert await code.emails.call() == {-n: f"{n}" for n in range(1, 50)}
            assert (relay.state.uncopied, relay.findings) == ([], "")

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_keys_and_delays_count_for_commands_jobs_and_workflows(partitions):
    code, now = rentals(), datetime(2027, 1, 1, tzinfo=UTC)
    arguments = {"rent": raw(id="r", customer=1), "mail": raw(text="job"), "welcome": raw(text="flow")}
    with code.app.test(now=now, partitions=partitions) as test:
        test.deliver(put(1), *[LinkedCall(*each, "k", now + timedelta(hours=1)) for each in arguments.items()] * 2)
        assert (code.runs.call_sync(), code.mails) == ({}, [])
        test.advance(hours=1)
        assert (code.runs.call_sync(), sorted(code.mails)) == ({"r": 1}, ["flow", "job"])


@pytest.mark.parametrize("partitions", [1, 3])
def test_entries_that_do_not_fit_are_dead_letters_that_later_code_can_retry(tmp_path, partitions, monkeypatch):
    monkeypatch.setattr("ropewalk.app.node.admin.dead_letters._WAIT_S", 60)
    bad = [
        *(call(name, id="w") for name in ("waive", "unknown", "runs", "ropewalk.link", "ropewalk.repair", "rent")),
        call("rent", id="r", customer=404),
        call("rent", id="r", customer=1, **{"$validated": {"id": None}}),
        call("rent", id="x" * 2_000_000, customer=1),
        call("mail", text="x" * 1_000_001),
        *(LinkedCall("rent", Raw(each)) for each in (b"[]", b"{", b"[" * 9_000 + b"]" * 9_000)),
        LinkedCall("rent", raw(id="r", customer=1), at=datetime.fromisoformat("2027-01-01")),
        LinkedCall("mail", raw(text=""), priority=2**40),
        RowUpsert("customer", Raw(b"7")),
        InvalidEntry("It is junk."),
    ]
    good = [call("rent", id="r", customer=1), *[call("mail", text="m"), call("welcome", text="m")] * 2]

    async def main():
        async with linked(code := rentals(), f"sqlite:{tmp_path}", partitions=partitions) as relay:
            await relay.send(put(1), *bad, *good)
            await until(lambda: len(code.mails) == 4)
            assert (await code.runs.call(), len(relay.letters)) == ({"r": 1}, len(bad))
            assert await retry_aside(relay.node, RetryAside()) == Retried(tried=len(bad), left=len(bad))
            assert 'rent {"customer":404,"id":"r"}' in [each.call for each in listed_aside(relay.node)]
        async with linked(code := rentals(hides=False), f"sqlite:{tmp_path}") as relay:
            assert await retry_aside(relay.node, RetryAside()) == Retried(tried=len(bad), left=len(bad) - 1)

            async def has_run():
                return await code.runs.call() == {"r": 1, "w": 0}

            await until(has_run)

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_command_s_key_deduplicates_retries_for_a_day(partitions):
    code, first = rentals(), LinkedCall("rent", raw(id="r", customer=1), "k")
    with code.app.test(partitions=partitions) as test:
        test.deliver(put(1), first, first, LinkedCall("rent", Raw(b'{"customer": 1, "id": "r"}'), "k"))
        test.deliver(LinkedCall("rent", raw(id="s", customer=1), "other"))
        test.split(partitions=partitions + 1)
        test.advance(hours=23)
        test.deliver(first)
        assert (code.runs.call_sync(), test.next_due_in) == ({"r": 1, "s": 1}, None)
        test.advance(hours=2)
        test.deliver(first)
        assert code.runs.call_sync() == {"r": 2, "s": 1}


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("delay", [None, timedelta(hours=1)])
def test_a_key_that_is_reused_with_other_arguments_gives_a_dead_letter(partitions, delay):
    async def main():
        async with linked(code := rentals(), partitions=partitions) as relay:
            at = delay and datetime.now(UTC) + delay
            await relay.send(put(1), *(LinkedCall("rent", raw(id=each, customer=1), "k", at) for each in "aab"))
            await until(lambda: relay.letters)
            [letter] = listed_aside(relay.node)
            assert ("has the key 'k'" in letter.error, '"b"' in letter.call) == (True, True)
            assert await code.runs.call() == ({} if delay else {"a": 1})

    asyncio.run(main())


def test_a_key_s_day_begins_at_the_commit_even_if_the_calls_arrive_together():
    days = "20270101000000", "20270101230000", "20270102010000", "20270102020000", "20270104000000"
    calls = [
        LinkedCall("rent", raw(id="r", customer=1), "k", origin=f"{n} {day}000000") for n, day in enumerate(days)
    ]

    async def main():
        async with linked(code := rentals(), partitions=2) as relay:
            await relay.send(put(1), *calls)
            assert (await code.runs.call(), relay.letters) == ({"r": 3}, [])

    asyncio.run(main())


def test_a_delayed_command_is_no_retry_of_an_immediate_one_and_the_only_timer():
    now, later = (
        LinkedCall("rent", raw(id="r", customer=1), "k", at) for at in (None, datetime.now(UTC) + timedelta(7))
    )

    async def main():
        async with linked(code := rentals()) as relay:
            await relay.send(put(1), later, now, later, now)
            timers, more = await timer_page(relay.node, start=b"", limit=1)
            assert ([each.command for each in timers], more, await code.runs.call()) == (["rent"], None, {"r": 1})

    asyncio.run(main())


def test_a_key_keeps_its_stored_form():
    code, arguments = rentals(), raw(id="r", customer=1)
    with code.app.test() as test:
        test.deliver(put(1), LinkedCall("rent", arguments, "k"))
        [(_, row)] = test._machines[0].store.items(QUEUE, QUEUE_END)
    assert ENQUEUED.decode(row).marker.hex() == "6bd495400731345de7193708100ff082ff"
    assert (
        ENQUEUED.decode(row).call.arguments
        == b'{"command":"rent","cancels":true,"checksums":["B3IO8YHtxpIqr2AFnbNZtg==","LPK1Hnc9HdqVZCDEm5U73A=="]}'
    )


def test_a_key_keeps_the_stored_form_of_its_commit_time():
    code = rentals()
    with code.app.test() as test:
        test.deliver(put(1), LinkedCall("rent", raw(id="r", customer=1), "k", origin="7 20270101000000000001"))
        [(_, row)] = test._machines[0].store.items(QUEUE, QUEUE_END)
    assert ENQUEUED.decode(row).call.arguments == (
        b'{"command":"rent","cancels":true,"checksums":["B3IO8YHtxpIqr2AFnbNZtg==","LPK1Hnc9HdqVZCDEm5U73A=="],'
        b'"sent_ns":1798761600000001000}'
    )
