"""The option `exit_on_lost_writes`: an ephemeral instance whose database is behind it makes way for a new one.

The process ends as after a kill. An orderly stop would write to the database from a state that it no longer has.

Promise:    no later instance deletes this one's files, or starts from them.
Checked by: tests/storage/postgresql/test_lost_writes.py
"""

import asyncio
import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NoReturn

from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.startup.forced_exit import exit_at_once
from ropewalk.storage.postgresql.instances import kept_folder, mark_kept, move_kept

if TYPE_CHECKING:
    from ropewalk.storage.postgresql.engine import PostgresqlEngine

LOG = logging.getLogger("ropewalk")

_SAVE_S: Final = 10.0
"""How long the last snapshots may delay the exit."""


async def exit_on_lost_writes(engine: PostgresqlEngine, cluster: Cluster) -> NoReturn:
    """Wait until the database has lost records. Then log that, keep the instance's files, and exit with code 1."""
    parent = os.getppid()
    evidence = await engine.losses.wait()
    try:
        LOG.critical(
            "PostgreSQL has lost acknowledged writes. %s This instance exits because of exit_on_lost_writes, and "
            "keeps its files in %s.",
            " ".join(evidence),
            kept_folder(engine.folder),
        )
        mark_kept(engine.folder)
        with suppress(TimeoutError):
            async with asyncio.timeout(_SAVE_S):
                await engine.stop_statements()
                # The lost writes may be only in memory.
                await asyncio.gather(*map(_save, cluster.partitions.values()), return_exceptions=True)
        if cluster.worker is None:
            move_kept(engine.folder)
    except OSError as error:
        LOG.critical("The files in %s can't be kept: %s", engine.folder, error)
    finally:
        # A worker's files are moved by its supervisor.
        exit_at_once(cluster, parent)


async def _save(replica: LocalPartition) -> None:
    checkpoints = replica.replica.checkpoints
    async with checkpoints.keeping():
        await checkpoints.wait_saved()
        if not replica.only_shows and replica.partition.applied.position > checkpoints.newest:
            await checkpoints.save(replica.partition)
