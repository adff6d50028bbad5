"""`ropewalk check` names each unsafe setting of each node, only to an admin, and never passes what it can't see."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from ropewalk import open_node
from ropewalk.http import application, serving
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.systems.commerce.service import commerce
from tests.access.secured import access_folder, secured
from tests.cli.running import ropewalk, running
from tests.runtime.served import client_of, counters
from tests.support import patient_httpx as httpx

APP = """
from ropewalk import App, Flow

app = App("shop")

@app.workflow
async def ship(flow: Flow) -> None: ...
"""


def ids(done):
    return [json.loads(line)["id"] for line in done.stdout.splitlines()]


def test_an_open_app_in_memory_fails_until_each_finding_is_ignored(tmp_path):
    (tmp_path / "shop.py").write_text(APP)
    expected = [
        "memory_engine",
        "no_access",
        "no_archive",
        "no_liveness_timeout",
    ]
    with running("serve", "shop:app", folder=tmp_path) as server:
        done = ropewalk("check", "--url", server.url, "--json")
        assert (done.returncode, ids(done)) == (1, expected), done.stderr
        ignoring = [f"--ignore={each}" for each in expected if each != "memory_engine"]
        done = ropewalk("check", "--url", server.url, *ignoring)
        problem, danger, remedy, _, summary = done.stdout.splitlines()
        assert problem == "memory_engine: The data is only in memory."
        assert (danger.split()[0], remedy.split()[0]) == ("Danger:", "Remedy:")
        assert (done.returncode, summary) == (1, "Findings: 1. Ignored: 3. Nodes checked: 1.")
        assert ropewalk("check", "--url", server.url, *ignoring, "--ignore=memory_engine").returncode == 0
        assert ropewalk("check", "--url", f"{server.url}/wrong").returncode == 69


def test_the_remedies_remove_the_findings_on_several_workers(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(APP)
    access = access_folder(tmp_path / "access")
    options = "--engine sqlite:data --access access/node --archive archive --liveness-timeout 600"
    with running("serve", "shop:app", *options.split(), "--partitions=2", "--workers=2", folder=tmp_path) as server:
        monkeypatch.setenv("ROPEWALK_CA", str(access / "ca.pem"))
        monkeypatch.setenv("ROPEWALK_API_KEY", (access / "admin.key").read_text().strip())
        done = ropewalk("check", "--url", server.url, "--json")
        assert ids(done) == ["local_archive"], done.stderr
        server.stop()


@pytest.mark.anyio
async def test_only_an_admin_learns_of_lax_access_settings(tmp_path):
    access_folder(tmp_path, anonymous='["guest", "viewer"]')
    async with secured(counters(), tmp_path) as server:
        for headers, status in ({}, 401), (await server.key("ada", "operator", "auditor", "backup"), 403):
            assert (await server.http.get("/cluster/risks", headers=headers)).status_code == status
        risks = (await server.http.get("/cluster/risks", headers=server.admin)).json()["risks"]
    problems = {each["id"]: each["problem"] for each in risks}
    assert problems["anonymous_roles"].endswith("these roles: viewer.")
    assert "no_access" not in problems


@pytest.mark.anyio
async def test_each_node_is_checked_and_one_that_cannot_answer_is_named():
    shared = SharedMemory()
    async with AsyncExitStack() as stack, httpx.AsyncClient() as http:
        first, _, old = [
            await stack.enter_async_context(open_node(counters(), shared.engine(), copy=number == 1))
            for number in range(3)
        ]
        del old.cluster._rpc.note_handlers["risks"]
        url = await stack.enter_async_context(serving(first, port=0))
        risks = (await http.get(f"{url}/cluster/risks")).json()["risks"]
    nodes = {each["id"]: each["nodes"] for each in risks}
    assert nodes["no_access"] == ["member-1", "member-2"]
    assert (nodes["copy"], nodes["unchecked"]) == (["member-2"], ["member-3"])


@pytest.mark.anyio
async def test_a_server_without_the_route_does_not_pass(monkeypatch):
    earlier = [each for each in application.CLUSTER_OPERATIONS if each.path != "/cluster/risks"]
    monkeypatch.setattr(application, "CLUSTER_OPERATIONS", earlier)
    async with client_of(counters()) as (client, _):
        done = await asyncio.to_thread(ropewalk, "check", "--url", str(client.base_url))
    assert (done.returncode, done.stdout.startswith("unchecked: Nothing was checked")) == (1, True), done.stderr


@pytest.mark.anyio
async def test_a_shop_reports_simulated_payments(monkeypatch):
    async with client_of(commerce) as (client, _):
        for secret in "", "s3cret":
            monkeypatch.setenv("SIMULATION_SECRET", secret)
            response = await client.get("/cluster/risks")
            assert ("simulated_payments" in response.text, "s3cret" in response.text) == (bool(secret), False)
