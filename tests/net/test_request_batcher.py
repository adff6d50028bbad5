"""Requests that gather are sent together, and each caller gets its own response, whatever becomes of the others."""

import asyncio
from collections.abc import Sequence

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.net.request_batcher import BATCH_BYTES_MAX, BATCH_REQUESTS_MAX, RequestBatcher
from ropewalk.testing.virtual_time import run_virtual

ROUND_TRIP_S = 10


class Recipient:
    """A slow recipient that echoes each request, and notes when each batch has come."""

    def __init__(self, **options) -> None:
        self.batcher = RequestBatcher(self._send, **options)
        self.batches: list[tuple[int, list[bytes]]] = []
        self._began_s = asyncio.get_running_loop().time()

    async def _send(self, requests: Sequence[bytes]) -> Sequence[bytes]:
        self.batches.append((round(asyncio.get_running_loop().time() - self._began_s), list(requests)))
        await after(ROUND_TRIP_S)
        if b"refused" in requests:
            raise NotAccepted("It is overloaded.")
        return requests

    async def ask_behind_another(self, *requests: bytes) -> list[asyncio.Future[bytes]]:
        first = self.batcher.add(b"first")
        await after(1)
        return [first, *map(self.batcher.add, requests)]


async def after(seconds: float) -> None:
    """Let virtual time pass."""
    passed = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, passed.set)
    await passed.wait()


@pytest.mark.parametrize(("gather_s", "sent_at_s"), [(0, 1), (3, 4), (60, ROUND_TRIP_S)])
def test_a_batch_waits_for_the_one_in_flight_at_most_as_long_as_its_user_says(gather_s, sent_at_s):
    async def main():
        recipient = Recipient(gather_s=gather_s)
        assert await asyncio.gather(*await recipient.ask_behind_another(b"a", b"b")) == [b"first", b"a", b"b"]
        assert recipient.batches == [(0, [b"first"]), (sent_at_s, [b"a", b"b"])]

    run_virtual(main())


def test_a_batch_lingers_although_none_is_in_flight():
    async def main():
        recipient = Recipient(linger_s=lambda: 2)
        await asyncio.gather(*await recipient.ask_behind_another(b"a"))
        assert recipient.batches == [(2, [b"first", b"a"])]

    run_virtual(main())


@pytest.mark.parametrize(("size", "fitting"), [(1, BATCH_REQUESTS_MAX), (BATCH_BYTES_MAX // 2, 2), (10**6, 1)])
def test_a_full_batch_waits_no_longer(size, fitting):
    async def main():
        recipient = Recipient(gather_s=60)
        responses = await recipient.ask_behind_another(*[bytes(size)] * fitting)
        await after(1)
        await asyncio.gather(*responses, recipient.batcher.add(bytes(size)))
        assert [(at_s, len(batch)) for at_s, batch in recipient.batches] == [(0, 1), (2, fitting), (ROUND_TRIP_S, 1)]

    run_virtual(main())


@pytest.mark.parametrize(("cancelled_after_s", "sent"), [(1, [b"b"]), (ROUND_TRIP_S, [b"a", b"b"])])
def test_a_cancelled_caller_holds_up_nobody(cancelled_after_s, sent):
    async def main():
        recipient = Recipient(gather_s=60)
        first, a, b = await recipient.ask_behind_another(b"a", b"b")
        first.cancel()
        await after(cancelled_after_s)
        a.cancel()
        assert await b == b"b"
        assert recipient.batches[1:] == [(ROUND_TRIP_S, sent)]

    run_virtual(main())


def test_an_error_is_that_of_its_whole_batch_and_of_no_other():
    async def main():
        recipient = Recipient(gather_s=60)
        outcomes = await asyncio.gather(*await recipient.ask_behind_another(b"a", b"refused"), return_exceptions=True)
        assert list(map(type, outcomes)) == [bytes, NotAccepted, NotAccepted]
        assert await recipient.batcher.add(b"b") == b"b"

    run_virtual(main())
