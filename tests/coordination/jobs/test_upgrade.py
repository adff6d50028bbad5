"""A service that ran without a job queue gains one at an upgrade."""

import asyncio
import shutil
from pathlib import Path

import pytest

from ropewalk.coordination.jobs.service import with_jobs
from ropewalk.errors import Damaged, NotAccepted
from ropewalk.http.application import all_operations_of
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.router import NoFields, Router
from ropewalk.replication.sites import at_site, with_sites
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore_divided
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.service.extensions import extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.node.test_node import Add, counters
from tests.runtime.replicas.test_replicas import BOUNDS


def warnings_of_a_run(service: Service, folder: Path, caplog: pytest.LogCaptureFixture) -> list[str]:
    async def run() -> None:
        async with open_node(service, SqliteEngine(folder)) as node:
            await node.call(Add("a", 1))

    caplog.clear()
    asyncio.run(run())
    return caplog.messages


def test_an_empty_queue_is_refused_only_if_it_can_not_be_rebuilt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    recoverable = with_jobs(counters(1), is_recoverable=True)
    assert warnings_of_a_run(counters(1), tmp_path, caplog) == warnings_of_a_run(recoverable, tmp_path, caplog) == []
    for service in (with_jobs(recoverable), with_jobs(with_jobs(counters(1)), is_recoverable=True)):
        shutil.rmtree(tmp_path / "counters-jobs", ignore_errors=True)
        with pytest.raises(Damaged, match="counters-jobs has run in"):
            warnings_of_a_run(service, tmp_path, caplog)
    assert warnings_of_a_run(recoverable, tmp_path, caplog) == []


def test_a_backup_without_the_queue_is_restored_with_more_partitions(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(counters(1), SqliteEngine(tmp_path / "old")) as node:
            await node.call(Add("a", 1))
            async with open_backup(node) as backup, open_folder(tmp_path / "new") as engine:
                upgraded = with_jobs(counters(1), is_recoverable=True)
                await restore_divided(backup.frames(), engine, upgraded, partitions=2, on_part=lambda _: None)
        async with open_node(with_jobs(counters(2), is_recoverable=True), SqliteEngine(tmp_path / "new")) as node:
            assert (await node.get("a")).value == 1

    asyncio.run(main())


def test_a_route_of_the_service_is_not_replaced_by_one_of_the_queue() -> None:
    async def own_jobs(_: ServiceHandle, __: NoFields, ___: CallOptions) -> list[str]:
        return []

    router = Router(group="own", read_needs="read")
    [own] = operations_of([router.endpoint("/jobs", "List the vacancies", handler=own_jobs)])
    before, after = with_jobs(extend(counters(1), operations=[own])), extend(with_jobs(counters(1)), operations=[own])
    for service in (before, after):
        assert [each for each in all_operations_of(service) if each.path == "/jobs"] == [own]


def test_each_site_has_a_queue_of_its_own() -> None:
    site = at_site(with_jobs(with_sites(counters(1))), "north", secret="s" * 32)
    assert f"{site.name}-jobs" in [each.service.name for each in site.followers]


def test_a_node_with_the_queue_and_one_without_are_verified_and_backed_up() -> None:
    async def main() -> None:
        shared, upgraded = SharedMemory(), with_jobs(counters(1), is_recoverable=True)
        async with (
            open_node(counters(1), shared.engine(), bounds=BOUNDS) as old,
            open_node(upgraded, shared.engine(), bounds=BOUNDS) as new,
        ):
            await new.call(Add("a", 1))
            for node in (old, new):
                assert all(
                    len({*each.digests.values()}) == 1 and not each.missing for each in await node.cluster.verify()
                )
            assert "counters-jobs/0" in await new.cluster.cut()
            with pytest.raises(NotAccepted, match="this node lacks counters-jobs/0"):
                await old.cluster.cut()

    run_virtual(main())
