"""The free storage and file descriptors of each process, which an operation checks before it needs more.

Checked by: tests/cli/test_online_split.py
"""

import shutil
from collections.abc import Collection
from typing import Final

import msgspec

from ropewalk.errors import NotAccepted
from ropewalk.host.capacity import open_descriptors
from ropewalk.host.open_files import open_files_max
from ropewalk.runtime.cluster.handle import Cluster
from ropewalk.storage.ports.engine import Engine

_TOPIC: Final = "headroom"
_ROUNDS: Final = 20
"""How often all are asked. A busy process may miss a round."""


class Headroom(msgspec.Struct, frozen=True):
    """One process's unused resources. `log_bytes` is on the engine's servers. None means unknown or unlimited."""

    member: str
    descriptors: int
    disk_bytes: int | None = None
    log_bytes: int | None = None


def report_headroom(cluster: Cluster, engine: Engine) -> None:
    """Answer `headroom_of` for this process."""

    def measure(_: bytes) -> bytes:
        folder = getattr(engine, "folder", None)
        disk_bytes = None if folder is None else shutil.disk_usage(folder).free
        descriptors = open_files_max() - open_descriptors()
        log_bytes = getattr(engine, "free_log_bytes", None)
        return msgspec.json.encode(Headroom(cluster.name, descriptors, disk_bytes, log_bytes))

    cluster.note(_TOPIC, measure)


async def headroom_of(cluster: Cluster, members: Collection[str]) -> dict[str, Headroom]:
    """Return the headroom of processes by name. Raises NotAccepted if one doesn't report it."""
    reports: dict[str, Headroom] = {}
    for _ in range(_ROUNDS):
        for note in await cluster.notes(_TOPIC, b""):
            report = msgspec.json.decode(note, type=Headroom)
            reports[report.member] = report
        if not (missing := sorted({*members} - reports.keys())):
            return reports
    raise NotAccepted(f"{', '.join(missing)} does not report its free disk space. It may be busy.")
