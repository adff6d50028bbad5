"""Stored values name the classes of moved modules by their old paths."""

from pathlib import Path
from typing import Any

import ropewalk
from ropewalk.app import Encoded, Page
from ropewalk.app.database.evolution.stamps import modules_of
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.serialization.records import class_of_tag
from ropewalk.http.openapi import _short_names
from ropewalk.moves import MOVES, stored_path
from ropewalk.runtime import Node

TABLES_OF_07 = "ropewalk.app.transactions.tables"


def test_no_present_module_has_an_old_path() -> None:
    root = Path(ropewalk.__file__).parents[1]
    paths = [root / old.replace(".", "/") for old in MOVES]
    assert [path for path in paths if path.with_suffix(".py").exists() or (path / "__init__.py").exists()] == []


def test_a_stamp_names_our_classes_as_0_7_did() -> None:
    assert modules_of({"Page": Page}) == {"Page": TABLES_OF_07}


def test_an_untyped_value_names_our_classes_as_0_7_did() -> None:
    assert f"{TABLES_OF_07}:Page".encode() in RowCodec(Any).dump(Page([1], None))
    assert class_of_tag(f"{TABLES_OF_07}:Page") is Page


def test_a_name_clash_in_openapi_is_resolved_as_in_0_7() -> None:
    names = _short_names([f"{Page.__module__}.Page", "shop.Page"])
    assert sorted(names.values()) == ["ShopPage", "TransactionsPage"]


def test_a_module_that_became_a_folder_keeps_its_path_of_0_9() -> None:
    assert stored_path(Node.__module__) == "ropewalk.runtime.node"
    assert class_of_tag("ropewalk.runtime.node:Node") is Node
    assert class_of_tag("ropewalk.storage.read_levels:AtLeast") is ropewalk.AtLeast


def test_a_module_that_has_moved_twice_keeps_its_first_path() -> None:
    assert stored_path(Encoded.__module__) == "ropewalk.app.rows.encodings"
    assert class_of_tag("ropewalk.app.rows.encodings:Encoded") is Encoded
