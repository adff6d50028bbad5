"""Who has what, in a simulated group of many nodes: all come to the same answer, by gossip and without a list."""

from random import Random

import msgspec

from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs.limits import COPIES
from ropewalk.replication.caches.limits import PERIOD_S
from ropewalk.testing.gossip.group import Group, Site
from ropewalk.testing.gossip.statistics import acquainted

NODES = 200
_PERIODS = 25


def holders(site: Site, address: str) -> list[Node]:
    """Return who has a blob, as one node knows it."""
    members = [site.gossip.own, *site.gossip.roster.members.values()]
    return in_order(address, [Node(each.name) for each in members if "blobs" in each.services])[:COPIES]


def test_all_nodes_agree_who_has_a_blob_soon_after_some_have_got_their_copies() -> None:
    group = Group(Random(1), loss=0.05, period_s=PERIOD_S)
    sites = acquainted(group, NODES)
    for site in sites[:: NODES // 10]:
        own = msgspec.structs.replace(site.gossip.own, services=("edge", "blobs"))
        group.carry_out(site, site.gossip.describe(own))
    group.run(_PERIODS * PERIOD_S)
    for address in ("a1", "b2", "c3"):
        expected = in_order(address, [Node(site.name) for site in sites[:: NODES // 10]])[:COPIES]
        assert [site.name for site in sites if holders(site, address) != expected] == []
