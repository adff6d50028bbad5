"""Sites in real processes keep their promises while they are killed and cut off."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from ropewalk.runtime.service.operations import TOKEN
from ropewalk.testing.cluster.sites import SiteProcesses
from ropewalk.testing.verdict import Violation
from tests.cli.answering import BEHIND_A_PROXY
from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx


@pytest.mark.parametrize(("service", "count"), [("sites", "5"), ("clinical", "3")])
def test_running_sites_hold_while_they_are_killed(service: str, count: str) -> None:
    words = ["prove", service, "--nodes", count, "--for", "4", "--json"]
    command, environment = [sys.executable, "-m", "ropewalk", *words], os.environ | BEHIND_A_PROXY
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    verdict = json.loads(done.stdout)
    assert verdict["breaches"] == []
    assert verdict["acknowledged"] > 0
    assert verdict["cut_off"] + verdict["crashes"] > 0


def test_sites_that_accept_no_write_have_proved_nothing() -> None:
    async def answer(request: httpx.Request) -> httpx.Response:
        await asyncio.sleep(0)
        if request.method == "GET":
            return httpx.Response(200, json={"versions": [], "seen": ""}, headers={TOKEN: "t"})
        return httpx.Response(404 if request.method == "PUT" else 503)

    async def kill(_: str) -> None:
        """Leave it running."""

    async def main() -> object:
        async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
            sites = SiteProcesses({"north": "http://north", "south": "http://south"}, http, kill, 0)
            return await sites.prove(seconds=0.0, stopped=asyncio.Event())

    verdict = asyncio.run(main())
    assert isinstance(verdict, Violation)
    assert "clients are answered" in verdict.claim


@pytest.mark.parametrize(
    ("service", "code", "told"),
    [
        ("examples.field_reports:reports", 0, "every promise held"),
        ("tests.testing.simulation.test_merge_laws:UNITED", 0, "every promise held"),
        ("tests.testing.simulation.test_merge_laws:FIRST_WINS", 1, "merge depends on the order"),
    ],
)
def test_a_service_of_a_user_with_sites_is_proved(service: str, code: int, told: str) -> None:
    command = [sys.executable, "-m", "ropewalk", "prove", service, "--seed", "0"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert (done.returncode, told in done.stdout) == (code, True), done.stdout + done.stderr
    assert "bug in Ropewalk" not in done.stdout
