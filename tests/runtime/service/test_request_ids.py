"""Request ids may be texts and UUIDs, also those that release 0.2.0 stored as they were."""

import asyncio
from pathlib import Path
from uuid import UUID

import pytest

from ropewalk import open_engine, open_node
from ropewalk.errors import Rejected
from ropewalk.http.application import Edge
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.tally import Count, engine_with, tally
from tests.support import patient_httpx as httpx


def test_a_text_or_a_uuid_is_the_same_id_in_python_and_over_http_and_after_a_restart(tmp_path: Path) -> None:
    ids: list[str | UUID] = ["order-1", UUID(int=7)]

    async def main() -> None:
        for _ in range(2):
            async with open_node(tally(), open_engine(f"sqlite:{tmp_path}")) as node:
                assert [(await node.call(Count("a"), request_id=each)).value for each in ids] == [1, 2]
                async with httpx.AsyncClient(transport=httpx.ASGITransport(Edge(node))) as client:
                    for count, each in enumerate(ids, start=1):
                        headers = {"Idempotency-Key": str(each)}
                        url = "http://localhost/commands/Count"
                        assert (await client.post(url, json={"key": "a"}, headers=headers)).json()["reply"] == count
                with pytest.raises(Rejected, match="'order-1' was used before with another command"):
                    await node.call(Count("b"), request_id="order-1")

    asyncio.run(main())


def test_none_is_no_id_and_an_empty_text_or_a_number_is_refused() -> None:
    async def main() -> None:
        async with open_node(tally(), MemoryEngine(), check=False) as node:
            assert [(await node.call(Count("a"), request_id=None)).value for _ in range(2)] == [1, 2]
            for wrong in ("", 17):
                with pytest.raises(Rejected, match="Invalid request_id"):
                    await node.call(Count("a"), request_id=wrong)  # type: ignore[arg-type]

    asyncio.run(main())


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_ids_that_an_earlier_release_stored_unconverted_are_recognised(has_snapshot: bool) -> None:
    """It counted to 7 under "order-1", UUID(int=7), 17, None, a struct, the text "both", and the key both of HTTP."""

    async def main() -> None:
        engine = await engine_with("legacy_ids.txt", has_snapshot=has_snapshot)
        ids: list[str | UUID] = ["order-1", UUID(int=7), "17", "both"]
        for _ in range(2):
            async with open_node(tally(), engine, check=False) as node:
                assert [(await node.call(Count("a"), request_id=each)).value for each in ids] == [1, 2, 3, 7]
                assert (await node.get("a")).value == 7

    asyncio.run(main())
