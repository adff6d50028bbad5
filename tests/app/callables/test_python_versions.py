"""Annotations need no quotes, and stored names don't change with Python."""

import inspect
import sys
from dataclasses import dataclass
from functools import partial, wraps
from types import ModuleType

import pytest

from ropewalk import App
from ropewalk.app.database.rows.tables.fingerprints import class_names
from ropewalk.app.node.once_in.results import RecordedFunction
from ropewalk.runtime.determinism.code_fingerprint import code_fingerprint

LATE_NAMES = """
from dataclasses import dataclass
from ropewalk import App, Flow

app = App('tree')

def copied(node: "OnlyForTypeCheckers"):
    return node

@app.command
def plant(node: "Node | None" = None) -> "Node | None":
    return node and nodes.add(copied(node))

@app.job
def water(node: "Node") -> "Node":
    return node

@app.workflow
async def grow(flow: Flow, node: "Node") -> "Node":
    return await flow.do(plant, node)

@dataclass
class Node:
    id: int
    next: "Node | None" = None

nodes = app.table(Node)
"""


@pytest.mark.parametrize("quote", ['"', ""])
def test_annotations_may_name_classes_that_are_defined_later(monkeypatch, quote) -> None:
    source = LATE_NAMES.replace('"', quote)
    monkeypatch.setitem(sys.modules, "tree", tree := ModuleType("tree"))
    exec(source, vars(tree))
    node = tree.Node(1, tree.Node(2))
    with tree.app.test() as test:
        assert tree.plant.call_sync() is None
        tree.grow.start_sync(node)
        assert test.rows(tree.nodes) == [node]
        assert tree.water.call_sync(node) == node
    assert code_fingerprint(tree.copied) != code_fingerprint(tree.Node)


def test_once_in_reads_only_the_return_annotation() -> None:
    def charge(session: OnlyForTypeCheckers) -> int:  # noqa: F821
        return session

    recorded = RecordedFunction(partial(charge, 1), App("once").code)
    assert recorded.decode(recorded.encode(1)) == 1


def test_the_stored_name_of_a_union_is_the_same_on_every_python() -> None:
    @dataclass
    class Series:
        id: int
        values: list[int] | tuple[int | None, ...]

    app = App("series")
    app.table(Series)
    codec = app.code.tables["Series"].codec
    assert b"UnionType[int]" in codec.dump(Series(1, (1,)))
    assert "UnionType" in class_names(codec)["values"]


def test_a_parameter_that_a_decorator_supplies_may_have_an_undefined_type() -> None:
    def double(session: "OnlyForTypeCheckers", number: int) -> int:  # noqa: F821, UP037
        return 2 * number

    @wraps(double)
    def supplied(number):
        return double(None, number)

    supplied.__signature__ = inspect.signature(partial(double, None))
    supplied.__annotations__ = {"number": int, "return": int}
    app = App("supplied")
    query = app.query(supplied)
    with app.test():
        assert query.call_sync(2) == 4
