"""Single fixes of concurrent callers are written together, unless a record must know a caller's trace or deadline."""

import asyncio
from collections.abc import Sequence

from opentelemetry.trace import NonRecordingSpan, SpanContext, use_span

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Request
from ropewalk.runtime.service.handles import Answers
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.messages import Added, Fix

FIXES = [Fix("van", 1_700_000_000_000, 52.5, 13.4)]


class Tracks:
    """Tracks that are their own only partition, and note the size of each call."""

    def __init__(self) -> None:
        self.partitions = [self]
        self.sizes: list[int] = []

    def partition_of(self, _: str) -> int:
        return 0

    async def submit(self, requests: Sequence[Request], **_: object) -> Answers:
        self.sizes.append(len(requests))
        return Answers([encode_value(Added(new=1))] * len(requests), Position(1))


def sizes_of_three_calls(**options) -> list[int]:
    async def main() -> list[int]:
        tracks = Tracks()
        assert await asyncio.gather(*[add_fixes(tracks, FIXES, **options) for _ in range(3)]) == [Added(new=1)] * 3
        return tracks.sizes

    return asyncio.run(main())


def test_concurrent_fixes_are_written_together() -> None:
    assert sizes_of_three_calls() == [3]


def test_a_fix_that_is_traced_or_urgent_is_written_by_itself() -> None:
    assert sizes_of_three_calls(deadline_s=1.0) == [1, 1, 1]
    with use_span(NonRecordingSpan(SpanContext(1, 1, is_remote=False))):
        assert sizes_of_three_calls() == [1, 1, 1]
