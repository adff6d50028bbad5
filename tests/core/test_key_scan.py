"""Pages of keys: in order, whole, and of one moment, from a dict and from a table on disk."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.core.keyed_state.key_scan import page_of
from ropewalk.core.keyed_state.state import StoredTable
from ropewalk.core.lsm.ordered_store import OrderedStore


def page(state: Mapping[str, object], *, after: str | None, limit: int) -> list[str]:
    *_, found = page_of(state, after=after, limit=limit)
    return list(found)


@given(st.dictionaries(st.text(), st.none()), st.none() | st.text(), st.integers(1, 5))
def test_a_page_has_the_first_keys_behind_a_key(state: dict[str, None], after: str | None, limit: int) -> None:
    behind = sorted(key for key in state if after is None or key > after)
    assert page(state, after=after, limit=limit) == behind[:limit]


def test_a_large_state_is_listed_in_steps_and_as_it_was_at_the_first() -> None:
    state = {f"{number * 7_919 % 100_003:06}": None for number in range(100_003)}
    steps = page_of(state, after="000009", limit=3)
    next(steps)
    state.clear()
    *more, found = steps
    assert len(more) > 5
    assert found == ["000010", "000011", "000012"]


@pytest.mark.parametrize("after", [None, "", "b", "é", "\U0001f600"])
def test_a_table_on_disk_has_the_same_order(after: str | None) -> None:
    table = StoredTable(OrderedStore())
    table.update(dict.fromkeys(["", "b", "a", "é", "\uffee", "\U0001f600", "ba"], b"value"))
    assert page(table, after=after, limit=4) == page(dict(table), after=after, limit=4)
