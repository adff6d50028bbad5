"""A sudden crowd in one zone, in virtual time: its newcomers wait, and nobody else notices it."""

import asyncio
from pathlib import Path

from ropewalk.errors import NotAccepted
from ropewalk.net.rendezvous import Node
from ropewalk.storage.blobs.port import BlobRef
from ropewalk.systems.media.limits import PACE
from ropewalk.systems.media.viewers import Viewers
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.blobs.nodes import PUBLISHER, Nodes, passed
from tests.storage.conformance.blobs import read_all
from tests.systems.media.test_viewers import Known, request_of

PLACES = 10
USUAL = 10
SEGMENTS = 15
SEGMENT_S = 2.0
AHEAD_S = 3 * SEGMENT_S
"""A player reads ahead until it has so much."""

EDGES = [Node(f"{zone}-{number}", zone) for zone in ("crowded", "quiet") for number in range(2)]


class Player:
    """Plays all segments in their order, from the nodes of its zone by turns if one has no room."""

    def __init__(self, name: str, zone: str) -> None:
        self.name = name
        self.zone = zone
        self.refused = 0
        self.late_s = 0.0
        self.waited_s = 0.0

    async def play(self, nodes: Nodes, places: dict[Node, Viewers], refs: list[BlobRef], *, first: int) -> None:
        now_s = asyncio.get_running_loop().time
        near = [node for node in EDGES if node.zone == self.zone]
        turn, empty_s = first, 0.0
        for number, ref in enumerate(refs):
            await passed(max(0.0, empty_s - now_s() - AHEAD_S))
            while True:
                node, asked_s = near[turn % len(near)], now_s()
                try:
                    async with places[node].place(Known(), "match", request_of(self.name)):
                        self.waited_s = max(self.waited_s, now_s() - asked_s)
                        await read_all(await nodes.there[node].open(ref))
                        # The node's line has as much for each place as one connection may have.
                        await passed(SEGMENT_S / PACE)
                    break
                except NotAccepted:
                    self.refused += 1
                    turn += 1
                    await passed(1.0)
            if number:
                self.late_s += max(0.0, now_s() - empty_s)
            empty_s = max(empty_s, now_s()) + SEGMENT_S


def test_ten_times_the_usual_viewers_in_one_zone_disturb_nobody_who_plays(tmp_path: Path) -> None:
    usual = [Player(f"{zone}-{number}", zone) for zone in ("crowded", "quiet") for number in range(USUAL)]
    crowd = [Player(f"new-{number}", "crowded") for number in range(10 * USUAL)]

    async def main() -> None:
        nodes = Nodes(tmp_path)
        async with nodes.running(PUBLISHER, *EDGES):
            refs = [await nodes.publish(bytes([number]) * 1_000) for number in range(SEGMENTS)]
            places = {node: Viewers(PLACES) for node in EDGES}
            async with asyncio.TaskGroup() as tasks:
                for number, player in enumerate(usual):
                    tasks.create_task(player.play(nodes, places, refs, first=number))
                await passed(5.0)
                for number, player in enumerate(crowd):
                    tasks.create_task(player.play(nodes, places, refs, first=number))
        from_publisher = [to for giver, to, _ in nodes.given if giver == PUBLISHER.name]
        assert len(from_publisher) == 2 * SEGMENTS, "each zone has each segment from the publisher once"

    run_virtual(main())
    assert sum(player.refused for player in crowd) > 0, "there were more than the zone has room for"
    assert [player.name for player in [*usual, *crowd] if player.late_s > 0] == []
    assert [player.name for player in usual if player.refused] == []
    assert [player.name for player in usual if player.zone == "quiet" and player.waited_s > 0] == []
