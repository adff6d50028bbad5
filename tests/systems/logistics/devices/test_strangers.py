"""Requests that other servers were tested with get the verdict that they got there."""

import asyncio
import json
from http import HTTPStatus
from pathlib import Path

import pytest

from ropewalk.systems.logistics.service import logistics
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.systems.logistics.shared import LOGISTICS

REQUESTS = [json.loads(line) for line in (LOGISTICS / "devices/traccar-vectors.jsonl").read_text().splitlines()]
MESSAGES = sorted((LOGISTICS / "devices/owntracks").glob("*.json"))


def told(method: str, path: str, body: str, **headers: str) -> tuple[httpx.Response, int]:
    """The answer to a request, and how many fixes there are afterwards."""

    async def main() -> tuple[httpx.Response, int]:
        async with client_of(logistics) as (client, _):
            answer = await client.request(method, path, content=body, headers=headers)
            near = await client.get("/nearby?lat=0&lon=0&metres=30000000")
            return answer, len(near.json()["items"])

    return asyncio.run(main())


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda each: f"{each['protocol']} {each['path']}")
def test_a_request_of_traccars_tests_gets_its_verdict(request_: dict[str, str]) -> None:
    answer, fixes = told(request_["method"], request_["path"], request_["body"] or "")
    is_accepted = request_["expect"].startswith("accepted")
    assert (answer.status_code, fixes) == ((HTTPStatus.OK, 1) if is_accepted else (HTTPStatus.BAD_REQUEST, 0))


@pytest.mark.parametrize("file", MESSAGES, ids=lambda each: each.name)
def test_a_message_of_owntracks_tests_gets_its_verdict(file: Path) -> None:
    answer, fixes = told("POST", "/pub", file.read_text(), **{"X-Limit-U": "ada", "X-Limit-D": "phone"})
    is_accepted, has_fix = ".invalid" not in file.name, "location" in file.name
    assert (answer.status_code, fixes) == ((HTTPStatus.OK, has_fix) if is_accepted else (HTTPStatus.BAD_REQUEST, 0))
