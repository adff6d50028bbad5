"""The production checklist: the settings and declarations of running nodes that `ropewalk check` reports.

Each process judges its own engine, access control, archive and services. Any node collects the results of all.

Promise:    a risk quotes no URL, path or credential. A node that gives no answer is a risk too.
Checked by: tests/cli/test_check.py
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from ropewalk.host.liveness import has_liveness_check
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Engine

if TYPE_CHECKING:
    from ropewalk.net.security.access_folder import AccessFolder

_TOPIC: Final = "risks"

_PUBLIC_ROLES: Final = frozenset({"guest", "monitor"})
"""The roles that read nothing private, and change nothing."""


class Risk(msgspec.Struct, frozen=True):
    """A setting or declaration that is unsafe in production. `problem`, `danger` and `remedy` are whole sentences.

    `id` names the check. `nodes` are those that have the problem; a check leaves it empty.
    """

    id: str
    problem: str
    danger: str
    remedy: str
    nodes: tuple[str, ...] = ()


class Risks(msgspec.Struct, frozen=True):
    """The risks that the nodes of a cluster have found, worst first, and the names of the `nodes` that answered."""

    risks: Sequence[Risk]
    nodes: Sequence[str]


RISKS: Final = ExtensionKey[Callable[[], Iterable[Risk]]]("ropewalk.risks", default=tuple)
"""`RISKS` gives a service a function that returns its own risks. Each node calls it at every `ropewalk check`:

    from ropewalk.runtime import RISKS, Risk, extend

    def risks():
        if os.environ.get("BANK_URL", "").endswith("/sandbox"):
            yield Risk("bank_sandbox", "The bank is its sandbox.", "No money moves.", "Correct BANK_URL.")

    shop = extend(shop, RISKS.to(risks))
"""

# The manual lists these risks, each with its docstring.

_MEMORY_ENGINE: Final = Risk(
    "memory_engine",
    "The data is only in memory.",
    "A restart loses all of it.",
    "Start with --engine sqlite:FOLDER on a local disk, or with PostgreSQL or NATS.",
)
"""Ignore it if you can rebuild all of the data."""

_UNVERIFIED_ENGINE: Final = Risk(
    "unverified_engine",
    "Ropewalk can't see whether the NATS servers flush each write to disk.",
    "Without `sync_interval: always`, a power failure loses acknowledged writes.",
    "Add each server's monitoring URL to the engine's URL, as `monitor=`, and make sure that it answers.",
)
"""Ignore it if you have checked the servers yourself."""

_NO_ACCESS: Final = Risk(
    "no_access",
    "There is no access control.",
    "Anybody who reaches the port can read and change all data.",
    "Run `ropewalk access init`, and start with --access. In Python, pass `access=`.",
)
"""Ignore it if your own program or proxy guards every route."""

_ANONYMOUS_ROLES: Final = Risk(
    "anonymous_roles",
    "Callers without a credential have a role other than guest and monitor.",
    "Anybody who reaches the port can do what those roles permit.",
    "Remove them from `anonymous` in access.toml, and give each caller a key.",
)
"""Ignore it if the data is public."""

_NO_ARCHIVE: Final = Risk(
    "no_archive",
    "There is no archive.",
    "A lost disk or a wrong deletion loses all writes since your last backup.",
    "Start with --archive s3://BUCKET/PREFIX. In Python, pass `archive=`.",
)
"""Ignore it if your database's own backups suffice."""

_LOCAL_ARCHIVE: Final = Risk(
    "local_archive",
    "The archive is on the same file system as the node's data.",
    "They are lost together.",
    "Point --archive to s3://BUCKET/PREFIX, or to a folder of another machine.",
)
"""Ignore it if that folder is copied elsewhere. A second disk of the same machine gets no finding."""

_NO_LIVENESS_TIMEOUT: Final = Risk(
    "no_liveness_timeout",
    "There is no liveness timeout.",
    "If code blocks the node for good, the process stays up, and its supervisor doesn't restart it.",
    "Start with --liveness-timeout 120. In Python, pass `liveness_timeout_s=120`.",
)
"""Ignore it if your platform freezes idle processes. Ephemeral instances are exempt."""

_UNCHECKED: Final = Risk(
    "unchecked",
    "Some nodes were not checked: they don't answer.",
    "They may have any other problem.",
    "Start them, and check again.",
)
"""Ignore it if an upgrade is under way."""


def report_risks(cluster: Cluster, engine: Engine, access: AccessFolder | None, services: Sequence[Service]) -> None:
    """Have this process answer `collect_risks`."""

    def answer(_: bytes) -> bytes:
        risks = [
            *_of_engine(cluster, engine),
            *_of_access(access),
            *_of_archive(cluster, engine),
            *(risk for service in services for risk in RISKS.of(service)()),
            *_of_process(engine),
        ]
        return msgspec.msgpack.encode(Risks(risks, [cluster.node_name]))

    cluster.note(_TOPIC, answer)


async def collect_risks(cluster: Cluster) -> Risks:
    """Return the risks of all nodes. One that several nodes share is listed once."""
    answers = [msgspec.msgpack.decode(each, type=Risks) for each in await cluster.notes(_TOPIC, b"")]
    nodes_with: dict[Risk, set[str]] = defaultdict(set)
    for answer in answers:
        for risk in answer.risks:
            nodes_with[risk].update(answer.nodes)
    checked = {name for answer in answers for name in answer.nodes}
    known = {each.name for each in await cluster.nodes()} | {each.name for each in cluster.silent}
    if unchecked := known - checked:
        nodes_with[_UNCHECKED] = unchecked
    risks = [msgspec.structs.replace(risk, nodes=tuple(sorted(nodes))) for risk, nodes in nodes_with.items()]
    return Risks(risks, sorted(checked))


def _of_engine(cluster: Cluster, engine: Engine) -> Iterator[Risk]:
    if isinstance(engine, MemoryEngine):
        yield _MEMORY_ENGINE
    if cluster.unverified:
        yield _UNVERIFIED_ENGINE
    for finding in cluster.hold.findings():
        yield Risk(finding.kind, finding.problem, finding.reason, finding.action)


def _of_access(access: AccessFolder | None) -> Iterator[Risk]:
    if access is None:
        yield _NO_ACCESS
        return
    if roles := sorted(set(access.settings.anonymous) - _PUBLIC_ROLES):
        yield msgspec.structs.replace(
            _ANONYMOUS_ROLES, problem=f"Callers without a credential have these roles: {', '.join(roles)}."
        )


def _of_archive(cluster: Cluster, engine: Engine) -> Iterator[Risk]:
    if not cluster.archive.has_archive:
        yield _NO_ARCHIVE
    elif _are_on_one_device(cluster.archive_folder, getattr(engine, "folder", None)):
        yield _LOCAL_ARCHIVE


def _are_on_one_device(first: Path | None, second: Path | None) -> bool:
    try:
        return first is not None and second is not None and first.stat().st_dev == second.stat().st_dev
    except OSError:
        # /health reports a folder that can't be used.
        return False


def _of_process(engine: Engine) -> Iterator[Risk]:
    # A platform may freeze an idle ephemeral instance, which the liveness check would take for a hang.
    if not has_liveness_check() and not getattr(engine, "is_ephemeral", False):
        yield _NO_LIVENESS_TIMEOUT
