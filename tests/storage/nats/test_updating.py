"""Nodes are updated one after the other: one of the first release that ran on a cluster, beside one of today's.

`first-release.tar.xz` has what a node of commit d0ed7cd2 loads when it serves a keyed service. It knows only
logs on one stream, so the log moves to two when that node has stopped.
"""

import asyncio
import os
import tarfile
from pathlib import Path

from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import names_of, second_of
from tests import patient_httpx as httpx
from tests.cli.running import ROOT, running
from tests.storage.nats.test_nodes import records_in

SERVICE = """
from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Service
from ropewalk.runtime import cluster

# On a busy machine the other node may need longer to say that it is there.
if hasattr(cluster, "membership"):
    cluster.membership.GATHER_S = 1.0
else:
    cluster._GATHER_S = 1.0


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


def test_a_node_of_an_older_release_leads_until_it_is_updated(three_servers: LocalServers, tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).with_name("first-release.tar.xz")) as release:
        # Python has filters from 3.11.4 on.
        release.extraction_filter = getattr(tarfile, "data_filter", None)
        release.extractall(tmp_path / "first")
    (tmp_path / "visiting.py").write_text(SERVICE)

    def words(name: str) -> list[str]:
        engine = f"nats://{','.join(three_servers.addresses)}?folder={tmp_path / name}&name={name}"
        return ["serve", "visiting:visited", "--engine", engine]

    def program(folder: Path) -> dict[str, str]:
        return {"PYTHONPATH": os.pathsep.join([str(folder), str(tmp_path)])}

    with running(*words("old"), environment=program(tmp_path / "first"), folder=tmp_path) as old:
        assert add(old.url, "first") == 1
        with running(*words("new"), environment=program(ROOT), folder=tmp_path) as new:
            assert [add(each.url, each.url) for each in (new, old)] == [2, 3]
            order = {"partition": "visited/0", "node": "new"}
            moved = httpx.post(f"{old.url}/cluster/move", json=order, timeout=60)
            assert "new has a newer program. old can't read its records. Update it." in moved.json()["detail"]
            status = CliRunner().invoke(main, ["status", "--url", new.url], env={"COLUMNS": "200"})
            assert [line.split()[0] for line in status.output.splitlines() if "older program" in line] == ["old"]
            old.process.terminate()
            assert old.process.wait() == 0
            assert [add(new.url, key) for key in ("first", "last")] == [1, 4]
    assert asyncio.run(records_in(three_servers, second_of(names_of("visited", 0)).stream)) > 1, "the log has moved"
