"""Two programs' digests are compared only where both encode alike."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

import msgspec

from ropewalk.core.schema_fingerprint import fields_of, fingerprint, is_immutable, module_of


def struct(**fields: type) -> type:
    return msgspec.defstruct("Order", list(fields.items()))


def test_a_new_field_changes_the_fingerprint_and_a_docstring_does_not() -> None:
    order = struct(seat=str)
    documented = msgspec.defstruct("Renamed", [("seat", str)], namespace={"__doc__": "An order."})
    assert fingerprint(order) == fingerprint(struct(seat=str)) != fingerprint(struct(seat=str, title=str))
    assert fingerprint(order) != b""
    assert fingerprint(list[documented]) == fingerprint(list[msgspec.defstruct("Renamed", [("seat", str)])])  # type: ignore[valid-type]


def test_a_field_that_is_called_title_counts() -> None:
    assert fingerprint(struct(title=str)) != fingerprint(struct(title=int))


def test_what_changes_the_bytes_and_no_field_changes_only_the_fingerprint() -> None:
    fields = [("seat", str, ""), ("row", int, 0)]
    order = msgspec.defstruct("Order", fields)
    moved = msgspec.defstruct("Order", fields[::-1])
    shorter = msgspec.defstruct("Order", fields, omit_defaults=True)
    assert len({fingerprint(each) for each in (order, moved, shorter)}) == 3
    assert len({fields_of(each) for each in (order, moved, shorter)}) == 1


def test_a_default_changes_no_fingerprint() -> None:
    one, other = (msgspec.defstruct("Order", [("seats", frozenset[str], frozenset(each))]) for each in ("ab", "c"))
    assert fingerprint(one) == fingerprint(other) != fingerprint(struct(seats=str))


def test_a_type_that_can_not_be_described_has_none() -> None:
    assert fingerprint(Mapping[bytes, complex]) == b""


@dataclass
class Comment:
    replies: "list[Comment]"  # noqa: UP037


def test_a_dataclass_may_contain_itself() -> None:
    assert fingerprint(Comment) not in (b"", fingerprint(struct(replies=list)))


def test_the_module_of_a_function_with_arguments_is_its_own() -> None:
    assert module_of(partial(partial(fingerprint), int)) == "ropewalk.core.schema_fingerprint"


class Row(msgspec.Struct, frozen=True):
    seats: tuple[str, ...] = ()
    behind: "Row | None" = None  # noqa: UP037


class Purse(msgspec.Struct):
    cents: int = 0


def test_a_type_is_immutable_if_all_that_it_holds_is() -> None:
    for each in (int, str | None, Row, tuple[Row, int], frozenset[bytes], Row | int):
        assert is_immutable(each), each
    for each in (Purse, list[int], dict[str, int], tuple[Row, Purse], tuple[Purse, ...], struct(seats=list), object):
        assert not is_immutable(each), each
