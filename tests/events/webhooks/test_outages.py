"""Webhooks through bad days: a clock that is set back, and a receiver that is away for a while."""

import asyncio
from pathlib import Path

import pytest

from ropewalk.events.webhooks import limits
from ropewalk.events.webhooks.limits import EARLY_PAUSE_S, RETRY_DELAYS_S
from ropewalk.events.webhooks.messages import ChangeEndpoint
from ropewalk.storage.local.sqlite import SqliteEngine
from tests.events.webhooks.receiver import TAKEN, Receiver, answer, receiving
from tests.events.webhooks.shop import Clock, Shop, orders, shop
from tests.support.waiting import Wait

HOUR_S = 3_600


@pytest.mark.parametrize("restarts", [False, True])
def test_a_message_is_tried_again_in_time_though_the_clock_was_set_back(
    restarts: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "RETRY_DELAYS_S", (1, 1, *limits.RETRY_DELAYS_S[2:]))

    async def main() -> None:
        clock = Clock()
        async with receiving() as receiver:
            receiver.answers = lambda _: answer(500)
            async with shop(engine=SqliteEngine(tmp_path), clock=clock) as first:
                await first.add(receiver)
                await first.pay("order-1")
                await first.wait_behind()
                clock.added_s -= HOUR_S
                if not restarts:
                    receiver.answers = lambda _: TAKEN
                    await receiver.wait_for(1)
                    return
            receiver.answers = lambda _: TAKEN
            async with shop(engine=SqliteEngine(tmp_path), clock=clock):
                await receiver.wait_for(1)

    asyncio.run(main())


def test_the_waiting_messages_follow_when_the_receiver_takes_one_again() -> None:
    async def main() -> None:
        clock = Clock()
        async with receiving() as receiver, shop(orders(clock), clock=clock) as away:
            receiver.answers = lambda _: answer(500)
            await away.add(receiver)
            await away.pay("order-1", "order-2")
            await away.wait_behind()
            clock.added_s += RETRY_DELAYS_S[0] + 1
            # One more wakes the sender, which looks at the clock only now and then.
            await away.pay("order-3")
            await receiver.wait_until(lambda: receiver.subjects["order-1"] == receiver.subjects["order-2"] == 2)
            wait = Wait()
            while {each.attempts for each in (await away.state()).progress.waiting} != {1, 2}:
                await wait.pause(0)
            clock.added_s += 2 * EARLY_PAUSE_S
            receiver.answers = lambda _: TAKEN
            await away.pay("order-4")
            await receiver.wait_until(
                lambda: receiver.subjects == {"order-1": 3, "order-2": 3, "order-3": 2, "order-4": 1}
            )

    asyncio.run(main())


@pytest.mark.parametrize("restarts", [False, True])
def test_a_message_waits_as_its_receiver_asked_whatever_happens_here(restarts: bool, tmp_path: Path) -> None:
    async def main() -> None:
        async with receiving() as receiver:
            receiver.answers = lambda got: answer(500, "retry-after: 600") if got.subject == "order-1" else TAKEN
            async with shop(engine=SqliteEngine(tmp_path)) as first:
                await first.add(receiver, in_flight=1)
                await first.pay("order-1")
                await first.wait_behind()
                if not restarts:
                    await first.tell(ChangeEndpoint("a", subject_prefix="order"))
                    await taken_one_by_one(first, receiver)
                    return
            async with shop(engine=SqliteEngine(tmp_path)) as second:
                await taken_one_by_one(second, receiver)

    async def taken_one_by_one(paid: Shop, receiver: Receiver) -> None:
        names = [f"order-{number}" for number in range(2, 7)]
        for name in names:
            await paid.pay(name)
            await receiver.wait_until(lambda name=name: name in receiver.subjects)
            await paid.wait_behind()
        assert receiver.subjects == dict.fromkeys(["order-1", *names], 1)

    asyncio.run(main())
