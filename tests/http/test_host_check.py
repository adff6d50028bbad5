"""A loopback listener refuses the requests of a page that has pointed its own domain at it."""

import asyncio

import pytest

from ropewalk import open_node
from ropewalk.errors import Rejected
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx

PROXY = {"x-forwarded-for": "192.0.2.1"}


@pytest.mark.parametrize(
    ("host", "headers", "options", "status"),
    [
        ("localhost:{port}", {}, {}, 200),
        ("[::1]:{port}", {}, {}, 200),
        ("upstream", {}, {}, 200),
        ("page.example:{port}", {}, {}, 403),
        ("page.example:{port}", PROXY, {}, 403),
        ("shop.example", {}, {}, 403),
        ("shop.example", PROXY, {}, 200),
        ("shop.example", {}, {"public_url": "https://shop.example"}, 200),
        ("shop.example", {}, {"no_access": True}, 200),
    ],
)
def test_reads_and_writes_need_a_host_that_no_page_can_have(host, headers, options, status):
    async def main():
        async with (
            open_node(counters(), MemoryEngine(), check=False) as node,
            serving(node, port=0, **options) as url,
        ):
            sent = {"host": host.format(port=httpx.URL(url).port), **headers}
            async with httpx.AsyncClient(base_url=url, headers=sent) as http:
                written = await http.post("/commands/Add", json={"counter": "a", "amount": 1})
                return written.status_code, (await http.get("/health")).status_code

    assert asyncio.run(main()) == (status, status)


def test_a_program_that_listens_beyond_loopback_must_decide_on_access():
    async def main():
        async with open_node(counters(), MemoryEngine(), check=False) as node, serving(node, host="0.0.0.0", port=0):
            pass

    with pytest.raises(Rejected, match="no_access=True"):
        asyncio.run(main())
