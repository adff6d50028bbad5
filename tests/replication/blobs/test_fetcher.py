"""One fetch for all who ask at once, from one source after the other."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from pathlib import Path
from typing import ParamSpec, TypeVar

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs.limits import ANSWER_S, FROM_ORIGIN_MAX, TURN_S
from ropewalk.replication.blobs.replicated_store import open_copies
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import PIECE_BYTES, BlobRef, BlobSource
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.blobs.nodes import PUBLISHER, Nodes, Peers, passed
from tests.storage.conformance.blobs import read_all

P = ParamSpec("P")
T = TypeVar("T")

EDGES = [Node(f"edge-{number}") for number in range(4)]
CONTENT = bytes(range(256)) * 5_000
"""Almost five pieces."""


def without_copy(ref: BlobRef) -> Node:
    """An edge node that has no copy, and does not fetch for the others."""
    return in_order(ref.address, EDGES)[-1]


def test_many_readers_cause_one_fetch_and_get_their_first_bytes_before_it_ends(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            ref = await nodes.publish(CONTENT)
            edge = without_copy(ref)
            blobs = nodes.there[edge]
            nodes.given.clear()
            ends = []

            async def view() -> bytes:
                with await blobs.open(ref) as reader:
                    ends.append(await reader.ready(0))
                    assert reader.source is BlobSource.PEER
                return await read_all(await blobs.open(ref))

            assert await asyncio.gather(*[view() for _ in range(100)]) == [CONTENT] * 100
            assert [start for _, to, start in nodes.given if to == edge.name] == [0, PIECE_BYTES]
            assert set(ends) == {PIECE_BYTES}
            with await blobs.open(ref) as reader:
                assert reader.source is BlobSource.DISK

    run_virtual(main())


def test_the_next_source_continues_where_one_has_stalled(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            ref = await nodes.publish(CONTENT)
            first = in_order(ref.address, EDGES)[0].name
            edge = without_copy(ref)

            async def stall(giver: str, asker: str, start: int) -> None:
                await passed(1_000 if giver == first and start else 0.001)

            nodes.wire = stall
            nodes.given.clear()
            assert await read_all(await nodes.there[edge].open(ref)) == CONTENT
            (one, _, start), (other, _, further) = nodes.given
            assert (one, start, further) == (first, 0, PIECE_BYTES)
            assert other != first

    run_virtual(main())


def test_a_reader_that_goes_away_does_not_stop_the_others(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            ref = await nodes.publish(CONTENT)
            blobs = nodes.there[without_copy(ref)]
            (await blobs.open(ref)).close()
            assert await read_all(await blobs.open(ref)) == CONTENT

    run_virtual(main())


def test_one_node_of_a_zone_fetches_from_outside(tmp_path: Path) -> None:
    async def main() -> None:
        near = [Node(f"near-{number}", "near") for number in range(3)]
        far = [Node(f"far-{number}", "far") for number in range(5)]
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *near):
            ref = await nodes.publish(CONTENT)
            # They come later, so none of them has a copy yet.
            async with nodes.running(*far) as blobs:
                nodes.given.clear()
                assert await asyncio.gather(*[read_all(await each.open(ref)) for each in blobs]) == [CONTENT] * 5
                from_outside = {to for giver, to, _ in nodes.given if to.startswith("far") > giver.startswith("far")}
                assert from_outside == {in_order(ref.address, far)[0].name}

    run_virtual(main())


def test_a_blob_that_nobody_has_is_told_to_readers(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            ref = await nodes.publish(CONTENT)
            for blobs in nodes.there.values():
                await blobs.remove(ref.address)
            with pytest.raises(NotAccepted, match="can't be had"):
                await read_all(await nodes.there[EDGES[0]].open(ref))

    run_virtual(main())


def test_content_from_outside_is_fetched_once_and_continues_at_the_next_source(tmp_path: Path) -> None:
    async def main() -> None:
        asked = []

        async def broken(start: int) -> AsyncGenerator[bytes]:
            asked.append(("broken", start))
            yield CONTENT[start:100_000]
            raise NotAccepted("The connection closed.")

        async def sound(start: int) -> AsyncGenerator[bytes]:
            asked.append(("sound", start))
            for part in range(start, len(CONTENT), 65_536):
                await passed(1.0)
                yield CONTENT[part : part + 65_536]

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:

            async def view() -> bytes:
                return await read_all(await blobs.open_outside("http://a.example/1.ts", broken, sound))

            assert await asyncio.gather(*[view() for _ in range(10)]) == [CONTENT] * 10
            assert await view() == CONTENT
            assert asked == [("broken", 0), ("sound", 100_000)]

    run_virtual(main())


def test_so_many_fetches_from_outside_run_at_once(tmp_path: Path) -> None:
    async def main() -> None:
        running = 0
        counts = []

        async def source(start: int) -> AsyncGenerator[bytes]:
            nonlocal running
            running += 1
            counts.append(running)
            await passed(1.0)
            yield CONTENT[start:]
            running -= 1

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:
            readers = [
                await blobs.open_outside(f"http://a.example/{number}.ts", source)
                for number in range(3 * FROM_ORIGIN_MAX)
            ]
            assert await asyncio.gather(*map(read_all, readers)) == [CONTENT] * len(readers)
        assert max(counts) == FROM_ORIGIN_MAX

    run_virtual(main())


def test_slow_files_from_outside_take_turns_with_new_ones(tmp_path: Path) -> None:
    async def main() -> None:
        running: set[int] = set()

        def slow(number: int) -> Callable[[int], AsyncGenerator[bytes]]:
            async def source(start: int) -> AsyncGenerator[bytes]:
                running.add(number)
                assert len(running) <= FROM_ORIGIN_MAX
                try:
                    for part in range(start, len(CONTENT), 50_000):
                        await passed(1.0)
                        yield CONTENT[part : part + 50_000]
                finally:
                    running.remove(number)

            return source

        async def quick(start: int) -> AsyncGenerator[bytes]:
            yield CONTENT[start:]

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:
            slow_ones = [
                await blobs.open_outside(f"http://a.example/{number}.ts", slow(number), size=len(CONTENT))
                for number in range(FROM_ORIGIN_MAX)
            ]
            await passed(1.5)
            began_s = asyncio.get_running_loop().time()
            assert await read_all(await blobs.open_outside("http://a.example/new.ts", quick)) == CONTENT
            assert asyncio.get_running_loop().time() - began_s < 2 * TURN_S
            assert await asyncio.gather(*map(read_all, slow_ones)) == [CONTENT] * FROM_ORIGIN_MAX

    run_virtual(main())


def test_a_turn_begins_with_the_first_bytes(tmp_path: Path) -> None:
    async def main() -> None:
        asked = 0

        async def slow_to_answer(start: int) -> AsyncGenerator[bytes]:
            nonlocal asked
            asked += 1
            await passed(0.95 * ANSWER_S)
            for part in range(start, len(CONTENT), 100_000):
                yield CONTENT[part : part + 100_000]
                await passed(0.1 * TURN_S)

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:
            readers = [
                await blobs.open_outside(f"http://a.example/{number}.ts", slow_to_answer, size=len(CONTENT))
                for number in range(2 * FROM_ORIGIN_MAX)
            ]
            assert await asyncio.gather(*map(read_all, readers)) == [CONTENT] * len(readers)
        assert asked <= 2 * len(readers)

    run_virtual(main())


def test_a_source_is_not_left_because_the_disk_is_slow(tmp_path: Path) -> None:
    class SlowBlobs(FileBlobs):
        async def run(self, work: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
            await passed(2 * ANSWER_S)
            return await super().run(work, *arguments, **named)

    async def main() -> None:
        asked = []

        async def source(start: int) -> AsyncGenerator[bytes]:
            asked.append(start)
            for part in range(start, len(CONTENT), 1_000_000):
                yield CONTENT[part : part + 1_000_000]

        local = SlowBlobs(tmp_path, in_threads=False, is_durable=False)
        async with open_copies(local, Peers(Nodes(tmp_path), EDGES[0]), dict) as blobs:
            assert await read_all(await blobs.open_outside("http://a.example/1.ts", source, source)) == CONTENT
            assert asked == [0]

    run_virtual(main())


def test_content_that_is_cut_off_is_not_kept(tmp_path: Path) -> None:
    async def main() -> None:
        async def broken(start: int) -> AsyncGenerator[bytes]:
            yield CONTENT[start : start + 10]
            raise NotAccepted("The connection closed.")

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:
            with pytest.raises(NotAccepted, match="The connection closed"):
                await read_all(await blobs.open_outside("http://a.example/1.ts", broken))
            assert await blobs.sizes() == {}

    run_virtual(main())


def test_a_bug_in_one_fetch_is_told_to_its_readers_and_stops_no_other(tmp_path: Path) -> None:
    async def main() -> None:
        async def broken(start: int) -> AsyncGenerator[bytes]:
            yield CONTENT[start : start + 10]
            raise ZeroDivisionError

        async def sound(start: int) -> AsyncGenerator[bytes]:
            yield CONTENT[start:]

        nodes = Nodes(tmp_path)
        async with nodes.running(EDGES[0]) as [blobs]:
            with pytest.raises(NotAccepted, match=r"Internal error \(ZeroDivisionError\)"):
                await read_all(await blobs.open_outside("http://a.example/1.ts", broken))
            assert await read_all(await blobs.open_outside("http://a.example/2.ts", sound)) == CONTENT

    run_virtual(main())
