"""Files that are larger than one command, sent over HTTP."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial

import pytest

from ropewalk.systems.payments.ach import samples, write
from ropewalk.systems.payments.processing.limits import PART_BYTES_MAX, UPLOADS_MAX
from ropewalk.systems.payments.routes import ach_files
from ropewalk.systems.payments.service import payments, payments_with
from tests.runtime.elsewhere import led_elsewhere
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.payments.routes.town import open_everything


def test_a_file_of_many_parts_is_taken_whole_and_a_key_is_good_for_one_file() -> None:
    content = write(samples.bulk(25_000, accounts=10))
    assert len(content) > 2 * PART_BYTES_MAX

    async def pieces() -> AsyncIterator[bytes]:
        for start in range(0, len(content), 50_000):
            yield content[start : start + 50_000]

    async def story(client: httpx.AsyncClient) -> None:
        await open_everything(client)
        headers = {"Idempotency-Key": "bulk", "Ropewalk-Deadline": "60"}
        accepted = await client.post("/files", content=pieces(), headers=headers)
        assert accepted.json()["entries"] == 25_000
        again = await client.post("/files", content=content, headers=headers)
        assert again.json() == accepted.json()
        other = await client.post("/files", content=content.replace(b"BULK PAYER", b"BULK PAYOR"), headers=headers)
        assert problem(other)["status"] == 422

    async def main() -> None:
        async with client_of(led_elsewhere(payments)) as (client, _):
            await story(client)

    asyncio.run(main())


def test_more_files_at_once_than_processing_keeps_are_told_to_come_back() -> None:
    async def story(client: httpx.AsyncClient) -> None:
        waiting = asyncio.Event()
        begun = 0

        async def slow() -> AsyncIterator[bytes]:
            nonlocal begun
            begun += 1
            yield b"1"
            await waiting.wait()

        async with asyncio.TaskGroup() as tasks:
            sent = [tasks.create_task(client.post("/files", content=slow())) for _ in range(UPLOADS_MAX)]
            await until(lambda: begun >= UPLOADS_MAX, every_s=0)
            while (refused := await client.post("/files", content=b"1")).status_code != 503:
                assert problem(refused)["status"] == 422
            assert problem(refused)["type"].endswith(":not_accepted")
            waiting.set()
        assert {task.result().status_code for task in sent} == {422}
        assert (await client.post("/files", content=b"1")).status_code == 422

    async def main() -> None:
        async with client_of(led_elsewhere(payments)) as (client, _):
            await story(client)

    asyncio.run(main())


def test_a_payroll_that_is_exported_again_is_held_unless_its_sender_allows_it() -> None:
    async def story(client: httpx.AsyncClient) -> None:
        await open_everything(client)
        first = (await client.post("/files", content=samples.payroll())).json()
        assert "warnings" not in first
        held = problem(await client.post("/files", content=samples.payroll(created="0906")))
        assert (held["status"], held["type"]) == (409, "urn:ropewalk:problem:file_held")
        assert "held as number 0 until somebody releases it" in held["detail"]
        assert held["held"] == 0
        released = (await client.post("/files?repeats=warn", content=samples.payroll(created="0906"))).json()
        assert [warning["code"] for warning in released["warnings"]] == ["repeated_batch"]
        assert problem(await client.post("/files?repeats=no", content=b"1"))["status"] == 400

    async def main() -> None:
        async with client_of(led_elsewhere(payments)) as (client, _):
            await story(client)

    asyncio.run(main())


@pytest.mark.parametrize("part_bytes", [PART_BYTES_MAX, 500])
def test_a_service_can_hold_what_comes_twice_until_a_person_releases_it(
    monkeypatch: pytest.MonkeyPatch, part_bytes: int
) -> None:
    monkeypatch.setattr(ach_files, "PART_BYTES_MAX", part_bytes)

    async def main() -> None:
        async with client_of(led_elsewhere(payments_with(holds_repeats=True))) as (client, _):
            await open_everything(client)
            await client.post("/files", content=samples.payroll())
            again, key = samples.payroll(created="0906"), {"Idempotency-Key": "payday"}
            for _ in range(2):
                held = problem(await client.post("/files?repeats=warn", content=again, headers=key))
                assert (held["type"], held["held"]) == ("urn:ropewalk:problem:file_held", 0)
            [waiting] = (await client.get("/held-files")).json()["items"]
            assert (waiting["number"], waiting["state"], waiting["file"]) == (0, "waiting", None)
            decision = {"release": True, "who": "ADA", "why": "a second payday"}
            released = (await client.post("/held-files/0/decision", json=decision)).json()
            assert (released["file"], released["repeated"]) == (1, False)
            known = (await client.post("/files", content=again, headers=key)).json()
            assert (known["file"], known["repeated"]) == (1, True)
            assert problem(await client.post("/held-files/9/decision", json=decision))["status"] == 404

    asyncio.run(main())


def test_a_file_that_was_accepted_without_holding_is_retried_under_its_key() -> None:
    async def main() -> None:
        async with client_of(payments) as (client, _):
            await open_everything(client)
            send = partial(client.post, headers={"Idempotency-Key": "payday"})
            first = await send("/files?repeats=warn", content=samples.payroll())
            assert (await send("/files", content=samples.payroll())).json() == first.json()
            other = await send("/files", content=samples.payroll(created="0906"))
            assert problem(other)["type"].endswith(":key_reused")

    asyncio.run(main())
