"""Three banks with their own books and keys exchange ACH files, which the package `carta-ach` reads."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
from ach.parser import Parser

from ropewalk.systems.payments.ach import samples
from ropewalk.systems.payments.ach.builder import returned
from ropewalk.systems.payments.ach.reader import read, write
from ropewalk.systems.payments.service import payments_with
from tests.access.secured import secured
from tests.cli.running import running
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, pause_up_to
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, batch_of, file_of
from tests.systems.payments.routes.test_access import BANKS, Network


def mixed_file(bank: str, *, entries: int = 20, modifier: str = "A") -> bytes:
    random, batches = Random(bank), [batch_of("PPD", odfi=bank, company=each) for each in ("ONE", "TWO")]
    for batch in batches:
        for number in range(entries):
            batch.add(
                transaction_code=random.choice((22, 27)), routing_number=random.choice(BANKS), account=f"{number}",
                amount_cents=random.randint(1, 999), individual_name="A",
            )  # fmt: skip
    return file_of(*batches, origin=bank, modifier=modifier)


def entries_in(content: bytes) -> Iterator[dict[str, Any]]:
    """Yield the entries as the other parser sees them, once ours has found the file valid."""
    assert read(content).errors == []
    for batch in Parser(content.decode()).as_dict()["batches"]:
        for entry in batch["entries"]:
            yield batch["batch_header"] | entry["entry_detail"]


def check_positions(files: list[bytes], window: Any) -> None:
    net: Counter[str] = Counter()
    for entry in (entry for content in files for entry in entries_in(content)):
        cents = int(entry["amount"]) * (1 if int(entry["transaction_code"]) % 10 < 5 else -1)
        net[entry["orig_dfi_id"]] += cents
        net[entry["recv_dfi_id"]] -= cents
    assert net == Counter({each["routing"][:8]: each["net_cents"] for each in window["positions"]})


async def open_banks(client: httpx.AsyncClient, banks: Any = BANKS) -> None:
    for bank in banks:
        (
            await client.post(
                "/institutions", json={"routing": bank, "name": bank, "own_books": True, "debit_cap_cents": None}
            )
        ).raise_for_status()


async def settle(client: httpx.AsyncClient) -> Any:
    number = (await client.post("/windows", json={"through_ns": 4 * 10**18})).json()["window"]
    return await closed(client, number)


async def closed(client: httpx.AsyncClient, number: int) -> Any:
    async with asyncio.timeout(120):
        while not (window := (await client.get(f"/windows/{number}")).json())["closed_ns"]:
            await pause_up_to(0.05)
    return window


async def fetch(client: httpx.AsyncClient, window: Any, key: Any = None) -> list[bytes]:
    path = f"/windows/{window['window']}/deliveries"
    listed = (await client.get(path, headers=key)).json()
    return [(await client.get(f"{path}/{each['routing']}/{each['part']}", headers=key)).content for each in listed]


@pytest.mark.parametrize("shards", [1, 4])
def test_files_add_up_to_positions_and_suffice_for_a_return(tmp_path: Path, shards: int) -> None:
    async def main() -> None:
        async with secured(payments_with(shards=shards), tmp_path) as site:
            site.http.headers.update(site.admin)
            keys = {bank: await site.key(f"b{bank}", "operator", only={"bank": bank}) for bank in BANKS}
            net = Network(site, keys)
            await open_banks(site.http)
            for bank in BANKS:
                await net.ok(bank, "POST", "/files", content=mixed_file(bank))
            window = await settle(site.http)
            files = {bank: content for bank in BANKS for content in await fetch(site.http, window, keys[bank])}
            assert all({each["recv_dfi_id"] for each in entries_in(files[bank])} == {bank[:8]} for bank in BANKS)
            assert sum(read(each).entries for each in files.values()) == 120
            check_positions([*files.values()], window)
            assert (await net.send(CAPSTAN, "GET", f"/windows/0/deliveries/{MEADOW}/0")).status_code == 403
            lifted = await net.send(
                HARBOR, "PUT", f"/institutions/{HARBOR}/debit-cap", json={"debit_cap_cents": None}
            )
            assert lifted.status_code == 403

            entry = next(each for each in entries_in(files[MEADOW]) if each["orig_dfi_id"] == HARBOR[:8])
            batch = batch_of("PPD", odfi=MEADOW, company=entry["company_id"])
            batch.add(
                transaction_code=int(entry["transaction_code"]) - 1, routing_number=HARBOR, individual_name="A",
                account=entry["dfi_acnt_num"], amount_cents=int(entry["amount"]),
                addenda=[returned("R03", trace=int(entry["trace_num"]), rdfi=int(entry["recv_dfi_id"]))],
            )  # fmt: skip
            await net.ok(MEADOW, "POST", "/files", content=file_of(batch, origin=MEADOW, modifier="R"))
            second = await settle(site.http)
            [back] = await fetch(site.http, second, keys[HARBOR])
            assert f"799R03{entry['trace_num']}".encode() in back
            check_positions([back], second)
            assert await fetch(site.http, window, keys[MEADOW]) == [files[MEADOW]]
            events = (await site.node.partitions[0].read_events(0)).events
            assert [each.event.subject for each in events if each.event.kind == "ach.delivery"][:3] == [*BANKS]

    asyncio.run(main())


def test_a_bank_may_send_a_file_in_parts_unless_any_has_a_batch_of_another(tmp_path: Path) -> None:
    own = mixed_file(HARBOR, entries=3_000).decode()
    foreign = own.replace(f"{HARBOR[:8]}0000002\n", f"{MEADOW[:8]}0000002\n").replace("\n", " " * 90 + "\n")

    async def main() -> None:
        async with secured(payments_with(), tmp_path) as site:
            site.http.headers.update(site.admin)
            net = Network(site, {HARBOR: await site.key("harbor", "operator", only={"bank": HARBOR})})
            await open_banks(site.http)
            assert (await net.send(HARBOR, "POST", "/files", content=foreign.encode("utf-16"))).status_code == 403
            assert (await net.send(HARBOR, "POST", "/files", content=own.encode("utf-16"))).json()["entries"] == 6_000

    asyncio.run(main())


def test_totals_beyond_twelve_digits_make_another_part() -> None:
    async def main() -> None:
        async with client_of(payments_with()) as (client, _):
            await open_banks(client)
            for bank in (HARBOR, CAPSTAN):
                batch = batch_of("PPD", odfi=bank)
                for _ in range(60):
                    batch.add(
                        transaction_code=22,
                        routing_number=MEADOW,
                        account="1",
                        amount_cents=10**10 - 1,
                        individual_name="A",
                    )
                await client.post("/files", content=file_of(batch, origin=bank))
            files = await fetch(client, window := await settle(client))
            assert len({each[:94] for each in files}) == 2
            check_positions(files, window)

    asyncio.run(main())


def test_a_node_that_is_killed_in_mid_window_delivers_every_entry_once(tmp_path: Path) -> None:
    words = ("up", "payments", "--engine", f"sqlite:{tmp_path}", "--partitions", "2")

    async def main() -> None:
        with running(*words) as node:
            async with httpx.AsyncClient(base_url=node.url) as client:
                await open_banks(client)
                for bank in BANKS:
                    for modifier in "ABCDEFGHIJKLMNOPQRSTUVWXYZ":
                        await client.post("/files?repeats=warn", content=mixed_file(bank, modifier=modifier))
                number = (await client.post("/windows", json={"through_ns": 4 * 10**18})).json()["window"]
                async with asyncio.timeout(60):
                    wait = Wait()
                    while not (await client.get(f"/windows/{number}")).json()["posted"]:
                        await wait.pause()
                node.process.kill()
                killed_ns = time.time_ns()
        with running(*words) as node:
            async with httpx.AsyncClient(base_url=node.url) as client:
                files = await fetch(client, window := await closed(client, number))
        assert window["closed_ns"] > killed_ns
        assert sum(read(each).entries for each in files) == 3 * 26 * 40
        check_positions(files, window)

    asyncio.run(main())


def test_entries_and_addenda_of_every_sample_arrive_unchanged() -> None:
    sent = [samples.payroll(), samples.utility(), samples.corporate(), samples.web(), samples.international()]
    sent.append(write(samples.bulk(25_000)))

    def records(files: list[bytes]) -> Counter[bytes]:
        return Counter(line for content in files for line in content.splitlines() if line[:1] in b"67")

    async def main() -> None:
        async with client_of(payments_with(shards=2)) as (client, _):
            await open_banks(client, {line[3:12].decode() for line in records(sent) if line[:1] == b"6"})
            for content in sent:
                (await client.post("/files", content=content)).raise_for_status()
            files = await fetch(client, window := await settle(client))
        assert records(files) == records(sent)
        check_positions(files, window)

    asyncio.run(main())
