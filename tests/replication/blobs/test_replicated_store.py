"""Copies: where they are, how they come back, and when they go."""

from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs.fetcher import Fetcher
from ropewalk.replication.blobs.limits import COPIES, GRACE_S, REPAIR_EVERY_S
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.blobs.nodes import CLUSTER, PUBLISHER, Nodes, fill_disk, passed
from tests.storage.conformance.blobs import BLOB_CHECKS, BlobCheck, read_all, stream

EDGES = [Node(f"edge-{number}", f"zone-{number % 2}") for number in range(5)]


@pytest.mark.parametrize("check", BLOB_CHECKS, ids=lambda check: check.__name__)
def test_several_nodes_are_one_store(check: BlobCheck, tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER) as [blobs]:
            await check(blobs)

    run_virtual(main())


@pytest.mark.parametrize("edges", range(5))
def test_what_is_put_in_is_on_two_edges_of_different_zones_or_on_all_there_are(edges: int, tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES[:edges]):
            for number in range(20):
                ref = await nodes.publish(bytes([number]) * 1_000)
                holders = nodes.holders(ref)
                assert len(holders) == 1 + min(edges, COPIES)
                zones = {node.zone for node in EDGES if node.name in holders}
                assert len(zones) == min(edges, 2)

    run_virtual(main())


