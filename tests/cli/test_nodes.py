"""`--nodes 3` runs a service on three nodes. Any of them may die, and operators see and move who leads."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from ropewalk import open_node
from ropewalk.cli.launch.nodes import local_node_words, words_of
from ropewalk.cli.launch.serve import serve
from ropewalk.cli.launch.supervisor import Running, keep_running
from ropewalk.cli.launch.up import up
from ropewalk.cli.main import main
from ropewalk.storage.local.memory import MemoryEngine
from tests.cli.running import ROOT
from tests.runtime.backups.test_backup import back_up
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.support.ports import consecutive_ports
from tests.support.waiting import Wait

SERVICE = "tests.runtime.service.test_handles:COUNTERS"


@contextmanager
def three_nodes(folder: Path, service: str = SERVICE) -> Iterator[dict[str, Any]]:
    words = ["serve", service, "--nodes", "3", "--folder", str(folder), "--port", "0", "--json"]
    command = [sys.executable, "-m", "ropewalk", *words]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            line = process.stdout.readline()
            assert line, f"{command} stopped with {process.wait()}"
            yield json.loads(line)
        finally:
            process.send_signal(signal.SIGTERM)
            assert process.wait(timeout=90) == 0


def ropewalk(*words: str, url: str) -> dict[str, Any]:
    command = [sys.executable, "-m", "ropewalk", *words, "--url", url, "--json"]
    found: dict[str, Any] = json.loads(subprocess.run(command, cwd=ROOT, check=True, capture_output=True).stdout)
    return found


def add(url: str) -> int:
    """Add one. With a key a node may ask the next leader again when the answer of the last one was lost."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": f'"{uuid.uuid4()}"'}
    request = urllib.request.Request(f"{url}/commands/Add", b'{"counter": "visits", "amount": 1}', headers)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return int(json.load(answer)["reply"])


def leaders(found: dict[str, Any]) -> dict[str, str]:
    return {
        each["log"]: member["name"] for member in found["members"] for each in member["partitions"] if each["leads"]
    }


def terms(found: dict[str, Any], *, of: str) -> dict[str, int]:
    """The terms in which a node leads, by log."""
    partitions = [each for member in found["members"] if member["name"] == of for each in member["partitions"]]
    return {each["log"]: each["term"] for each in partitions if each["leads"]}


