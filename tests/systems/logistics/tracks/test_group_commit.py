"""Commands that gather are written together, and each caller gets its own answer, whatever becomes of the others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest
from opentelemetry.trace import NonRecordingSpan, SpanContext, use_span

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.runtime.service.handles import Answers
from ropewalk.systems.logistics.tracks.group_commit import Together
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.messages import Added, Fix


class Partition:
    """A partition that answers each command with itself, when it is let write another record."""

    def __init__(self) -> None:
        self.written: list[list[bytes]] = []
        self.lets = asyncio.Semaphore(0)
        self.error: Exception | None = None
        self.reply = b""

    async def submit(self, requests: Sequence[Request]) -> Answers:
        self.written.append([each.command for each in requests])
        await self.lets.acquire()
        if self.error is not None:
            raise self.error
        return Answers([self.reply or each.command for each in requests], Position(1))

    def let(self, records: int = 9) -> None:
        """Let so many more records be written."""
        for _ in range(records):
            self.lets.release()


Ask = Callable[[str], "asyncio.Task[bytes | RopewalkError]"]


def with_callers(test: Callable[[Partition, Ask], Awaitable[None]]) -> None:
    """Run a test with a partition, and a function that has one more caller ask and returns what that is told."""

    async def main() -> None:
        partition, together = Partition(), Together()

        async def told(name: str) -> bytes | RopewalkError:
            try:
                return await together.submit(partition, name.encode())  # type: ignore[arg-type]
            except RopewalkError as error:
                return error

        async with asyncio.TaskGroup() as tasks:
            await test(partition, lambda name: tasks.create_task(told(name)))

    asyncio.run(main())


async def turns() -> None:
    """Let everybody do what can be done."""
    for _ in range(10):
        await asyncio.sleep(0)


def test_what_comes_while_a_command_is_written_is_written_together() -> None:
    async def test(partition: Partition, ask: Ask) -> None:
        callers = [ask("ada")]
        await turns()
        callers += [ask(name) for name in ("bob", "eve", "joe")]
        await turns()
        assert partition.written == [[b"ada"]]
        partition.let()
        assert await asyncio.gather(*callers) == [b"ada", b"bob", b"eve", b"joe"]
        assert partition.written == [[b"ada"], [b"bob", b"eve", b"joe"]]
        assert await ask("zoe") == b"zoe"

    with_callers(test)


@pytest.mark.parametrize("gone", ["ada", "bob", "eve"])
def test_a_caller_who_goes_away_holds_up_nobody(gone: str) -> None:
    async def test(partition: Partition, ask: Ask) -> None:
        callers = {"ada": ask("ada")}
        await turns()
        callers |= {name: ask(name) for name in ("bob", "eve", "joe")}
        await turns()
        callers[gone].cancel()
        await turns()
        partition.let()
        for name, caller in callers.items():
            if name != gone:
                assert await caller == name.encode()

    with_callers(test)


def test_a_caller_who_goes_away_when_it_is_its_turn_leaves_it_to_the_next() -> None:
    async def test(partition: Partition, ask: Ask) -> None:
        ada = ask("ada")
        await turns()
        bob, eve = ask("bob"), ask("eve")
        await turns()
        ada.add_done_callback(lambda _: bob.cancel())
        partition.let()
        assert await eve == b"eve"

    with_callers(test)


def test_a_fix_that_is_traced_or_urgent_is_written_by_itself() -> None:
    class Tracks:
        """Tracks with one partition, which note what is not written together with others."""

        def __init__(self) -> None:
            self.partitions = [Partition()]
            self.partitions[0].reply = encode_value(Added(new=1))
            self.alone = 0

        def partition_of(self, _: str) -> int:
            return 0

        async def submit(self, requests: Sequence[Request], **_: object) -> Answers:
            self.alone += 1
            return await self.partitions[0].submit(requests)

    async def main() -> None:
        tracks, fixes = Tracks(), [Fix("van", 1_700_000_000_000, 52.5, 13.4)]
        tracks.partitions[0].let()
        assert await add_fixes(tracks, fixes) == Added(new=1)  # type: ignore[arg-type]
        assert tracks.alone == 0
        await add_fixes(tracks, fixes, deadline_s=1.0)  # type: ignore[arg-type]
        with use_span(NonRecordingSpan(SpanContext(1, 1, is_remote=False))):
            await add_fixes(tracks, fixes)  # type: ignore[arg-type]
        assert tracks.alone == 2

    asyncio.run(main())


def test_all_whose_commands_were_written_together_get_the_error() -> None:
    async def test(partition: Partition, ask: Ask) -> None:
        ada = ask("ada")
        await turns()
        others = [ask("bob"), ask("eve")]
        partition.let(1)
        assert await ada == b"ada"
        partition.error = NotAccepted("It is overloaded.", retry_after_s=1.0)
        partition.let()
        assert await asyncio.gather(*others) == [partition.error] * 2
        partition.error = None
        assert await ask("joe") == b"joe"

    with_callers(test)


def test_callers_of_a_writer_who_goes_away_know_that_it_may_have_happened() -> None:
    async def test(partition: Partition, ask: Ask) -> None:
        ada = ask("ada")
        await turns()
        bob, eve = ask("bob"), ask("eve")
        partition.let(1)
        await ada
        await turns()
        assert partition.written[1:] == [[b"bob", b"eve"]]
        bob.cancel()
        assert isinstance(await eve, OutcomeUnknown)
        partition.let()
        assert await ask("joe") == b"joe"

    with_callers(test)
