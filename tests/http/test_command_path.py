"""A command runs no code of features that its service does not use."""

import asyncio
import sys
from types import FrameType

import msgspec

from ropewalk import Service, open_engine, open_node
from ropewalk.http.server import serving
from tests.runtime.counter import Add, Command, apply
from tests.support import patient_httpx as httpx

FEATURES = (
    "ropewalk.coordination",
    "ropewalk.core.mailbox",
    "ropewalk.core.site_messages",
    "ropewalk.events",
    "ropewalk.http.protocol.zero_copy",
    "ropewalk.replication",
    "ropewalk.runtime.service.extensions",
    "ropewalk.runtime.partition.inbox",
    "ropewalk.runtime.partition.outbox_sender",
)


def test_a_plain_command_runs_no_code_for_files_sites_or_messages() -> None:
    modules: set[str] = set()

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            modules.add(frame.f_globals.get("__name__", ""))

    async def main() -> None:
        service = Service.keyed("counters", commands=Command, value=int, apply=apply)
        async with (
            open_node(service, open_engine("memory:"), check=False) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url) as client,
        ):
            # Opening the connection is no part of a command.
            await client.get("/state/visits")
            sys.setprofile(note)
            try:
                response = await client.post("/commands/Add", content=msgspec.json.encode(Add("visits", 1)))
            finally:
                sys.setprofile(None)
            assert response.json()["reply"] == 1

    asyncio.run(main())
    assert "ropewalk.core.keyed" in modules
    assert [module for module in modules if module.startswith(FEATURES)] == []
