"""The folders and modules that moved keep their old paths: for imports, and in stored values and pickles."""

import importlib
import inspect
import pickle
import pkgutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import ropewalk
from ropewalk.app import Page
from ropewalk.app.database.evolution.stamps import modules_of
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.records import class_of_tag
from ropewalk.core import InMemory, StoreSizes
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.http import GetFeeds
from ropewalk.http.openapi import _short_names
from ropewalk.moves import MOVES

TABLES_OF_07 = "ropewalk.app.transactions.tables"


@pytest.mark.parametrize(("old", "new"), MOVES.items())
def test_an_old_path_gives_the_present_module_and_all_inside_it(old: str, new: str) -> None:
    present = importlib.import_module(new)
    assert importlib.import_module(old) is present
    for inner in pkgutil.iter_modules(getattr(present, "__path__", [])):
        assert importlib.import_module(f"{old}.{inner.name}") is importlib.import_module(f"{new}.{inner.name}")
        assert sys.modules[f"{new}.{inner.name}"].__spec__.name == f"{new}.{inner.name}"


def test_no_present_module_has_an_old_path() -> None:
    root = Path(ropewalk.__file__).parents[1]
    paths = [root / old.replace(".", "/") for old in MOVES]
    assert [path for path in paths if path.with_suffix(".py").exists() or (path / "__init__.py").exists()] == []


PROGRAM = """
from unittest import mock
from ropewalk.app.sharding.placement import *
from ropewalk.app.serving.mount import *
from ropewalk.app import embedded, rows
import ropewalk.app.transactions.tables
assert ropewalk.app.transactions.tables.Page is ropewalk.Page
assert embedded.__name__ == "ropewalk.app.node.local_backend"
assert ropewalk.app.limits is ropewalk.app.database.limits
with mock.patch("ropewalk.app.execution.evaluation.SLOW_COMMAND_S", 7):
    assert ropewalk.app.state_machine.execution.evaluation.SLOW_COMMAND_S == 7
from ropewalk.cli import serve
from ropewalk.cli.chaos import faults
from ropewalk.storage.nats import direct_rpc
import ropewalk.core.sstable
assert serve is ropewalk.cli.launch.serve
assert faults is ropewalk.cli.proving.chaos.faults
assert ropewalk.core.sstable is ropewalk.core.lsm.sstable
with mock.patch("ropewalk.storage.nats.direct_rpc._GREETING_S", 7):
    assert ropewalk.net.tcp_rpc._GREETING_S == 7
"""


def test_a_program_may_use_old_paths_first() -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", PROGRAM], check=True)


def test_an_unknown_module_of_a_moved_folder_is_reported_by_its_given_name() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"'ropewalk\.app\.rows\.no_such_module'"):
        importlib.import_module("ropewalk.app.rows.no_such_module")


def test_a_stamp_names_our_classes_as_0_7_did() -> None:
    assert modules_of({"Page": Page}) == {"Page": TABLES_OF_07}


def test_an_untyped_value_names_our_classes_as_0_7_did() -> None:
    assert f"{TABLES_OF_07}:Page".encode() in RowCodec(Any).dump(Page([1], None))
    assert class_of_tag(f"{TABLES_OF_07}:Page") is Page


@pytest.mark.parametrize(
    ("value", "old_path"),
    [
        (StoreSizes(), "ropewalk.core.ordered_store"),
        (InMemory(), "ropewalk.core.state"),
        (DamagedFile("a"), "ropewalk.core.sstable"),
        (GetFeeds(), "ropewalk.http.event_routes"),
    ],
)
def test_a_pickle_names_our_classes_as_0_8_did(value: object, old_path: str) -> None:
    pickled = pickle.dumps(value, protocol=2)
    assert f"{old_path}\n{type(value).__name__}\n".encode() in pickled
    assert repr(pickle.loads(pickled)) == repr(value)


def test_a_class_that_keeps_its_old_path_has_its_source() -> None:
    assert inspect.getsource(GetFeeds).startswith("class GetFeeds(")


def test_a_name_clash_in_openapi_is_resolved_as_in_0_7() -> None:
    names = _short_names([f"{Page.__module__}.Page", "shop.Page"])
    assert sorted(names.values()) == ["ShopPage", "TransactionsPage"]
