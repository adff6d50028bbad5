"""ACH delivery: banks with their own books submit and settle a million entries over HTTP, and download them.

The cost of delivery is the processor time of recording the entries and of all downloads, including their client's.
"""

import asyncio
import time
from statistics import median
from typing import Any
from unittest.mock import patch

import httpx

from benchmarks.measures import Measure, Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.http import serving
from ropewalk.systems.payments.ach import samples, write
from ropewalk.systems.payments.processing import background_work, settlement
from ropewalk.systems.payments.processing.deliveries import deliver
from ropewalk.systems.payments.service import payments

_ENTRIES = 1_000_000


def run(setting: Setting) -> Result:
    """Measure entries a second from submission to the last download, and delivery's share of the processor time."""
    asyncio.run(_round(setting, "warm-up", 1_000))
    entries = setting.scale.count(_ENTRIES)
    rounds = [asyncio.run(_round(setting, f"round {each + 1}", entries)) for each in range(setting.scale.rounds)]
    rate, share = map(median, zip(*rounds, strict=True))
    name = "ACH: submit, settle and deliver 1,000,000 entries"
    return Result(
        [
            Measure(name, "entries/s", rate),
            Measure(f"{name}, delivery's share", "%", share, more_is_better=False, must=20),
        ]
    )


async def _round(setting: Setting, name: str, entries: int) -> tuple[float, float]:
    setting.tell(name)
    content, recording_s = write(samples.bulk(entries)), []

    def timed(*arguments: Any) -> None:
        before_s = time.thread_time()
        deliver(*arguments)
        recording_s.append(time.thread_time() - before_s)

    async with (
        open_node(payments, open_engine(f"sqlite:{setting.folder / name}")) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url, timeout=120, headers={"ropewalk-deadline": "60"}) as http,
    ):
        for bank in samples.INSTITUTIONS:
            body = {"routing": bank.routing_number, "name": bank.name, "own_books": True, "debit_cap_cents": None}
            await http.post("/institutions", json=body)
        began_s, used_s = time.perf_counter(), time.process_time()
        with patch.object(settlement, "deliver", timed), patch.object(background_work, "deliver", timed, create=True):
            (await http.post("/files", content=content)).raise_for_status()
            await http.post("/windows", json={})
            while not (await http.get("/windows/0")).json()["closed_ns"]:
                await node.partitions[0].read_events(0, wait_s=1)
        settled_s, size = time.process_time(), 0
        files = (await http.get("/windows/0/deliveries")).json()
        for file in files:
            async with http.stream("GET", f"/windows/0/deliveries/{file['routing']}/{file['part']}") as response:
                size += sum([len(chunk) async for chunk in response.aiter_raw()])
        if sum(file["entries"] for file in files) != entries or size < 95 * entries:
            raise AssertionError(f"not all entries were delivered: {files}")
        ended_s = time.process_time()
        return entries / (time.perf_counter() - began_s), 100 * (ended_s - settled_s + sum(recording_s)) / (
            ended_s - used_s
        )
