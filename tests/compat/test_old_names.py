"""The module paths and names of earlier releases can be imported, and give the same objects as the present ones."""

import importlib
import subprocess
import sys
from pathlib import Path

import pytest

from ropewalk.compat import MODULES, NAMES

RELEASED = [line.split() for line in Path(__file__).with_name("names-0.2.0.txt").read_text().splitlines()[1:]]


def test_every_module_and_public_name_of_0_2_0_can_be_imported() -> None:
    modules = [(importlib.import_module(module), module, names) for module, *names in RELEASED]
    assert [f"{path}.{name}" for module, path, names in modules for name in names if not hasattr(module, name)] == []
    assert len(modules) > 900


def test_an_old_module_path_gives_the_present_module() -> None:
    for old, new in MODULES.items():
        if not any(other.startswith(f"{old}.") for other in MODULES):
            assert importlib.import_module(old) is importlib.import_module(new)
            assert sys.modules[new].__spec__.name == new


def test_an_old_module_path_overwrites_no_export_of_its_package() -> None:
    for old in MODULES:
        package, _, name = old.rpartition(".")
        if package not in MODULES:
            assert name not in getattr(importlib.import_module(package), "__all__", ()), old


def test_an_old_name_gives_its_successor_and_is_not_listed() -> None:
    for path, names in NAMES.items():
        module = importlib.import_module(path)
        for old, successor in names.items():
            source, _, new = successor.rpartition(":")
            assert getattr(module, old) is getattr(importlib.import_module(source or path), new)
            assert old not in dir(module), (path, old)


def test_an_unknown_name_is_still_an_import_error() -> None:
    with pytest.raises(ImportError, match="NoSuchName"):
        from ropewalk.edge.offers import NoSuchName  # noqa: F401
    with pytest.raises(ModuleNotFoundError, match="no_such_module"):
        importlib.import_module("ropewalk.edge.no_such_module")


JOINED = """
ach.addenda_layouts: ADDENDA_02 ADDENDA_05 ADDENDA_10 ADDENDA_18 ADDENDA_98_REFUSED ADDENDA_99_CONTESTED
ach.addenda_values: check_values
ach.layout: Field Layout PADDING RECORD_LENGTH
cards.connection: Connection Host LOG USUAL_BOUNDS
cards.desk: Answered Desk Failure
instant.deadlines: TIMED_OUT time_out
instant.hearing: hear
instant.payments_elsewhere: conclude_leaving give_verdict hear_concluded hear_verdict note_and_tell set_out tell weigh
instant.returns_elsewhere: conclude_return hear_return_concluded known set_out_back weigh_return
instant.waiting: Due SECOND_NS Waiting
ledger.keeping: keep_transfer
ledger.oracle_guards: Debit Guard refused_by_freeze
ledger.oracle_rules: Account POST_OR_VOID Transfer expires_at refused_as_resolution refused_by_fields same_amount
processing.answers_elsewhere: ELSEWHERE hear_judged judge_there pay_there
processing.entry_views: entry_views
processing.hearing: hear_answer hear_message
"""
"""Names in modules of 0.1.0 that were merged into others."""


@pytest.mark.parametrize("line", JOINED.strip().splitlines())
def test_the_names_of_a_merged_module_can_be_imported(line: str) -> None:
    module, _, names = line.partition(": ")
    old = importlib.import_module(f"ropewalk.systems.payments.{module}")
    assert [name for name in names.split() if not hasattr(old, name)] == []


PROGRAM = """
from ropewalk.runtime.sagas.service import with_sagas
from ropewalk.runtime import followers, leader
from ropewalk.services.sagas import working as worker_module
import ropewalk.systems.coordination.client as old
import ropewalk.edge.offers
from ropewalk.coordination import sagas
from ropewalk.coordination.locks import client
from ropewalk.events import ReceivedEvent
from ropewalk.http import Endpoint
assert old is client and sagas.with_sagas is with_sagas and followers.Heard is ReceivedEvent
assert sagas.working is worker_module.working and ropewalk.edge.offers.Offer is Endpoint
assert leader.Leader.__module__ == "ropewalk.runtime.partition.local"
"""


def test_a_program_may_use_old_names_first() -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", PROGRAM], check=True)


@pytest.mark.parametrize("module", ["ropewalk.proving", "ropewalk.proving.gossip"])
def test_an_old_module_path_runs_as_a_program(module: str) -> None:
    ran = subprocess.run([sys.executable, "-m", module, "--help"], capture_output=True, text=True, check=False)
    assert (ran.stdout + ran.stderr).lower().startswith("usage:"), ran.stderr
