"""A node of today refuses to run beside one of the first release that ran on a cluster, but takes over its data.

`first-release.tar.xz` has what a node of commit d0ed7cd2 loads when it serves a keyed service. It knows only
logs on one stream, so the log moves to two when that node has stopped.
"""

import asyncio
import os
import subprocess
import sys
import tarfile
from pathlib import Path

from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import names_of, second_of
from tests.cli.running import ROOT, running
from tests.storage.nats.test_nodes import records_in
from tests.support import patient_httpx as httpx

SERVICE = """
from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Service
from ropewalk.runtime import cluster

# On a busy machine the other node may need longer to say that it is there.
if hasattr(cluster, "release_gate"):
    cluster.release_gate.GATHER_S = 2.0
    cluster.release_gate._WAITS_S = (4.0,)


class Add(msgspec.Struct, frozen=True, tag=True):
    counter: str
    amount: int


def apply(counters: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    total = counters.get(entry.command.counter, 0) + entry.command.amount
    return Applied(total, {entry.command.counter: total})


visited = Service.keyed("visited", commands=Add, value=int, apply=apply)
"""


def add(url: str, key: str) -> int:
    """Add one, with the same key until it is acknowledged."""
    headers, body = {"Idempotency-Key": f'"{key}"'}, {"counter": "all", "amount": 1}
    while True:
        answer = httpx.post(f"{url}/commands/Add", json=body, headers=headers, timeout=60)
        if answer.status_code == 200:
            return int(answer.json()["reply"])


def test_the_first_release_is_replaced_but_not_joined(three_servers: LocalServers, tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).with_name("first-release.tar.xz")) as release:
        release.extractall(tmp_path / "first")
    (tmp_path / "visiting.py").write_text(SERVICE)

    def words(name: str) -> list[str]:
        engine = f"nats://{','.join(three_servers.addresses)}?folder={tmp_path / name}&name={name}"
        return ["serve", "visiting:visited", "--engine", engine + "&monitor=off" * (name == "new")]

    def program(folder: Path) -> dict[str, str]:
        return {"PYTHONPATH": os.pathsep.join([str(folder), str(tmp_path)])}

    with running(*words("old"), environment=program(tmp_path / "first"), folder=tmp_path) as old:
        assert add(old.url, "first") == 1
        command = [sys.executable, "-m", "ropewalk", *words("new"), "--port", "0"]
        refused = subprocess.run(
            command,
            env=os.environ | program(ROOT),
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert (refused.returncode, "old runs 0.9 or earlier" in refused.stderr) == (1, True), refused.stderr
        assert add(old.url, "second") == 2
        old.process.terminate()
        assert old.process.wait() == 0
    with running(*words("new"), environment=program(ROOT), folder=tmp_path) as new:
        assert [add(new.url, key) for key in ("first", "last")] == [1, 3]
    assert asyncio.run(records_in(three_servers, second_of(names_of("visited", 0)).stream)) > 1, "the log has moved"
