"""`ropewalk split --url` and its routes: what it starts, what it refuses, and how it follows a split."""

import asyncio
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, contextmanager
from dataclasses import make_dataclass
from datetime import date
from enum import Enum
from threading import Timer
from uuid import UUID

import pytest

from ropewalk import App, open_engine, open_node
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.node.split_control.tenant_keys import readings_of
from ropewalk.cli.data.online_split import _alternatives
from ropewalk.host.ports import claim_ports
from ropewalk.http import serving
from ropewalk.runtime.cluster import headroom
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured
from tests.cli import tenants
from tests.cli.running import ROOT, asked, ropewalk, running
from tests.runtime.service.test_handles import COUNTERS
from tests.support import patient_httpx as httpx

SPLIT = "/cluster/split"
Tier = Enum("Tier", {"GOLD": "gold"})


def write(url, tenant, *titles):
    return httpx.post(f"{url}/commands/write", json={"tenant": tenant, "titles": titles}).raise_for_status().json()


def count(url):
    return httpx.post(f"{url}/queries/count", json={}).json()["answer"]


def serve(folder):
    return "serve", "tests.cli.tenants:app", "--engine", f"sqlite:{folder}"


@contextmanager
def started(*words):
    """Run a command whose output is read while it runs. If it hangs, it is killed."""
    command = [sys.executable, "-m", "ropewalk", *words]
    with subprocess.Popen(
        command,
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        (watchdog := Timer(180, process.kill)).start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def expect(process, words):
    lines = []
    assert any(lines.append(line) or words in line for line in process.stdout), lines


def test_a_running_app_grows_once_however_often_it_is_asked(tmp_path):
    with running(*serve(tmp_path)) as node:
        for tenant in "abcdefgh":
            write(node.url, tenant, "x", "y")
        assert asked(node, "split", "--partitions", "5", "--dry-run")[0]["state"] == "possible"
        for verb in "now", "already":
            done = ropewalk("split", "--url", node.url, "--partitions", "3")
            assert (done.returncode, done.stdout) == (0, f"tenants {verb} has 3 partitions.\n"), done.stderr
        for number in "1", "2", "2000":
            refused = ropewalk("split", "--url", node.url, "--partitions", number)
            assert (refused.returncode, "can only grow" in refused.stderr) == (1, True)
        assert (count(node.url), len(httpx.get(f"{node.url}/health").json()["partitions"])) == (16, 3)
        audit = httpx.get(f"{node.url}/console/actions", headers={"accept": "application/json"}).json()
        assert [each["result"] for each in audit["actions"]] == ["Started a split of tenants into 3 partitions."]


def test_a_tenant_gets_its_own_partition_unless_its_key_is_ambiguous(tmp_path):
    with running(*serve(tmp_path)) as node:
        for tenant in "7", "8":
            write(node.url, tenant, "x")
        httpx.post(f"{node.url}/commands/offer", json={"id": 8}).raise_for_status()
        for verb in "now", "already":
            done = ropewalk("split", "--url", node.url, "--key", "7")
            assert done.stdout == f"7 {verb} has its own partition, tenants/1.\n", done.stderr
        assert "tenants/1" in write(node.url, "7", "y")["token"]
        for words, cause in [
            (["8"], "another key in Note.tenant (str) than in Plan.id (int)"),
            (["acme", "--table", "Plan"], "not valid for the first key field"),
            (["8", "--table", "Plans"], "Use one of: Note, Plan"),
        ]:
            assert cause in ropewalk("split", "--url", node.url, "--key", *words).stderr
        [done] = asked(node, "split", "--key", "9", "--table", "Plan")
        assert (done["partition"], "'9' has no rows in Plan.id" in done["warnings"][0]) == (2, True)


def test_a_waiting_split_says_why_and_outlives_its_command_and_its_node(tmp_path, monkeypatch):
    with running(*serve(tmp_path)) as node:
        write(node.url, "acme", *map(str, range(3_000)))
        write(node.url, "zeta", "same", "same")
    monkeypatch.setenv("UNIQUE_TITLES", "1")
    [port] = claim_ports(1)
    url, server = f"http://127.0.0.1:{port}", (*serve(tmp_path), "--json", "--port", str(port))
    split = "split", "--url", url, "--partitions", "2"
    with started(*server) as node:
        expect(node, url)
        with started(*split) as command:
            expect(command, "tenants/0 must finish a migration first")
            command.send_signal(signal.SIGINT)
            expect(command, "goes on")
            assert command.wait() == 130
        with started(*split) as command:
            expect(command, "Following the split")
            assert ropewalk("split", "--url", url, "--cancel").stdout == "tenants keeps its 1 partition.\n"
            expect(command, "The split was cancelled.")
            assert command.wait() == 1
        assert httpx.post(url + SPLIT, json={"partitions": 2}).json()["state"] == "started"
        for other in ("--partitions", "3"), ("--key", "acme"):
            assert "already being split into 2 partitions" in ropewalk("split", "--url", url, *other).stderr
        with started(*split) as command:
            expect(command, "Following the split")
            node.kill()
            node.wait()
            expect(command, "Waiting: The")
            with started(*server) as node:
                expect(node, url)
                write(url, "zeta", "one", "other")
                expect(command, "tenants now has 2 partitions.")
                assert (command.wait(), count(url)) == (0, 3_002)


def test_a_split_needs_an_admin_and_room_for_rows_replies_and_descriptors(tmp_path, monkeypatch):
    async def scenario():
        engine = open_engine(f"sqlite:{tmp_path}/data")
        async with secured(tenants.app.service(), tmp_path / "access", engine) as served:

            async def post(path, headers=served.admin, **body):
                return (await served.http.post(path, json=body, headers=headers)).json()

            async def needed():
                return (await post(SPLIT, partitions=4, dry_run=True))["disk_bytes"]

            operator, empty = await served.key("olga", "operator"), await needed()
            assert (await post(SPLIT, operator, partitions=4))["status"] == 403
            assert (await post(f"{SPLIT}/cancel", operator))["status"] == 403
            await post("/commands/write", served.admin | {"idempotency-key": "k"}, tenant="a", titles=["x" * 40_000])
            # In the logs and in the stores: three quarters of the rows, and the reply for each child.
            assert await needed() - empty == pytest.approx(2 * (30_000 + 3 * 40_000), rel=0.05)
            with monkeypatch.context() as patch:
                usage = shutil.disk_usage(tmp_path)._replace(free=empty)
                patch.setattr(shutil, "disk_usage", lambda _: usage)
                assert "MB free, and the split needs" in (await post(SPLIT, partitions=4))["detail"]
            monkeypatch.setattr(headroom, "open_files_max", lambda: headroom.open_descriptors() + 100)
            assert "free file descriptors" in (await post(SPLIT, partitions=64))["detail"]
            status = (await served.http.get(SPLIT, headers=operator)).json()
            assert (status["partitions"], status["phase"]) == (1, "done")

    asyncio.run(scenario())


def test_a_service_that_is_no_app_is_refused():
    async def refusal():
        async with AsyncExitStack() as stack, httpx.AsyncClient() as http:
            node = await stack.enter_async_context(open_node(COUNTERS, SharedMemory().engine()))
            url = await stack.enter_async_context(serving(node, port=0))
            return (await http.post(url + SPLIT, json={"partitions": 4})).json()["detail"]

    assert "To split it offline" in asyncio.run(refusal())


@pytest.mark.parametrize(
    "words",
    [
        "",
        "--partitions 2 --key a",
        "--partitions 2 --table Note",
        "--cancel --partitions 2",
        "shop:app --partitions 2",
        "a:b --folder . --key a",
    ],
)
def test_options_that_contradict_each_other_are_refused(words):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        assert ropewalk("split", "--url", url, *words.split()).returncode == 2


@pytest.mark.parametrize("value", ["007", '"quoted"', "Müller & Co", -12, UUID(int=5), date(2027, 3, 1), Tier.GOLD])
def test_a_key_is_read_as_the_type_of_the_first_key_field(value):
    app = App("keys")
    app.table(make_dataclass("Row", [("id", type(value))]))
    assert [*readings_of(str(getattr(value, "value", value)), app.code.tables, None)] == [encode_key(value).hex()]


def test_the_command_turns_to_other_nodes_only_if_it_reaches_the_cluster_directly():
    members = ["https://a:1", "https://b:1", "http://c:1", "https://127.0.0.1:1", "https://127.0.0.1:2"]
    assert _alternatives("https://a:1/", members) == ["https://b:1"]
    assert _alternatives("https://localhost:1", members) == ["https://127.0.0.1:2"]
    assert _alternatives("https://localhost:9", members) == []
