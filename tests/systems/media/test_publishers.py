"""Publishers of a cluster find each other, and accept no file until then."""

import pytest

from ropewalk import open_node
from ropewalk.errors import NotAccepted
from ropewalk.host.ports import claim_ports
from ropewalk.replication.caches import Group, Role
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.systems.media.publishers import wait_for_publishers
from ropewalk.systems.media.service import titles_with

pytestmark = pytest.mark.anyio


async def test_a_publisher_waits_until_it_has_found_those_that_run() -> None:
    shared = SharedMemory()
    group = Group()
    own_url, other_url = (f"http://127.0.0.1:{port}" for port in claim_ports(2))
    async with open_node(titles_with(), shared.engine()) as node:
        await wait_for_publishers(node, group, patience_s=0)
        async with open_node(titles_with(), shared.engine()) as other:
            node.cluster.url = own_url
            other.cluster.url = other_url
            async with group.joined(own_url, Role.NODE, cluster=node.cluster):
                with pytest.raises(NotAccepted, match="only 0 of the other publishers"):
                    await wait_for_publishers(node, group, patience_s=0)
                async with Group().joined(other_url, Role.NODE, cluster=other.cluster):
                    await wait_for_publishers(node, group, patience_s=60)
                    assert group.urls(Role.NODE) == [other_url]
