"""The pool keeps to its size, and to the isolation level that the statements need."""

import asyncio
from contextlib import asynccontextmanager

import psycopg
import pytest

from ropewalk import open_node
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.postgresql.connections import Connections
from ropewalk.storage.urls import open_engine
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.postgresql.conftest import running_pooler
from tests.support.waiting import until


@pytest.mark.parametrize(("level", "size"), [("serializable", 3), ("repeatable%5C%20read", 1)])
def test_two_writers_wait_for_each_other_whatever_the_default_isolation(database, tmp_path, level, size) -> None:
    more = f"&pool_size={size}&options=-cdefault_transaction_isolation%3D{level}"

    async def main() -> None:
        engines = [open_engine(database.url(tmp_path / name, more=more)) for name in "ab"]
        try:
            logs = [(await each.open(f"isolated{size}", 0)).log for each in engines]
            positions = await asyncio.gather(*(log.append(b"x") for log in logs * 20))
            assert sorted(positions) == [*range(1, 41)]
            pool = engines[0]._connections
            rows = await asyncio.gather(*(pool.run("SELECT pg_backend_pid()") for _ in range(20)))
            assert len({pid for [(pid,)] in rows}) == size
            assert await pool.run("SELECT current_setting('transaction_isolation')") == [("read committed",)]
        finally:
            for each in engines:
                await each.close()

    asyncio.run(main())


@asynccontextmanager
async def pool_of(database, role, *, limit, idle_s):
    database.run(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {limit}")
    parameters = {"host": "127.0.0.1", "port": str(database.port), "user": role, "dbname": "postgres"}
    pool = Connections(parameters, pool_size=4, idle_s=idle_s)
    try:
        yield pool
    finally:
        await pool.close()
        database.run(f"DROP ROLE {role}")


async def sessions_in_burst(pool):
    return {pid for [(pid,)] in await asyncio.gather(*(pool.run("SELECT pg_backend_pid()") for _ in range(20)))}


@pytest.mark.parametrize("bursts", [False, True])
@pytest.mark.anyio
async def test_idle_connections_close_except_two(database, bursts) -> None:
    async def has_two():
        query = "SELECT pid FROM pg_stat_activity WHERE usename = 'idler'"
        results = await asyncio.gather(*(pool.run(query) for _ in range(4 if bursts else 1)))
        return max(map(len, results)) == 2

    async with pool_of(database, "idler", limit=10, idle_s=1) as pool:
        assert len(await sessions_in_burst(pool)) >= 4
        await until(has_two, every_s=0.6)
        # Slow statements make it grow again.
        slow = [pool.run("SELECT pg_advisory_xact_lock_shared(1)") for _ in range(4)]
        async with asyncio.TaskGroup() as tasks, pool.connected() as holder:
            await holder.execute("SELECT pg_advisory_lock(1)")
            for statement in slow:
                tasks.create_task(statement)
            await until(lambda: len(database.run("SELECT 1 FROM pg_locks WHERE NOT granted")) == 4, every_s=0.05)


@pytest.mark.anyio
async def test_statements_share_the_connections_that_a_full_server_allows(database) -> None:
    async with pool_of(database, "limited", limit=0, idle_s=60) as pool:
        with pytest.raises(NotAccepted, match="too many connections"):
            await pool.run("SELECT 1")
        database.run("ALTER ROLE limited CONNECTION LIMIT 10")
        await pool.run("SELECT 1")
        database.run("ALTER ROLE limited CONNECTION LIMIT 1")
        assert len(await sessions_in_burst(pool)) == 1


@pytest.mark.parametrize("size", ["0", "", "-1", "many", "1000"])
def test_an_invalid_pool_size_is_refused(size) -> None:
    with pytest.raises(Rejected, match="pool_size must be"):
        open_engine(f"postgresql://127.0.0.1/a?pool_size={size}")


@pytest.mark.parametrize(
    "mode", ["transaction", "transaction\nserver_round_robin = 1", "statement"], ids=["lifo", "fifo", "statement"]
)
@pytest.mark.anyio
async def test_a_pooler_that_shares_sessions_is_named_and_keeps_its_settings(database, tmp_path, mode) -> None:
    with running_pooler(database, tmp_path, f"pool_mode = {mode}") as port:
        url = database.url(tmp_path, port=port)
        server = url.partition("?")[0]
        if mode != "statement":
            # Two open transactions give the pool two sessions.
            with psycopg.connect(server) as first, psycopg.connect(server) as second:
                first.execute("SELECT 1")
                second.execute("SELECT 1")
        with pytest.raises(Rejected, match="pooler in transaction mode"):
            async with open_node(COUNTERS, open_engine(url)):
                pass
        with psycopg.connect(server, autocommit=True) as other:
            assert other.execute("SHOW lock_timeout").fetchall() == [("0",)]


@pytest.mark.anyio
async def test_instances_work_through_a_pooler_in_session_mode(database, tmp_path) -> None:
    with running_pooler(database, tmp_path, "pool_mode = session") as port:
        url = database.url(tmp_path, port=port, more="&namespace=pooled&ephemeral=on")
        async with open_node(COUNTERS, open_engine(url)) as first, open_node(COUNTERS, open_engine(url)) as second:
            assert [(await each.call(Add("a", 1))).value for each in (first, second)] == [1, 2]
    assert not database.run("SELECT member FROM ropewalk_pooled.instances")
