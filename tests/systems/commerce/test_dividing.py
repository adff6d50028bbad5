"""A shop gets more partitions: its units, reservations, orders and payments are as before, and go on."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk import open_node
from ropewalk.cli.data.restore import restore
from ropewalk.cli.data.split import split
from ropewalk.http.server import serving
from ropewalk.storage.local.identity import FolderRegister, resume_all
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.commerce.service import commerce_with
from tests.runtime.backups.test_backup import back_up
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.commerce.checkout.shops import begin, open_shop, paying

SKUS = [f"bulb-{number}" for number in range(12)]
BULBS = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\n" + "".join(
    f"{sku},Bulb,{sku},1.00,10\n" for sku in SKUS
)


@asynccontextmanager
async def shop_in(folder: Path, partitions: int) -> AsyncIterator[tuple[httpx.AsyncClient, Any]]:
    async with (
        open_node(commerce_with(partitions=partitions), SqliteEngine(folder)) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url) as client,
    ):
        yield client, node


async def buy_one_of_each(client: httpx.AsyncClient) -> str:
    """Return the path of the order."""
    done = await client.post(f"{await begin(client, **dict.fromkeys(SKUS, 1))}/complete", json=paying())
    return f"/orders/{done.raise_for_status().json()['order']['id']}"


async def reserve_one_of_each(client: httpx.AsyncClient) -> str:
    """Return the path of the reservation."""
    held = await client.post("/reservations", json={"lines": [{"sku": sku, "quantity": 1} for sku in SKUS]})
    return f"/reservations/{held.raise_for_status().json()['id']}"


async def until_each_has(client: httpx.AsyncClient, *, on_hand: int, reserved: int) -> None:
    async with asyncio.timeout(60):
        for sku in SKUS:
            wanted = {"on_hand": on_hand, "reserved": reserved}
            wait = Wait()
            while not wanted.items() <= (await client.get(f"/stock/{sku}")).json().items():
                await wait.pause()


@pytest.mark.parametrize(("how", "before"), [("restore", 1), ("restore", 2), ("split", 1)])
def test_everything_is_there_in_more_partitions_and_goes_on(
    how: str, before: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    old = tmp_path / "old"
    new = tmp_path / "new" if how == "restore" else old

    async def main() -> None:
        async with shop_in(old, before) as (client, node):
            await open_shop(client)
            (await client.post("/catalogue", content=BULBS)).raise_for_status()
            order = await buy_one_of_each(client)
            sold, given_up = await reserve_one_of_each(client), await reserve_one_of_each(client)
            paths = [order, "/payments", "/shop", sold]
            shown = [(await client.get(path)).json() for path in paths]
            (tmp_path / "backup").write_bytes(await back_up(node))
        command, words = {
            "restore": (restore, [str(tmp_path / "backup"), "commerce", "--engine", f"sqlite:{new}"]),
            "split": (split, ["commerce", "--folder", str(old)]),
        }[how]
        divided = await asyncio.to_thread(CliRunner().invoke, command, [*words, "--partitions", "4"])
        assert "Next: start it with --partitions 4." in divided.output
        assert await resume_all(FolderRegister(new)) == (how == "restore")
        async with shop_in(new, 4) as (client, _):
            assert [(await client.get(path)).json() for path in paths] == shown
            await until_each_has(client, on_hand=9, reserved=2)
            (await client.post(f"{sold}/claim")).raise_for_status()
            (await client.post(f"{given_up}/release")).raise_for_status()
            await until_each_has(client, on_hand=8, reserved=0)
            [payment] = shown[1]["items"]
            assert (await client.post(f"/payments/{payment['id']}/refund")).json()["state"] == "refunded"
            await until_each_has(client, on_hand=9, reserved=0)
            await buy_one_of_each(client)
            await until_each_has(client, on_hand=8, reserved=0)

    asyncio.run(main())
