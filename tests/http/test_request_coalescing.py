"""What concurrent callers ask for goes in one request, and each gets what it would get alone."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.http.request_coalescing import CoalescingRule, RequestCoalescer
from ropewalk.testing.virtual_time import run_virtual
from tests.support.waiting import until

Words = tuple[str, ...]

ROWS_MAX = 4
JOINS: CoalescingRule[Words, Words] = CoalescingRule(
    kind=lambda _: "words",
    count=len,
    join=lambda bodies: sum(bodies, ()),
    split=lambda answer, counts: [answer[sum(counts[:n]) :][:count] for n, count in enumerate(counts)],
    rows_max=ROWS_MAX,
)


class Service:
    """Answers with capitals when its gate is open, and refuses a request with a word that is too long."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self.joiner = RequestCoalescer()
        self.gate = asyncio.Event()
        self.sent: list[Words] = []
        self.got_two = asyncio.Event()
        self.error: Exception | None = None

    async def _send(self, words: Words, deadline_s: float) -> Words:
        self.sent.append(words)
        if len(self.sent) == 2:
            self.got_two.set()
        async with asyncio.timeout(deadline_s):
            await self.gate.wait()
        if self.error is not None:
            raise self.error
        if any(len(word) > 1 for word in words):
            raise Rejected(f"too long: {words}")
        return tuple([word.upper() for word in words])

    async def ask(self, *words: str, deadline_s: float = 5.0) -> Words | Exception:
        """Return the answer, or the error."""
        try:
            return await self.joiner.ask("words", JOINS, words, self._send, deadline_s=deadline_s)
        except (RopewalkError, TimeoutError, ValueError) as error:
            return error

    async def begin(self, *asked: str) -> Sequence[asyncio.Task[Words | Exception]]:
        """Have a first caller's request under way, and then others ask."""
        first = self._tasks.create_task(self.ask("a"))
        await until(lambda: self.sent, every_s=0)
        rest = [self._tasks.create_task(self.ask(*words.split())) for words in asked]
        await asyncio.sleep(0)
        return [first, *rest]


def run(story: Callable[[Service], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.TaskGroup() as tasks:
            service = Service(tasks)
            await story(service)
        await service.joiner.close()

    run_virtual(main())


def test_who_asks_while_a_request_is_under_way_shares_the_next_one() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b c", "d")
        service.gate.set()
        assert await asyncio.gather(*asked) == [("A",), ("B", "C"), ("D",)]
        assert service.sent == [("a",), ("b", "c", "d")]

    run(story)


def test_a_request_holds_no_more_than_fits() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b c d", "e f", "g", "h i j k l", "m")
        service.gate.set()
        await asyncio.gather(*asked)
        assert [len(words) for words in service.sent] == [1, 3, 3, 5, 1]

    run(story)


def test_a_request_that_is_not_answered_holds_up_nobody_else() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b")
        async with asyncio.timeout(1):
            await service.got_two.wait()
        service.gate.set()
        assert await asyncio.gather(*asked) == [("A",), ("B",)]

    run(story)


def test_only_who_is_to_blame_is_refused() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b", "long", "c", "d")
        service.gate.set()
        told = await asyncio.gather(*asked)
        refused = told.pop(2)
        assert told == [("A",), ("B",), ("C",), ("D",)]
        assert isinstance(refused, Rejected)
        assert str(refused) == "too long: ('long',)"

    run(story)


def test_who_goes_away_has_asked_for_nothing_or_loses_only_its_own_answer() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b", "c")
        asked[0].cancel()
        asked[1].cancel()
        service.gate.set()
        assert await asked[2] == ("C",)
        assert service.sent == [("a",), ("c",)]

    run(story)


@pytest.mark.parametrize("error", [NotAccepted("no room"), OutcomeUnknown("lost"), ValueError("a bug")])
def test_an_error_of_a_request_is_that_of_all_who_are_in_it(error: Exception) -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b", "c")
        service.error = error
        service.gate.set()
        assert await asyncio.gather(*asked) == [error] * 3
        service.error = None
        assert await service.ask("d") == ("D",)

    run(story)


def test_who_has_little_time_goes_alone_and_nobody_waits_past_a_deadline() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b")
        assert isinstance(await service.ask("c", deadline_s=0.05), TimeoutError)
        assert ("c",) in service.sent
        assert [type(each) for each in await asyncio.gather(*asked)] == [TimeoutError] * 2
        assert asyncio.get_running_loop().time() < 5.001

    run(story)


def test_a_client_that_is_closed_leaves_nobody_waiting() -> None:
    async def story(service: Service) -> None:
        asked = await service.begin("b")
        await service.joiner.close()
        assert [type(each) for each in await asyncio.gather(*asked)] == [OutcomeUnknown] * 2
        assert service.sent == [("a",)]

    run(story)


@pytest.mark.parametrize("turns", range(1, 5))
def test_who_has_just_asked_a_client_that_is_closed_does_not_wait(turns: int) -> None:
    async def main() -> None:
        async with asyncio.TaskGroup() as tasks:
            service = Service(tasks)
            asked = tasks.create_task(service.ask("a"))
            for _ in range(turns):
                await asyncio.sleep(0)
            await service.joiner.close()
            assert isinstance(await asked, OutcomeUnknown)

    run_virtual(main())
