"""Generated code, and arguments that are kept decoded, give what the general code and release 0.3.0 give."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import UUID4, AfterValidator, AwareDatetime, BaseModel, ConfigDict, Field, TypeAdapter, create_model

from ropewalk import App, Refuse
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.tables.plan import TablePlan
from tests.app import seeded_calls
from tests.app.bank import KINDS, row_type


class Note(BaseModel):
    id: str
    tags: list[str] = []
    votes: Annotated[int, Field(ge=0)] = 0


class Sparse(msgspec.Struct, omit_defaults=True, rename="upper"):
    size: int = 0


class Tagged(msgspec.Struct, tag=True, array_like=True):
    size: int = 0


Color = Enum("Color", {"RED": "a", "BLUE": "b"})
TYPES = [
    *(str, int, bool, float, Decimal, date, datetime, timedelta, UUID, bytes, Color, int | None, list[int]),
    *(Literal["a", "b"], Literal[1, "a"], Literal["a"] | None, UUID4, AwareDatetime),
    Annotated[int, Field(gt=0, le=2)] | None,
    Annotated[int | None, Field(ge=1, lt=2)],
    Annotated[int, Field(multiple_of=2)],
    Annotated[int, msgspec.Meta(gt=1)] | None,
    Annotated[float, Field(ge=0, lt=1.5)],
    Annotated[str, Field(min_length=1, max_length=2)],
    Annotated[str, Field(pattern="^a")],
    Annotated[Decimal, Field(ge=0, decimal_places=2)],
    Annotated[Decimal, Field(gt=0.1, max_digits=2)],
    Annotated[Decimal, Field(max_digits=3, decimal_places=2)],
    Annotated[list[int], Field(min_length=1)] | None,
    *(list[Annotated[int, Field(gt=1)]], list[Annotated[int, msgspec.Meta(gt=1)]], list[list[int | None]]),
    *(time, Note, Note | None, list[Note], list[Decimal], Sparse, list[Tagged]),
]
VALUES = [
    *(None, True, 0, 1, 2, 3, -1, 2**70, 0.0, 1.5, float("nan"), "", "a", "b", "é€", "abc", "\ud800", "$ropewalk"),
    *map(Decimal, ("0.1", "1.50", "1.500", "1.501", "-0.01", "NaN", "1E+5", "1E+2000", "0E-9")),
    *(date(2027, 1, 1), timedelta(1, 2, 3), uuid4(), UUID(int=1), b"a", Color.RED, [1], ["a"]),
    *(datetime(2027, 1, 1, tzinfo=each) for each in (None, UTC, timezone(timedelta(0, 7)), ZoneInfo("Asia/Tokyo"))),
    datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=2))),
    TypeAdapter(datetime).validate_python("2027-01-01T00:00:00.5-03:30"),
    *(time(1, 2, 3, 4), time(1, tzinfo=UTC), Decimal("10"), Decimal("9.99"), Sparse(), Sparse("a"), [Tagged()]),
    *([], [2], [True], (2,), [[1, None]], [["a"]], [Decimal(1)], [Decimal("NaN")], [Note(id="a", tags=["b"])]),
    *(Note(id="a"), Note.model_construct(id="a", votes=-1), [Note.model_construct(id="a", tags=[1])]),
]


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except INVALID as error:
        return type(error)


@pytest.mark.parametrize("kind", [*KINDS, "configured"])
def test_generated_code_encodes_reads_and_accepts_as_the_general_code_does(kind):
    accepted = 0
    for hint in TYPES:
        if hint in (Sparse, list[Tagged]) and kind in ("pydantic", "configured"):
            continue
        try:
            if kind == "configured":
                cls = create_model("Row", __config__=ConfigDict(str_max_length=1), value=(hint, ...))
            else:
                cls = row_type(kind, "Row", value=hint)
            prepared, general = RowCodec(cls, key=["value"]), RowCodec(cls)
        except TypeError:
            assert hint in (UUID4, AwareDatetime)
            continue
        plan = TablePlan(prepared, ["value"], None, prefix=b"", generation=b"", is_migrating=False)
        for value in VALUES:
            row = getattr(cls, "model_construct", cls)(value=value)
            assert plan.dump_valid(row) == (prepared.dump_valid and prepared.dump_valid(row)), (hint, value)
            json = outcome(prepared.dump, row)
            assert json == outcome(general.dump, row), (hint, value)
            if isinstance(json, bytes):
                assert prepared.dump(prepared.load(json)) == json, (hint, value)
                if prepared.dump_valid and (checked := prepared.dump_valid(row)):
                    assert checked == json
                    accepted += 1
                    assert same(general.validated(row, json, {})[0], row)
                    assert same(prepared.load(json), row)
    assert accepted > 30 or kind == "configured"


@pytest.mark.parametrize("kind", seeded_calls.RELEASED)
@pytest.mark.second_tier
def test_replies_and_rows_are_those_of_release_0_3_0(kind):
    assert seeded_calls.digest_of(kind) == seeded_calls.RELEASED[kind]


def notes_app():
    app = App("notes")
    notes = app.table(Note)
    by_tags = notes.index("tags")

    @app.command
    def change(votes: int, tag: str = "", refuses: bool = False) -> Note:
        note = notes.get("a") or notes.add(Note(id="a"))
        note.votes += votes
        note.tags += [tag] if tag else []
        if refuses:
            raise Refuse("no")
        return note

    @app.query
    def tagged(tags: list[str]) -> int:
        return by_tags.find(tags).count()

    return app, change, tagged


def test_a_refused_change_of_a_row_is_not_seen_later():
    app, change, _ = notes_app()
    with app.test():
        change.call_sync(1)
        change.call_sync(1)
        with pytest.raises(Refuse, match="no"):
            change.call_sync(5, "lost", refuses=True)
        assert change.call_sync(1) == Note(id="a", votes=3)


def test_an_indexed_list_that_is_changed_in_place_moves_its_entry():
    app, change, tagged = notes_app()
    with app.test():
        change.call_sync(1, "x")
        change.call_sync(1)
        change.call_sync(1, "y")
        assert [tagged.call_sync(tags) for tags in ([], ["x"], ["x", "y"])] == [0, 0, 1]


def test_a_returned_row_that_is_invalid_is_refused():
    app, change, _ = notes_app()
    with app.test():
        change.call_sync(1)
        with pytest.raises(Refuse) as refused:
            change.call_sync(-2)
        assert refused.value.code == "invalid_row"


def test_an_enqueued_command_validates_its_arguments_when_it_runs():
    app, factor, seen = App("scaled"), [1], []

    @app.command
    def note(value: Annotated[int, AfterValidator(lambda value: value * factor[0])]) -> None:
        seen.append(value)

    @app.command
    def later() -> None:
        note.enqueue(3)
        factor[0] = 2

    with app.test() as test:
        for _ in range(2):
            note.using(key="retried").call_sync(3)
        later.call_sync()
        test.advance(seconds=1)
    assert seen == [3, 6]


def test_arguments_give_the_same_call_however_they_are_spaced_and_ordered():
    _, change, tagged = notes_app()
    assert change.call_from(b'{ "votes" : 1, "tag": "a b\\u0021" }').arguments == b'{"tag":"a b\\u0021","votes":1}'
    assert tagged.call_from(b'{"tags": [ "a", " " ]}').arguments == b'{"tags":["a"," "]}'


def test_the_generated_parser_agrees_with_the_general_one():
    app, parsed = App("parsed"), 0
    texts = [b"1e2000", b"0.12345678901234567890", b"[ 1 ]", b"[" * 70 + b"]" * 70, b'["1e2000"]', b"1.50", b'"."']
    texts += [each for value in VALUES if isinstance(each := outcome(msgspec.json.encode, value), bytes)]
    for number, hint in enumerate([*TYPES, object, list[Decimal]]):

        def take(value: hint, ä: int = 1) -> None: ...

        take.__name__ = f"take_{number}"
        arguments = app.command(take).arguments
        for json in [
            b'{%b"value": %b}' % (more, each) for each in texts for more in (b"", b'"\\u00e4":2,', b'"x":1,')
        ]:
            if usual := arguments.parse_usual(json):
                canonical, values = arguments.accept(json, is_stored=False)
                assert (canonical, repr(sorted(values.items()))) == (usual[0], repr(sorted(usual[1].items())))
                parsed += 1
    assert parsed > 300


def test_a_returned_row_has_the_json_that_pydantic_writes():
    app = App("returned")
    cls = row_type("pydantic", "Row", id=str, amount=Decimal | None, at=datetime, day=date, token=UUID)
    app.table(cls)

    @app.query
    def get() -> cls: ...

    for micros, zone in (0, None), (120_000, UTC), (5, timezone(timedelta(hours=-2))), (0, ZoneInfo("Europe/London")):
        at = (
            datetime(27, 1, 1, 0, 0, 0, micros, zone) if zone is None else datetime(2027, 1, 1, 0, 0, 0, micros, zone)
        )
        row = cls(id='é"\n\x1f\x7f/\u2028', amount=Decimal("1.0E+5"), at=at, day=at.date(), token=uuid4())
        assert get.results._row_encoder is not None
        assert get.results.encode(row, is_valid=True) == row.model_dump_json().encode()
