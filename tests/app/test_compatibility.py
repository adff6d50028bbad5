"""Data keeps the rules under which it was made, until its app declares others.

stored/library.zlib has the logs of two partitions of `library_of_04` after `fill`: as release 0.4.0 left them, and
after 0.5.0 had started on them. stored/library.backup has a snapshot of such data with the mark of 0.4.0.
"""

import asyncio
import zlib
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from ropewalk import App, open_engine
from ropewalk.app import AppUsageError
from ropewalk.runtime.restore import read_backup, restore
from tests.app.library_of_04 import library

STORED = Path(__file__).parent / "stored"


@contextmanager
def opened(program, written_by):
    with program.app.test(partitions=2) as test:
        if written_by == "this":
            program.fill.call_sync()
        else:
            test._logs = msgspec.msgpack.decode(zlib.decompress((STORED / "library.zlib").read_bytes()))[written_by]
            test.restart()
        yield test


def problems(test):
    return [each.problem for machine in test._machines for each in machine.findings(0) if each.kind == "compat"]


@pytest.mark.parametrize("compat", [None, "0.4", "0.5"])
@pytest.mark.parametrize("written_by", ["0.4.0", "0.5.0", "this"])
def test_the_declaration_decides_and_else_the_release_that_wrote_last(written_by, compat):
    is_implied = (written_by, compat) == ("0.4.0", None)
    with opened(program := library(compat=compat), written_by) as test:
        assert program.rules_are_on(1) == {not is_implied and compat != "0.4"}
        assert problems(test) == is_implied * [
            "`Debt.__init__` doesn't run when a row of Debt changes.",
            "The unique constraint on Tome(mark) is not enforced.",
            "The foreign key from Tome(bookcase) to Bookcase is not enforced.",
        ]


def test_every_partition_remembers_through_a_split_and_a_restart():
    with opened(library(), "0.4.0") as test:
        test.split(partitions=4)
        test.restart((again := library()).app)
        assert [each.is_from_04 for each in test._machines] == [True] * 4
        assert [again.rules_are_on(key) for key in range(1, 7)] == [{False}] * 6


def test_one_program_follows_each_data_that_it_opens():
    program = library()
    for written_by in "0.4.0", "this":
        with opened(program, written_by):
            assert program.rules_are_on(1) == {written_by == "this"}


def test_code_without_the_declaration_gets_its_rules_back():
    with opened(library(compat="0.5"), "0.4.0") as test:
        test.restart((earlier := library(schema_version=2)).app)
        assert earlier.rules_are_on(1) == {False}


def test_a_restored_snapshot_remembers(tmp_path):
    async def restored():
        engine = open_engine(f"sqlite:{tmp_path}")
        await restore(read_backup(STORED / "library.backup"), engine, on_part=len)
        await engine.close()

    asyncio.run(restored())
    with (program := library()).app.open(f"sqlite:{tmp_path}"):
        assert program.rules_are_on(1) == {False}


@pytest.mark.parametrize("compat", ["0.4.0", 0.4, "0.6", ""])
def test_another_value_is_refused(compat):
    with pytest.raises(AppUsageError, match="`compat` names"):
        App("library", compat=compat)
