"""Without access control, only a node that other machines can't reach sends webhooks to private addresses."""

import asyncio

import pytest

from ropewalk import App
from ropewalk.events.webhooks import webhook_sender
from ropewalk.net.http_client.egress_policy import PUBLIC_ONLY
from tests.events.webhooks.receiver import receiving


@pytest.mark.parametrize(
    ("host", "setting", "is_sent"),
    [("127.0.0.1", "", True), ("0.0.0.0", "", False), ("0.0.0.0", "0", True), ("127.0.0.1", "1", False)],
)
def test_the_address_of_the_node_decides_unless_the_variable_does(monkeypatch, host, setting, is_sent):
    monkeypatch.setenv(PUBLIC_ONLY, setting)

    async def main():
        async with App("shop").open("memory:") as node, receiving() as receiver:
            sender = webhook_sender(node)
            node.cluster.url = f"http://{host}:8080"
            await sender.post(receiver.url, headers={}, body=b"{}")
            await sender.close()
            return len(receiver.got)

    assert asyncio.run(main()) == is_sent
