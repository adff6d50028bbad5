"""Bodies that are read strictly: a field that nobody knows is an error, wherever its struct stands."""

from collections.abc import Sequence
from typing import Any, ClassVar

import msgspec
import pytest

from ropewalk.http.json_bodies import body_decoder
from ropewalk.http.problems import Problem


class Pay(msgspec.Struct, frozen=True, tag=True):
    cents: int
    note: str = ""


class Stop(msgspec.Struct, frozen=True, tag=True):
    why: str = ""


class Strict(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    cents: int = 0


class Open(msgspec.Struct, frozen=True, tag=True):
    allows_other_fields: ClassVar[bool] = True
    cents: int = 0


@pytest.mark.parametrize(
    ("kind", "body", "read"),
    [
        (Pay, b'{"cents": 1}', Pay(1)),
        (Pay, b'{"type": "Pay", "cents": 1, "note": "a"}', Pay(1, "a")),
        (Pay | Stop, b'{"type": "Stop"}', Stop()),
        (list[Pay], b'[{"cents": 1}, {"cents": 2}]', [Pay(1), Pay(2)]),
        (list[Pay | Stop], b'[{"type": "Stop", "why": "a"}]', [Stop("a")]),
        (Strict, b"{}", Strict()),
        (Open, b'{"cents": 1, "niote": "a"}', Open(1)),
        (Open | Stop, b'{"type": "Open", "niote": "a"}', Open()),
        (list[str], b'["a"]', ["a"]),
    ],
)
def test_what_is_read_is_of_the_type_itself(kind: Any, body: bytes, read: object) -> None:
    found = body_decoder(kind)(body)
    assert found == read
    assert type(found) is type(read)


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (Pay, b'{"cents": 1, "niote": "a"}'),
        (Pay | Stop, b'{"type": "Stop", "niote": "a"}'),
        (list[Pay], b'[{"cents": 1}, {"cents": 2, "niote": "a"}]'),
        (list[Pay | Stop], b'[{"type": "Stop", "niote": "a"}]'),
        (Sequence[Pay], b'[{"cents": 1, "niote": "a"}]'),
        (Strict, b'{"niote": "a"}'),
    ],
)
def test_a_field_that_is_misspelt_is_refused(kind: Any, body: bytes) -> None:
    with pytest.raises(Problem, match="unknown field `niote`") as refused:
        body_decoder(kind)(body)
    assert refused.value.status == 422


@pytest.mark.parametrize(
    ("body", "status"), [(b"{", 400), (b'{"cents": 1, "note": "\xff"}', 400), (b'{"cents": "1"}', 422), (b"{}", 422)]
)
def test_what_is_no_such_message_is_refused(body: bytes, status: int) -> None:
    with pytest.raises(Problem) as refused:
        body_decoder(Pay)(body)
    assert refused.value.status == status


TEXT = '[{"cents": 1, "note": "José"}]'


@pytest.mark.parametrize(
    "body",
    [
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        b"\xfe\xff" + TEXT.encode("utf-16-be"),
        TEXT.encode() + b"\r\n\x1a",
        TEXT.encode() + b"\x00",
    ],
)
def test_a_body_is_read_however_it_was_saved(body: bytes) -> None:
    assert body_decoder(list[Pay])(body) == [Pay(1, "José")]


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (b"", "it is empty"),
        (TEXT.encode("cp1252"), "The byte 0xe9 on line 1 is not UTF-8"),
        (TEXT.replace('"', "\u201d").encode(), "line 1, column 3, and found '\u201d'"),
        (b"cents,note\n1,a\n", "line 1, column 1, and found 'c'"),
        (b'[{"cents": 1}\n', "line 1, column 14, and found the end"),
        (TEXT.encode("utf-16")[:-1], "on line 1 is not UTF-16"),
        (TEXT.encode("utf-16-le"), "is not UTF-8"),
    ],
)
def test_a_body_that_is_not_json_names_the_cause(body: bytes, cause: str) -> None:
    with pytest.raises(Problem, match=cause):
        body_decoder(list[Pay])(body)
