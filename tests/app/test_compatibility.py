"""Data of release 0.4.0 opens whole, and gets today's rules.

stored/library.zlib has the logs of two partitions of `library_of_04` after `fill`: as release 0.4.0 left them, and
after 0.5.0 had started on them. stored/library.backup has a snapshot of such data with the mark of 0.4.0.
"""

import asyncio
import zlib
from pathlib import Path

import msgspec
import pytest

from ropewalk import open_engine
from ropewalk.runtime.backups.restore import read_backup, restore
from tests.app.library_of_04 import library

STORED = Path(__file__).parent / "stored"


@pytest.mark.parametrize("written_by", ["0.4.0", "0.5.0"])
def test_the_rules_hold_in_every_partition_through_a_split_and_a_restart(written_by):
    with (program := library()).app.test(partitions=2) as test:
        test._logs = msgspec.msgpack.decode(zlib.decompress((STORED / "library.zlib").read_bytes()))[written_by]
        test.restart()
        assert program.rules_are_on(1) == {True}
        test.split(partitions=4)
        test.restart()
        assert [program.rules_are_on(key) for key in range(2, 8)] == [{True}] * 6


def test_the_rules_hold_in_a_restored_snapshot(tmp_path):
    async def restored():
        engine = open_engine(f"sqlite:{tmp_path}")
        await restore(read_backup(STORED / "library.backup"), engine, on_part=len)
        await engine.close()

    asyncio.run(restored())
    with (program := library()).app.open(f"sqlite:{tmp_path}"):
        assert program.rules_are_on(1) == {True}