@pytest.mark.parametrize("edges", range(3))
def test_the_nodes_of_a_cluster_have_the_copies_that_edges_do_not_take(edges: int, tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(*CLUSTER, *EDGES[:edges]):
            ref = await nodes.publish(b"content")
            holders = nodes.holders(ref)
            assert len(holders) == 1 + COPIES
            assert holders >= {"publisher", *(node.name for node in EDGES[:edges])}
            await passed(REPAIR_EVERY_S + 1)
            assert nodes.holders(ref) == {node.name for node in (*CLUSTER, *EDGES[:edges])}

    run_virtual(main())


def test_copies_come_back_within_10_s_also_without_the_publisher(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(*EDGES[:4]):
            async with nodes.running(PUBLISHER, EDGES[4]):
                refs = [await nodes.publish(number.to_bytes(2, "big") * 500) for number in range(200)]
            await passed(10)
            for ref in refs:
                kept = [node.name for node in in_order(ref.address, EDGES[:4])[:COPIES]]
                assert nodes.holders(ref) >= set(kept)

    run_virtual(main())


@pytest.mark.parametrize("failure_s", [0, REPAIR_EVERY_S + 1], ids=["at once", "after it has met the publisher"])
def test_a_node_that_knows_no_other_yet_gets_its_copies_later_without_a_warning(
    failure_s: float, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def failing_late(*args, whole=Fetcher.whole, **options):
        try:
            await whole(*args, **options)
        except NotAccepted:
            await passed(failure_s)
            raise

    monkeypatch.setattr(Fetcher, "whole", failing_late)

    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER):
            ref = await nodes.publish(b"content")
        async with nodes.running(EDGES[0]):
            await passed(REPAIR_EVERY_S)
            assert nodes.holders(ref) == {"publisher"}
            [listed_at_once] = [each for each in nodes.there[EDGES[0]].findings() if not each.patience_s]
            assert "Replace no other machine" in listed_at_once.action
            async with nodes.running(PUBLISHER):
                await passed(REPAIR_EVERY_S)
                assert not [*nodes.there[EDGES[0]].findings()]
                assert nodes.holders(ref) == {"publisher", "edge-0"}
        assert [each.message for each in caplog.records if each.levelname == "WARNING"] == []

    run_virtual(main())


def test_a_node_warns_of_a_blob_that_the_known_nodes_lack(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER):
            await nodes.publish(b"content")
        async with nodes.running(*EDGES[:2]):
            await passed(REPAIR_EVERY_S)
            assert "lacks and can't copy: 1" in str([*nodes.there[EDGES[0]].findings()])
        assert any("can't be copied now" in each.message for each in caplog.records if each.levelname == "WARNING")

    run_virtual(main())


def test_a_damaged_copy_is_replaced_from_a_sound_one(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            ref = await nodes.publish(b"content")
            for node in [PUBLISHER, in_order(ref.address, EDGES)[0]]:
                path = tmp_path / node.name / ref.address
                path.write_bytes(b"changed")
                assert await read_all(await nodes.there[node].open(ref)) == b"content"
                assert path.read_bytes() == b"content"
                path.write_bytes(b"changed")
                await passed(REPAIR_EVERY_S + 1)
                assert path.read_bytes() == b"content"

    run_virtual(main())


def test_blobs_are_checked_some_at_a_time_until_all_are(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER) as [blobs]:
            addresses = sorted([(await nodes.publish(bytes([number]) * 1_000)).address for number in range(5)])
            (tmp_path / "publisher" / addresses[3]).write_bytes(b"changed")
            first = await blobs.check_some(bytes_max=2_500)
            assert first == (2, 2_000, [], 2_000 + len(b"changed"), addresses[1])
            second = await blobs.check_some(addresses[1], bytes_max=2_500)
            assert (second.files, len(second.damaged), second.next) == (3, 1, None)

    run_virtual(main())


def test_a_blob_goes_when_no_log_has_named_it_for_a_while(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, EDGES[0]):
            gone, kept = await nodes.publish(b"gone"), await nodes.publish(b"kept")
            del nodes.named[gone.address]
            await passed(GRACE_S - 1)
            assert nodes.holders(gone) == {"publisher", "edge-0"}
            await passed(2 * REPAIR_EVERY_S)
            assert nodes.holders(gone) == set()
            assert nodes.holders(kept) == {"publisher", "edge-0"}

    run_virtual(main())


def test_a_full_edge_forgets_what_was_not_asked_for_longest_but_no_copy_that_belongs_there(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES[1:]), nodes.running(EDGES[0], disk_bytes_max=0) as [edge]:
            refs = [await nodes.publish(bytes([number]) * 1_000) for number in range(20)]
            for ref in refs:
                await read_all(await edge.open(ref))
            assert len(await edge.sizes()) == 20
            await passed(REPAIR_EVERY_S + 1)
            kept = [ref.address for ref in refs if EDGES[0] in in_order(ref.address, EDGES)[:COPIES]]
            assert list(await edge.sizes()) == sorted(kept)

    run_virtual(main())


def test_a_publish_without_enough_copies_fails_and_says_why(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)

        async def cut_off(giver: str, asker: str, start: int) -> None:
            raise NotAccepted("The cable is cut.")

        async with nodes.running(PUBLISHER, *EDGES):
            nodes.wire = cut_off
            with pytest.raises(NotAccepted, match=r"Only 0 of 2 copies .* The cable is cut"):
                await nodes.publish(b"content")

    run_virtual(main())


@pytest.mark.parametrize("others", [0, 1, 2])
def test_an_edge_without_room_does_not_count(
    others: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES[: 1 + others]) as [_, full, *_]:
            earlier = await nodes.publish(b"earlier")
            fill_disk(tmp_path / "edge-0", monkeypatch)
            for number in range(10):
                ref = await nodes.publish(bytes([number]) * 1_000)
                assert nodes.holders(ref) == {"publisher", *[node.name for node in EDGES[1 : 1 + others]]}
                with pytest.raises(NotAccepted, match="edge-0 is full"):
                    await read_all(await full.open(ref))
            kept = await nodes.there[PUBLISHER].put_copies(stream(b"more"))
            assert kept.full == (["edge-0"] if others < COPIES else [])
            told = [each for each in caplog.messages if "disk is full at edge-0" in each]
            assert len(told) == len([*nodes.there[PUBLISHER].findings()]) == (others < COPIES)
            await passed(2 * REPAIR_EVERY_S)
            assert await read_all(await full.open(earlier)) == b"earlier"
            monkeypatch.undo()
            await passed(2 * REPAIR_EVERY_S)
            assert len(nodes.holders(ref)) == 1 + min(1 + others, COPIES)

    run_virtual(main())


def test_copies_stay_where_they_were_until_a_new_node_has_its_own(tmp_path: Path) -> None:
    async def main() -> None:
        nodes = Nodes(tmp_path)

        async def cut_off(giver: str, asker: str, start: int) -> None:
            if asker == "edge-4":
                raise NotAccepted("The cable is cut.")

        async with nodes.running(PUBLISHER, *EDGES[:4], disk_bytes_max=0):
            refs = [await nodes.publish(bytes([number]) * 1_000) for number in range(30)]
            before = [nodes.holders(ref) for ref in refs]
            nodes.wire, connected = cut_off, nodes.wire
            async with nodes.running(EDGES[4]):
                await passed(2 * REPAIR_EVERY_S)
                assert [nodes.holders(ref) for ref in refs] == before
                nodes.wire = connected
                await passed(2 * REPAIR_EVERY_S)
                belong = [{node.name for node in in_order(ref.address, EDGES)[:COPIES]} for ref in refs]
                assert [nodes.holders(ref) - {"publisher"} for ref in refs] == belong
                assert any("edge-4" in names for names in belong)

    run_virtual(main())
