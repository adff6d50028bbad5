"""An older program changes a value, and what it doesn't know of it stays."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.core.keyed_state.unknown_fields import has_unknown, keep_unknown

NEW = {"name": "ada", "tags": ["x"], "title": "Dr"}
"""A person as a newer program stores it; the older one does not know `title`."""


def old(person: dict[str, object], **changes: object) -> dict[str, object]:
    return {name: value for name, value in (person | changes).items() if name != "title"}


@pytest.mark.parametrize(
    ("stored", "read", "written", "kept"),
    [
        (NEW, old(NEW), old(NEW, name="ben"), NEW | {"name": "ben"}),
        ({"who": NEW}, {"who": old(NEW)}, {"who": old(NEW, tags=[])}, {"who": NEW | {"tags": []}}),
        ({"a": 1, "b": NEW}, {"a": 1, "b": old(NEW)}, {"a": 2}, {"a": 2}),
        ([NEW, {"name": "ben", "title": "Sir"}], [old(NEW), {"name": "ben"}], [{"name": "ben"}], None),
        ([NEW], [old(NEW)], [{"name": "new"}, old(NEW, tags=["y"])], [{"name": "new"}, NEW | {"tags": ["y"]}]),
        (["tag", 1, "unknown"], ["tag", 1], ["tag", 2], ["tag", 2, "unknown"]),
    ],
    ids=["field", "nested", "deleted", "removed_from_list", "added_to_list", "struct_as_list"],
)
def test_unknown_fields_stay(stored: object, read: object, written: object, kept: object) -> None:
    assert has_unknown(stored, read)
    assert keep_unknown(stored, read, written) == (kept or [{"name": "ben", "title": "Sir"}])


scalars = st.integers(0, 3) | st.sampled_from("ab")
values = scalars | st.lists(scalars | st.lists(scalars, max_size=3), max_size=3)
values |= st.dictionaries(st.sampled_from("ab"), values)


@given(values, values)
def test_what_a_program_knows_is_what_it_wrote(before: object, after: object) -> None:
    assert not has_unknown(before, before)
    assert keep_unknown(before, before, after) == after
