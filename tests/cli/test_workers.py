"""`ropewalk serve --workers`: one port and one folder, whichever worker answers, and whichever is killed."""

import ctypes
import os
import select
import shutil
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.cli.running import Running, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

SERVICE = "tests.cli.four_partitions:SERVICE"
KEYS = [f"c{number}" for number in range(16)]


def _workers(service: Running) -> list[int]:
    pid = service.process.pid
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _pidfd_open(pid):
    """Make the system call directly, since conda-forge's Python lacks `os.pidfd_open`."""
    if (descriptor := ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0)) < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor


def _wait_ended(pids: list[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError), open(_pidfd_open(pid)) as process:
            select.select([process], [], [])


def _add_to_all(service: Running, round_: str) -> None:
    """Add 1 to each counter, each over a connection of its own, and so through any worker."""
    for key in KEYS:
        body, headers = {"counter": key, "amount": 1}, {"Idempotency-Key": f"{round_}-{key}"}
        wait = Wait()
        while (response := httpx.post(f"{service.url}/commands/Add", json=body, headers=headers)).is_server_error:
            wait.pause_sync()
        assert response.status_code == 200, response.text


def _values(service: Running) -> set[Any]:
    return {httpx.get(f"{service.url}/state/{key}").json()["value"] for key in KEYS}


def test_workers_serve_as_one_node_through_kills_and_changes_of_their_number(tmp_path: Path) -> None:
    engine = ("--engine", f"sqlite:{tmp_path / 'data'}")
    with running("serve", SERVICE, *engine, "--workers", "2") as service:
        _add_to_all(service, "first")
        health = httpx.get(f"{service.url}/health").json()
        assert [(each["partition"], each["leads"]) for each in health["partitions"]] == [(n, True) for n in range(4)]
        metrics = httpx.get(f"{service.url}/metrics").text.splitlines()
        answered = [line for line in metrics if line.startswith("ropewalk_requests_answered_total{")]
        assert sum(float(line.split()[-1]) for line in answered) == len(KEYS)
        assert [sum(f'worker="{number}"' in line for line in answered) for number in (0, 1)] == [2, 2]
        [member] = httpx.get(f"{service.url}/cluster").json()["members"]
        assert member["workers"] == 2

        other, port = f"sqlite:{tmp_path / 'other'}", service.url.rpartition(":")[2]
        assert "it is in use" in ropewalk("serve", SERVICE, "--engine", other, "--port", port, "--workers=2").stderr
        assert "is in use by process" in ropewalk("serve", SERVICE, *engine, "--port", "0", "--workers=2").stderr

        assert ropewalk("backup", str(tmp_path / "backup"), "--url", service.url).returncode == 0

        killed = _workers(service)[0]
        os.kill(killed, signal.SIGKILL)
        _wait_ended([killed])
        _add_to_all(service, "first")
        _add_to_all(service, "second")
        assert _values(service) == {2}

        workers = _workers(service)
        service.process.kill()
        _wait_ended(workers)
    with running("serve", SERVICE, *engine, "--workers", "3") as service:
        assert _values(service) == {2}
        assert service.stop() == 0

    shutil.rmtree(tmp_path / "data" / "counters" / "0001")
    refused = ropewalk("serve", SERVICE, *engine, "--port", "0", "--workers", "4")
    assert refused.returncode == 1
    assert refused.stderr.count("All data of counters/1 is missing") == 1


def test_workers_share_the_partitions_of_a_split_also_after_kills(tmp_path: Path) -> None:
    def visit_all(service: Running, count: int) -> None:
        for key in KEYS:
            url, headers = f"{service.url}/commands/visit", {"Idempotency-Key": f"{count}-{key}"}
            wait = Wait()
            while (response := httpx.post(url, json={"id": key}, headers=headers)).is_server_error:
                wait.pause_sync()
            assert response.json()["reply"] == count

    def leads(service: Running) -> list[int]:
        lines = httpx.get(f"{service.url}/metrics").text.splitlines()
        led = [line for line in lines if line.startswith("ropewalk_leads{") and line.endswith(" 1.0")]
        return [sum(f'worker="{number}"' in line for line in led) for number in range(3)]

    serve = "serve", "tests.app.state_machine.spanning_commands.test_count:app", "--engine", f"sqlite:{tmp_path}"
    with running(*serve, "--workers", "2") as service:
        visit_all(service, 1)
        assert ropewalk("split", "--url", service.url, "--partitions", "4").returncode == 0
        assert leads(service) == [2, 2, 0]
        os.kill(killed := _workers(service)[1], signal.SIGKILL)
        _wait_ended([killed])
        visit_all(service, 2)
        workers = _workers(service)
        service.process.kill()
        _wait_ended(workers)
    with running(*serve, "--workers", "3", "--partitions", "4") as service:
        assert (service.started["partitions"], leads(service)) == (4, [2, 1, 1])
        visit_all(service, 3)
        assert service.stop() == 0


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ([SERVICE], "memory: is not"),
        ([SERVICE, "--reload"], "--reload restarts one process"),
        (["tests.cli.four_partitions:PINNED", "--engine", "sqlite:unused"], "all its partitions in one process"),
        ([SERVICE, "--engine", "postgresql://127.0.0.1/unused?listen=:7000"], "a port of its own"),
    ],
)
def test_what_workers_cannot_run_is_refused_with_the_cause(words: list[str], cause: str) -> None:
    refused = ropewalk("serve", *words, "--port", "0", "--workers", "2")
    assert refused.returncode != 0
    assert cause in refused.stderr
