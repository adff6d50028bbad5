"""The pool keeps to its size, and to the isolation level that the statements need."""

import asyncio

import pytest

from ropewalk.errors import Rejected
from ropewalk.storage.urls import open_engine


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


@pytest.mark.parametrize("size", ["0", "", "-1", "many", "1000"])
def test_an_invalid_pool_size_is_refused(size) -> None:
    with pytest.raises(Rejected, match="pool_size must be"):
        open_engine(f"postgresql://127.0.0.1/a?pool_size={size}")
