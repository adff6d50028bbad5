"""Each value is validated once and kept whole, however it gets into a row or an argument, also across a deploy."""

import dataclasses
import html
from collections import deque
from datetime import date, datetime, time
from itertools import count
from typing import Annotated, Any

import msgspec
import pydantic
import pytest
import sqlmodel
from pydantic import BaseModel, Field

from ropewalk import App, Refuse
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.errors import AppUsageError
from ropewalk.errors import Rejected
from tests.app.database.rows.test_row_types import KINDS, PRAGUE, Escaped, Right, class_of, received, table_of
from tests.app.state_machine.deploys.test_deploys import version


class Member(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(1, primary_key=True)
    name: Escaped = sqlmodel.Field("", alias="fullName")
    born: date | None = None
    club: int | None = sqlmodel.Field(None, foreign_key="club.id")


class Club(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(1, primary_key=True)
    members: list[Member] = sqlmodel.Relationship()


def returned(hint, value):
    app = App("results")

    @app.command
    def echo(given: hint) -> hint:
        return given

    with app.test():
        return echo.call_sync(value)


def escape(row):
    row.text, row.tags = html.escape(row.text), [html.escape(each) for each in row.tags]


@pytest.mark.parametrize("kind", KINDS)
def test_a_change_renews_a_timestamp_but_no_salted_hash_or_key(kind):
    clock = count(1)

    def hook(row):
        row.id = row.updated = next(clock)
        row.word = f"{row.updated}:{row.word}" if isinstance(row.word, str) else ""

    row_type = class_of(kind, "Row", {"id": int, "updated": int, "word": str, "likes": int}, hook)
    with table_of(row_type, derived=["updated"]) as (table, do, read):
        do(lambda: table.add(row_type(id=0, updated=0, word="a", likes=0)))
        do(likes=0)
        assert read().updated == 1
        do(likes=1)
        assert read().updated == read().updated > 1
        assert (read().id, read().word) == (1, "1:a")


@pytest.mark.parametrize("validates_assignment", [False, True])
def test_each_item_is_escaped_once(validates_assignment):
    class Post(BaseModel, validate_assignment=validates_assignment):
        id: int = 1
        tags: list[Escaped]

    with table_of(Post) as (table, do, read):
        do(lambda: ((post := Post(tags=["&"])).tags.append("<"), table.add(post)))
        do(lambda: table.put(table[1].model_copy(update={"tags": [*table[1].tags, ">"]})))
        assert read() == Post(tags=["&", "<", ">"])
        do(tags=["<<"])
        assert read() == Post(tags=["<<"])


def test_a_nested_struct_is_not_initialized_again():
    inner = class_of("struct", "Inner", {"text": str, "tags": list[str]}, escape)
    outer = class_of("dataclass", "Outer", {"id": int, "items": list[inner]}, lambda _: None)
    with table_of(outer, derived=[]) as (table, do, read):
        do(lambda: table.add(outer(1, [inner("&", [])])))
        do(lambda: table[1].items.append(inner("<", [])))
        assert [each.text for each in read().items] == ["&amp;", "&lt;"]


def test_a_dataclass_with_annotated_validators_is_validated_once():
    note = class_of("dataclass", "Note", {"id": int, "title": Escaped, "text": Escaped})
    with table_of(note) as (table, do, read):
        do(lambda: table.add(note(1, "&", text="&")))
        do(lambda: table.put(dataclasses.replace(table[1], text="<")))
        assert read() == note(1, "&amp;", "&lt;")


def test_an_argument_that_is_changed_before_and_after_the_call_is_validated_once():
    app, post = App("posts"), class_of("pydantic", "Post", {"id": int, "text": Escaped, "tags": list[Escaped]})
    posts = app.table(post)

    @app.command
    def add(given: post) -> None:
        given.tags.append("<")
        posts.add(given)

    sent = post(id=1, text="", tags=["&"])
    sent.text = ">"
    with app.test() as test:
        add.call_sync(sent)
        assert test.rows(posts) == [post(id=1, text=">", tags=["&", "<"])]
    assert sent.tags == ["&amp;"]


@pytest.mark.parametrize(
    "make", [lambda fields: Member(**fields), lambda fields: Member.model_validate(fields), dict]
)
def test_a_sqlmodel_table_is_validated_once_as_row_argument_and_result(make):
    fields = {"fullName": "&", "born": "2020-01-02"}
    with table_of(Member, references={"club": None}) as (table, do, read):
        do(lambda: table.add(Member(**fields) if make is dict else make(fields)))
        found = [read()]
    found += [each for _, each in received(Member, [make(fields)])]
    found += [returned(Member, make(fields)), *returned(list[Member], [make(fields)])]
    assert [(type(each), each.name, each.born) for each in found] == [(Member, "&amp;", date(2020, 1, 2))] * 8


def test_a_caller_cannot_exempt_a_field_from_validation():
    with pytest.raises(Refuse, match="reserved"):
        returned(list[Member], [{"name": "<", "$unset": ["name"]}])


def test_a_stored_deque_keeps_its_bound():
    stored = b'{"$ropewalk":"bounded","$value":[1],"maxlen":2} '
    assert repr(RowCodec(deque[int]).load(stored)) == "deque([1], maxlen=2)"


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("bad", [{"a": -1}, {"b": [-1]}])
def test_the_bounds_of_both_libraries_hold_in_one_class(kind, bad):
    hints = {"id": int, "a": Annotated[int, Field(ge=0)], "b": list[Annotated[int, msgspec.Meta(ge=0)]]}
    row_type, good = class_of(kind, "Row", hints), {"id": 1, "a": 0, "b": [0]}
    with table_of(row_type) as (table, do, _):
        do(lambda: table.add(row_type(**good)))
        for change in (lambda: do(**bad), lambda: do(lambda: table.put(row_type(**good | bad)))):
            with pytest.raises(Refuse, match="invalid_row"):
                change()
    with pytest.raises(Refuse, match="invalid_argument"):
        returned(row_type, good | bad)


def test_a_relationship_is_refused_and_not_lost():
    with table_of(Club) as (table, do, _):
        do(lambda: table.add(Club()))
        with pytest.raises(AppUsageError, match="relationship `members`"):
            do(lambda: table[1].members.append(Member()))


def test_a_computed_field_follows_its_row_and_is_not_stored():
    class Square(BaseModel, extra="forbid"):
        id: int = 1
        side: int

        @pydantic.computed_field
        def area(self) -> int:
            return self.side**2

    with table_of(Square) as (table, do, read):
        do(lambda: table.add(Square(side=2)))
        do(side=3)
        row = read()
    assert row.area == returned(Square, row).area == 9
    assert b"area" not in table.definition.codec.dump(row)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (deque[int], deque([1], maxlen=2)),
        (time, time(9, tzinfo=PRAGUE)),
        (dict[tuple[int, str], int], {(1, "a,b"): 2}),
        (dict[Right, int], {Right.READ | Right.WRITE: 2}),
    ],
)
def test_values_without_a_json_form_are_kept(hint, value):
    row_type = class_of("pydantic", "Row", {"id": int, "x": hint})
    with table_of(row_type) as (table, do, read):
        do(lambda: table.add(row_type(id=1, x=value)))
        found = read()
    assert {repr(each.x) for _, each in received(row_type, [found])} == {repr(value)}


