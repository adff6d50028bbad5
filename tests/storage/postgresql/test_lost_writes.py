"""An instance says why its database is unusable. If that has lost writes, it stays at 503, or exits by an option."""

import asyncio
import re
from contextlib import suppress

import pytest

from ropewalk import open_node
from ropewalk.errors import RopewalkError
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.replicas.partition_count import with_partitions
from ropewalk.storage.local.files import FileSnapshots
from ropewalk.storage.postgresql.instances import mark_kept, move_kept, open_instance
from ropewalk.storage.urls import open_engine
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.postgresql.test_ephemeral import deployment, sell  # noqa: F401
from tests.support.waiting import LIMIT_S, until

# ruff: noqa: F811

SINGLE = with_partitions(COUNTERS, 1)


def ends_of(deployment):
    return dict(deployment.column("SELECT ARRAY[id, last] FROM logs WHERE service IN ('shop', 'counters')"))


def lose_records(deployment, ends):
    """Set the logs back in one transaction, as a failover to a standby that lagged does."""
    statement = "UPDATE logs SET last = {1} WHERE id = {0}; DELETE FROM records WHERE log = {0} AND position > {1};"
    deployment.column("".join(statement.format(*each) for each in ends.items()))


def disconnect(database, name):
    database.run(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{name}'")


@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.third_tier)])
def test_with_the_option_an_idle_instance_logs_the_positions_keeps_its_state_and_exits(
    deployment, database, tmp_path, capfd, workers
):
    words = "--exit-on-lost-writes", "--workers", workers
    with deployment.serving(*words, more="&application_name=ahead") as ahead:
        sell(ahead.url, "a")
        ends = ends_of(deployment)
        assert sell(ahead.url, "a") == {2}
        lose_records(deployment, ends)
        disconnect(database, "ahead")
        assert ahead.process.wait(LIMIT_S) == 1
    pattern = r"lost acknowledged writes\. The log of shop/0 ended at position (\d+), but .*? position (\d+)"
    last, known = map(int, re.search(pattern, capfd.readouterr().err).groups())
    assert [last] == [*ends.values()]
    with deployment.serving() as successor:
        assert sell(successor.url, "a") == {2}
    [snapshots] = tmp_path.glob(".kept/*/shop/0000/snapshots")
    assert last < max(asyncio.run(FileSnapshots(snapshots).positions())) <= known


@pytest.mark.parametrize("notices", [False, True])
@pytest.mark.anyio
async def test_by_default_an_instance_stays_and_its_stop_lets_the_next_one_start(deployment, notices):
    async with open_node(SINGLE, open_engine(deployment.url)) as node:
        ends = ends_of(deployment)
        await node.call(Add("a", 1))
        lose_records(deployment, ends)
        if notices:
            with pytest.raises(RopewalkError):
                await node.call(Add("a", 1))
            [reason] = await until(lambda: health_of(node).reasons)
            assert "PostgreSQL has lost records" in reason
    async with open_node(SINGLE, open_engine(deployment.url)) as node:
        assert (await node.call(Add("a", 1))).value == 1


@pytest.mark.anyio
async def test_a_loss_is_noticed_after_another_instance_has_written_over_it(deployment):
    other = f"ropewalk_{deployment.namespace}x"
    async with open_node(SINGLE, open_engine(f"{deployment.url}x")) as node:
        for _ in range(10):
            await node.call(Add("a", 1))
    async with open_node(SINGLE, engine := open_engine(deployment.url)) as node:
        deployment.column(
            f"UPDATE logs SET last = (SELECT last FROM {other}.logs); "
            f"DELETE FROM records; INSERT INTO records TABLE {other}.records"
        )
        with pytest.raises(RopewalkError):
            await node.call(Add("a", 1))
        [evidence] = await asyncio.wait_for(engine.losses.wait(), LIMIT_S)
        assert "has another record at position" in evidence


def test_a_worker_that_takes_over_a_kept_instance_has_a_new_name_and_no_files(tmp_path):
    with open_instance(tmp_path, None, "web") as first:
        (first.folder / "shop").mkdir()
        mark_kept(first.folder)
        move_kept(first.folder)
        with open_instance(tmp_path, first.folder.name, "web") as second:
            assert second.name != first.name
            assert not (second.folder / "shop").exists()
    assert (tmp_path / ".kept" / first.name / "shop").exists()


@pytest.mark.parametrize(
    ("fault", "cause"),
    [("NOLOGIN", "not permitted to log in"), ("SET default_transaction_read_only = on", "read-only")],
)
@pytest.mark.anyio
async def test_health_names_the_refusal_of_the_database(deployment, database, fault, cause):
    role = deployment.namespace
    database.run(f"CREATE ROLE {role} LOGIN SUPERUSER")
    url = f"{deployment.url}&user={role}&application_name={role}&listen=off"
    async with open_node(SINGLE, open_engine(url)) as node:
        database.run(f"ALTER ROLE {role} {fault}")

        async def names_cause():
            disconnect(database, role)
            with suppress(RopewalkError):
                await node.call(Add("a", 1), deadline_s=0.5)
            return any(cause in each for each in health_of(node).reasons)

        await until(names_cause, every_s=0.05)
        database.run(f"ALTER ROLE {role} LOGIN", f"ALTER ROLE {role} RESET ALL")
        await until(lambda: health_of(node).serves, every_s=0.05)
        assert not health_of(node).reasons