async def back_up_one(file: Path) -> None:
    """Write a backup of one visit."""
    async with open_node(COUNTERS, MemoryEngine(), check=False) as node:
        await node.call(Add("visits", 1))
        file.write_bytes(await back_up(node))


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, list[int]]:
    """The folder of nodes that began with a backup, and their processes. Their command was killed."""
    folder, backup = tmp_path_factory.mktemp("nodes") / "cluster", tmp_path_factory.mktemp("taken") / "backup"
    asyncio.run(back_up_one(backup))
    words = ["restore", str(backup), "--nodes", "3", "--folder", str(folder)]
    ran = subprocess.run([sys.executable, "-m", "ropewalk", *words], cwd=ROOT, capture_output=True, text=True)
    assert f"Start it with --nodes 3 --folder {folder}." in ran.stdout, ran.stderr
    words = ["serve", SERVICE, "--nodes", "3", "--folder", str(folder), "--port", "0", "--json"]
    with subprocess.Popen([sys.executable, "-m", "ropewalk", *words], cwd=ROOT, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        nodes = json.loads(process.stdout.readline())["nodes"]
        process.kill()
    return folder, [node["pid"] for node in nodes]


def wait_ended(pids: list[int]) -> None:
    for pid in pids:
        wait = Wait()
        while is_running(pid):
            wait.pause_sync()


def test_nothing_goes_on_when_the_command_is_killed(killed: tuple[Path, list[int]]) -> None:
    wait_ended(killed[1])


def test_nodes_go_on_with_what_they_had_and_when_one_dies_the_others_do(killed: tuple[Path, list[int]]) -> None:
    folder, pids = killed
    wait_ended(pids)
    with three_nodes(folder) as started:
        urls = [node["url"] for node in started["nodes"]]
        assert [add(url) for url in urls] == [2, 3, 4]
        # A load balancer sends requests to all of them, and not only to leaders.
        assert [urllib.request.urlopen(f"{url}/health").status for url in urls] == [200] * 3
        seen = leaders(ropewalk("status", url=urls[2]))
        assert sorted(seen) == ["counters/0", "counters/1", "counters/2"]
        moved = leaders(ropewalk("move", "counters/0", "node-1", url=urls[2]))
        assert moved["counters/0"] == "node-1"
        drained = leaders(ropewalk("drain", "node-2", url=urls[0]))
        assert "node-2" not in drained.values()
        replicas = ropewalk("verify", url=urls[1])
        assert replicas["equal"]
        assert [len(each["digests"]) for each in replicas["partitions"]] == [3, 3, 3]
        before = terms(ropewalk("status", url=urls[1]), of="node-0")
        os.kill(started["nodes"][0]["pid"], signal.SIGKILL)
        assert [add(url) for url in urls[1:]] == [5, 6]
        # The node is started again and may get a lead back, but in a new term.
        after = terms(ropewalk("status", url=urls[1]), of="node-0")
        assert all(term > before.get(log, 0) for log, term in after.items())


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_a_node_that_can_not_start_ends_all_and_says_why(tmp_path: Path) -> None:
    port = consecutive_ports(3)[0]
    with socket.create_server(("127.0.0.1", port)):
        words = ["serve", SERVICE, "--nodes", "3", "--folder", str(tmp_path / "cluster"), "--port", str(port)]
        ran = subprocess.run([sys.executable, "-m", "ropewalk", *words], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 1
    assert f"node-0 did not start: Can't listen on 127.0.0.1, port {port}" in ran.stderr


def test_each_node_is_started_with_the_options_of_the_command() -> None:
    given = ["--follow", "tracks=http://a", "--follow", "places=http://b", "--partitions", "2"]
    with (
        main.make_context("ropewalk", ["up", "logistics"]) as top,
        up.make_context("up", ["logistics"], parent=top) as above,
        up.commands["logistics"].make_context("logistics", ["--nodes", "3", *given], parent=above) as context,
    ):
        assert sorted(words_of(context)(1)) == sorted(["up", "logistics", *given])


@pytest.mark.parametrize(
    ("given", "variable", "expected"),
    [([], "", "200"), (["--workers", "2"], "", "100"), ([], "30", "30"), (["--cache-mb", "900"], "30", "900")],
)
def test_local_nodes_divide_only_the_default_cache_budget(
    given: list[str], variable: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ropewalk.storage.ports.cache_budget.memory_bytes_max", lambda: 4 * 10**9)
    monkeypatch.setenv("ROPEWALK_CACHE_MB", variable)
    with serve.make_context("serve", [SERVICE, *given]) as context:
        words = local_node_words(context, 5)(0)
    assert words[words.index("--cache-mb") + 1 :] == [expected]


def test_a_command_that_is_stopped_before_a_node_starts_does_not_wait_for_it(tmp_path: Path) -> None:
    async def main() -> None:
        ready, stopped = asyncio.Event(), asyncio.Event()
        stopped.set()
        await keep_running(Running("node-1", ""), ["false"], tmp_path / "log", ready, stopped, as_json=False)
        assert ready.is_set()

    asyncio.run(main())


def test_a_folder_for_nodes_needs_nodes() -> None:
    words = ["serve", SERVICE, "--folder", "data"]
    ran = subprocess.run([sys.executable, "-m", "ropewalk", *words], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 2
    assert "--folder needs --nodes" in ran.stderr


def test_a_signal_to_a_process_that_has_ended_reaches_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    reached: list[int] = []
    monkeypatch.setattr("ropewalk.cli.launch.supervisor.os.kill", lambda pid, _: reached.append(pid))
    Running("north", "http://north", pid=7).send(signal.SIGKILL)
    Running("north", "http://north").send(signal.SIGKILL)
    assert reached == [7]
