"""A node that gossips beyond loopback without a key needs attention."""

import asyncio
from types import SimpleNamespace

import pytest

from ropewalk import open_node
from ropewalk.host.ports import claim_ports
from ropewalk.replication.caches.group import Group
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.town import town


def problems(node):
    return " ".join(each.problem for each in node.cluster.attention.entries() if each.kind == "access")


@pytest.mark.parametrize(("is_loopback", "key"), [(False, ""), (False, "k" * 32), (True, "")])
def test_gossip_beyond_loopback_needs_a_key(monkeypatch, is_loopback, key):
    address = SimpleNamespace(is_loopback=is_loopback, is_unspecified=False)
    monkeypatch.setattr("ropewalk.net.gossip.udp.ip_address", lambda _: address)
    if key:
        monkeypatch.setenv("ROPEWALK_GOSSIP_KEY", key)

    async def main():
        async with open_node(town(1), MemoryEngine(), check=False) as node:
            node.cluster.url = f"http://127.0.0.1:{claim_ports(1)[0]}"
            async with Group().joined_by(node):
                return problems(node)

    assert ("gossips without a key" in asyncio.run(main())) == (not is_loopback and not key)
