"""System services: Ropewalk's own state on each node, such as the console's users and the API keys.

They are replicated like any service, but left out of cluster listings, metrics and backups.

Checked by: tests/console/test_cluster_pages.py, tests/access/test_revocation.py
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from ropewalk.host.folders import exists
from ropewalk.runtime.node.node import Node, open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine, InspectableEngine


@asynccontextmanager
async def open_system_service(
    service: Service, engine: Engine, *, folder: str, worker: Worker | None = None
) -> AsyncIterator[Node]:
    """Run a system service during the block.

    On SQLite its log is in the subfolder `folder`, which begins with a dot so that no tool takes it for a service.
    Of a node's workers, one runs it for all.
    """
    async with AsyncExitStack() as stack:
        if getattr(engine, "switchboard", None) is None and (worker is None or worker.owns(service.name, 0)):
            engine = SqliteEngine(engine.folder / folder) if isinstance(engine, SqliteEngine) else MemoryEngine()
            stack.push_async_callback(engine.close)
        nodes = await stack.enter_async_context(open_nodes([service], engine, check=False, apart=True, worker=worker))
        yield nodes[service.name]


async def has_system_service(name: str, engine: Engine, *, folder: str) -> bool:
    """Return True if a system service has ever run on an engine's data. It need not be open."""
    if isinstance(engine, SqliteEngine):
        return exists(engine.folder / folder)
    return isinstance(engine, InspectableEngine) and await engine.has_records(name, 0)