def test_a_result_does_not_lose_the_zone_of_a_time():
    with pytest.raises(AppUsageError, match="zone of a time"):
        returned(list[time], [time(9, tzinfo=PRAGUE)])


def test_a_parameter_of_any_type_keeps_its_types():
    assert {each["day"] for _, each in received(dict[str, Any], [{"day": date(2020, 1, 2)}])} == {date(2020, 1, 2)}


@pytest.mark.parametrize("bound", [Field(max_length=1), msgspec.Meta(max_length=1)])
def test_bounds_hold_for_arguments_whose_json_is_ambiguous(bound):
    with pytest.raises(Refuse, match="invalid_argument"):
        returned(Annotated[list[str | date], bound], [date.min, "a"])


@pytest.mark.parametrize("encoding", ["base64", "hex"])
def test_encoded_bytes_are_decoded_once(encoding):
    class File(BaseModel, ser_json_bytes=encoding):
        content: bytes

    assert returned(File, File(content=b"\xffabc")).content == b"\xffabc"
    row_type = class_of("pydantic", "Row", {"id": int, "x": pydantic.Base64Bytes})
    with table_of(row_type) as (table, do, read):
        do(lambda: table.add(row_type(id=1, x=b"")))
        do(x=b"\xffabcd")
        assert read().x == b"\xffabcd"


def test_a_derived_default_stays_unset():
    class Patch(BaseModel, validate_default=True):
        note: Annotated[str | None, pydantic.AfterValidator(lambda text: text or "")] = None

    assert [(each.note, each.model_fields_set) for _, each in received(Patch, [Patch()])] == [("", set())] * 5


Debit, Credit = (class_of("dataclass", name, {"cents": int}) for name in ("Debit", "Credit"))


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (Debit, Credit | Debit, Debit(5)),
        (list[Debit], list[Credit] | list[Debit], [Debit(5)]),
        (date, str | date, date(2020, 1, 2)),
    ],
)
def test_a_wider_union_keeps_the_class_of_stored_values(old, new, value):
    first, second = version(("x", old)), version(("x", new))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, value)))
        test.restart(second.app)
        assert second.do(lambda: second.table[1].x) == value
        test.advance(seconds=5)
        assert test.rows(second.table)[0].x == value


@pytest.mark.parametrize(
    ("value", "new", "converted"),
    [
        (datetime.fromisoformat("2020-01-02"), pydantic.AwareDatetime, "2020-01-02T00:00:00Z"),
        ("Ada", Annotated[str, pydantic.StringConstraints(to_lower=True)], "ada"),
        (" ada", Annotated[str, pydantic.AfterValidator(lambda text: text.strip())], "ada"),
    ],
)
@pytest.mark.usefixtures("table_options")
def test_a_new_rule_that_stored_values_break_needs_an_upgrade(value, new, converted):
    def convert(row):
        return {**row, "x": converted}

    def deploy(hint, **changes):
        return version(("x", Annotated[hint, Field()]), index=lambda table: table.unique("x"), **changes)

    first, last = deploy(type(value)), deploy(new, upgrade=convert)
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, value)))
        with pytest.raises(Rejected, match=r"`x`.*convert="):
            test.restart(deploy(new).app)
        test.restart(last.app)
        assert msgspec.to_builtins(test.rows(last.table)[0].x) == converted
