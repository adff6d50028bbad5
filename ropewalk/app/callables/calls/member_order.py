"""The order of the dicts in a workflow's input, which the journal stores with sorted keys.

Checked by: tests/app/callables/test_equal_calls.py
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from ropewalk.core.json_layouts import ROOT, Layout, LayoutNode, decode_exactly

ORDER: Final = "$order"
"""The member that has the ranks of each object's keys, if a dict is not sorted."""


def with_order(arguments: dict[str, Any], layout: Layout) -> dict[str, Any]:
    """Return arguments from which `in_order` restores the order of their keys."""
    orders, is_unsorted = [], False
    for data, node in _objects(arguments, layout[ROOT], layout):
        ranks = {name: rank for rank, name in enumerate(sorted(data))}
        orders.append([ranks[name] for name in data])
        is_unsorted |= not node.fields and [*data] != [*ranks]
    return {**arguments, ORDER: orders} if is_unsorted else arguments


def _objects(data: Any, node: LayoutNode, layout: Layout) -> Iterator[tuple[dict[str, Any], LayoutNode]]:
    if type(data) is dict:
        yield data, node
        for name, each in data.items():
            yield from _objects(each, layout[node.fields.get(name, node.values)], layout)
    for each in data if type(data) is list else ():
        yield from _objects(each, layout[node.items], layout)


def in_order(stored: Any) -> Any:
    """Return a run's stored input as it was given."""
    if type(stored) is not dict or ORDER not in stored:
        return stored
    return _reordered({name: each for name, each in stored.items() if name != ORDER}, iter(stored[ORDER]))


def restored_order(json: bytes) -> bytes:
    """Do as `in_order` does for JSON."""
    return msgspec.json.encode(in_order(decode_exactly(json))) if b'"$order"' in json else json


def _reordered(data: Any, orders: Iterator[list[int]]) -> Any:
    if type(data) is dict:
        names = sorted(data)
        return {names[rank]: _reordered(data[names[rank]], orders) for rank in next(orders)}
    return [_reordered(each, orders) for each in data] if type(data) is list else data
