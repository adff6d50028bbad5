"""The console's own service, which runs on each node and stores users and actions in its own log.

It is left out of cluster listings, and backups have only an extract (`ropewalk.console.backup`). If its log can't be
opened, the node runs without it and the console is read-only.

Checked by: tests/console/test_pages.py, test_cluster_pages.py
"""

import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from ropewalk.console.machine import VERSION, answer, apply
from ropewalk.console.messages import Command, Query, Reply, Value
from ropewalk.errors import RopewalkError
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.node.system_services import open_system_service
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.engine import Engine

LOG = logging.getLogger("ropewalk")

NAME: Final = "ropewalk-console"

FOLDER: Final = ".console"

CONSOLE: Final = Service.keyed(
    NAME, commands=Command, value=Value, reply=Reply, queries=Query, apply=apply, answer=answer, version=VERSION
)


@asynccontextmanager
async def open_own(engine: Engine, worker: Worker | None = None) -> AsyncIterator[Node | None]:
    """Run the console's service during the block. Yield None if its log can't be opened."""
    async with AsyncExitStack() as stack:
        try:
            own = await stack.enter_async_context(open_system_service(CONSOLE, engine, folder=FOLDER, worker=worker))
        except (RopewalkError, OSError) as error:
            LOG.error("Nobody can sign in to the console: its log can't be opened. %s", error)
            own = None
        yield own
