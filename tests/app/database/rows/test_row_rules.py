"""Every rule of a row's class holds at each change, as if its library had validated the row."""

import dataclasses
import html
import random
from contextlib import nullcontext
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated

import msgspec
import pydantic
import pytest
import sqlmodel
from pydantic import AfterValidator, BaseModel, Field, field_validator, model_validator

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError, Stored
from ropewalk.app.node.serving.revalidation import check_exported
from tests.app.database.rows.test_row_types import Escaped, class_of, table_of
from tests.app.state_machine.deploys.test_deploys import machine_of, version

pytestmark = pytest.mark.filterwarnings("ignore::pydantic.PydanticDeprecatedSince20")

NUMBERS = ("a", "b", "c", "d")
FIRST = {"id": 1, "a": 1, "b": 2, "c": 3, "d": 4, "total": 0, "code": "ab", "text": "x&", "tags": ["x<"]}
INPUTS = {
    **dict.fromkeys(NUMBERS, range(-1, 8)),
    "code": ["AB", "cd", "Ef", "too long"],
    "text": ["x&", "<y", "zz", "too long"],
    "tags": [[], ["x<", "y>"], ["y>"]],
}
DECORATORS = ("info", "wrap", "values", "kwargs", "before", "after", "around", "root")
STYLES = {
    "model": (*DECORATORS, "post_init"),
    "sqlmodel": (*DECORATORS, "post_init"),
    "pydantic_dataclass": ("info", "wrap", "values", "after", "post_init"),
    "dataclass": ("info", "values", "after", "post_init"),
    "struct": ("info", "values", "after", "post_init"),
}


def require(holds, result=None):
    if not holds:
        raise ValueError("broken rule")
    return result


def ordering_rule(style, low, high):
    """Return a decorated validator which demands that one field is not above another."""

    def of_field(value, others):
        return require(others.get(low, value) <= value, value)

    def of_fields(cls, fields):
        return require(fields[low] <= fields[high], fields)

    def of_row(row):
        return require(getattr(row, low) <= getattr(row, high), row)

    return {
        "info": field_validator(high)(lambda value, info: of_field(value, info.data)),
        "wrap": field_validator(high, mode="wrap")(lambda value, inner, info: of_field(inner(value), info.data)),
        "values": pydantic.validator(high)(lambda value, values: of_field(value, values)),
        "kwargs": pydantic.validator(high)(lambda value, **kwargs: of_field(value, kwargs["values"])),
        "before": model_validator(mode="before")(of_fields),
        "after": model_validator(mode="after")(of_row),
        "around": model_validator(mode="wrap")(lambda fields, inner: of_row(inner(fields))),
        "root": pydantic.root_validator(skip_on_failure=True)(of_fields),
    }[style]


def generated_class(kind, seed, built_as=None):
    """Return a class with random bounds, transformations, rules over two fields, and a derived field."""
    rng, built_as = random.Random(seed), built_as or kind
    base = {"model": BaseModel, "sqlmodel": sqlmodel.SQLModel}.get(built_as)
    short = Annotated[str, Field(max_length=3)]
    hints = {"id": int} | {name: rng.choice([int, Annotated[int, Field(ge=0)]]) for name in NUMBERS}
    hints |= {
        "total": int,
        "code": rng.choice([str, short, Annotated[short, AfterValidator(str.lower)]]),
        "text": rng.choice([str, Escaped, Annotated[short, AfterValidator(lambda text: f"hash:{text}")]]),
        "tags": rng.choice([list[str], list[Escaped]]),
    }
    rules = {style: sorted(rng.sample(NUMBERS, 2)) for style in rng.sample(STYLES[kind], rng.randrange(4))}
    members = {f"rule_{style}": ordering_rule(style, *pair) for style, pair in rules.items() if style in DECORATORS}
    if rng.random() < 0.5:
        members["needs_a"] = pydantic.validator("text")(lambda text, values: require(values.get("a") != 0, text))

    def hook(row, *_):
        low, high = rules["post_init"]
        row.total = require(getattr(row, low) <= getattr(row, high), row.a + row.d)

    if "post_init" in rules:
        members["model_post_init" if base else "__post_init__"] = hook
    if built_as == "struct":
        return msgspec.defstruct("Row", list(hints.items()), namespace=members)
    members |= {"__annotations__": hints, "__module__": __name__}
    if base:
        return type(base)("Row", (base,), members)
    return (dataclasses if built_as == "dataclass" else pydantic.dataclasses).dataclass(type("Row", (), members))


def replaced(row, changes):
    if isinstance(row, BaseModel):
        return row.model_copy(update=changes)
    return (msgspec.structs if isinstance(row, msgspec.Struct) else dataclasses).replace(row, **changes)


def fields_of(row):
    return {name: getattr(row, name) for name in FIRST}


@pytest.mark.parametrize("kind", STYLES)
@pytest.mark.parametrize("seed", range(20))
def test_a_change_is_accepted_exactly_if_the_library_accepts_its_inputs(kind, seed):
    rng, row_type, inputs = random.Random(seed), generated_class(kind, seed), FIRST
    # Ropewalk never sees this class. It gets each field's latest input, so it transforms every value once.
    library = pydantic.TypeAdapter(generated_class(kind, seed, "dataclass" if kind == "struct" else kind))
    with table_of(row_type, derived=["total"]) as (table, do, read):

        def apply(changes, copies):
            try:
                do(lambda: table.put(replaced(table[1], changes))) if copies else do(**changes)
            except Refuse as refusal:
                return refusal.code
            except ValueError as error:
                # `replace` runs `__post_init__` in the command itself.
                return "invalid_row" if copies and error.args == ("broken rule",) else error
            return "accepted"

        do(lambda: table.add(row_type(**FIRST)))
        for _ in range(20):
            changes = {name: rng.choice(INPUTS[name]) for name in rng.sample(sorted(INPUTS), rng.randint(1, 2))}
            try:
                library.validate_python(inputs | changes)
                expected, inputs = "accepted", inputs | changes
            except ValueError:
                expected = "invalid_row"
            # Pydantic itself validates all fields of its dataclasses again in `replace`.
            copies = kind != "pydantic_dataclass" and rng.random() < 0.4
            assert apply(changes, copies) == expected, (inputs, changes)
            assert do(lambda: fields_of(table[1])) == fields_of(library.validate_python(inputs)), (changes, copies)
        assert fields_of(read()) == fields_of(library.validate_python(inputs))


class Show(BaseModel):
    id: int = 1
    sold: int = 0
    seats: int = 10


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("style", ["values", "after"])
def test_a_stored_row_that_breaks_a_rule_is_read_reported_and_corrected(style, partitions):
    def deploy(row_type):
        app = App("hall")
        shows = app.table(row_type, name="Show", derived=[])

        @app.command
        def sell(sold: int) -> None:
            (shows.get(1) or shows.add(row_type())).sold = sold

        @app.query
        def look() -> row_type:
            return shows[1]

        return app, look.call_sync, sell.call_sync

    def warnings():
        test.advance(seconds=5)
        return [each for one in test._partitions[:partitions] for each in one.machine.warnings]

    strict = type("Strict", (Show,), {"rule": ordering_rule(style, "sold", "seats")})
    (old, _, oversell), (new, look, sell) = deploy(Show), deploy(strict)
    with old.test(partitions=partitions) as test:
        oversell(11)
        test.restart(new)
        assert ["such as 1." in each for each in warnings()] == [True]
        assert look().sold == 11
        with pytest.raises(Refuse, match="broken rule"):
            sell(12)
        sell(10)
        assert not warnings()


def test_a_validator_with_values_transforms_once_and_hooks_see_that_result():
    class Line(BaseModel):
        id: int = 1
        rate: int = 100
        units: int = 1
        cents: int
        total: int = 0
        convert = pydantic.validator("cents")(lambda amount, values: amount * values["rate"])

        def model_post_init(self, _):
            self.total = require(self.cents < 1000, self.cents * self.units)

    with table_of(Line, derived=["total"]) as (table, do, read):
        do(lambda: table.add(Line(cents=2)))
        do(units=3)
        with pytest.raises(Refuse, match="`cents` can't be derived"):
            do(rate=10)
        assert read() == Line(cents=2, units=3)


class Comment(msgspec.Struct, frozen=True):
    text: Escaped


class Post(msgspec.Struct):
    id: int
    title: Escaped = ""
    author: Annotated[str, AfterValidator(str.lower)] = ""
    comments: list[Comment] = []


def test_a_struct_is_transformed_once_as_argument_copy_and_restored_row():
    app = App("posts")
    posts = app.table(Post)

    @app.command
    def save(post: Post) -> str:
        return posts.put(post).author

    @app.command
    def copy() -> Post:
        return posts.add(replaced(posts[1], {"id": 2, "comments": [*posts[1].comments, Comment("b<")]}))

    @app.command(needs="admin")
    def restore(post: Stored[Post]) -> None:
        posts.add(post)

    with app.test() as test:
        assert save.call_sync(Post(1, "a&", "Ada", [Comment("a<")])) == "ada"
        save.call_sync(second := copy.call_sync())
        restore.call_sync(replaced(second, {"id": 3}))
        comments = [Comment(html.escape(each)) for each in ("a<", "b<")]
        assert test.rows(posts) == [Post(key, "a&amp;", "ada", comments[:key]) for key in (1, 2, 3)]
    with pytest.raises(Refuse, match="validated_twice"):
        check_exported(app.code, save, msgspec.json.encode({"post": second}))


def test_a_nested_struct_is_transformed_once_as_a_constant_or_a_dict():
    welcome = Comment("a&")
    with table_of(Post) as (table, do, read):
        do(lambda: table.add(Post(1, comments=[welcome])))
        for key in range(2, 40):
            do(lambda key=key: table.add(Post(key, comments=[Comment("b&")])))
        do(lambda: table[1].comments.extend([welcome, {"text": "a&"}]))
        assert read().comments == [Comment("a&amp;")] * 3


def test_a_struct_value_of_unclear_origin_is_refused():
    row_type = class_of("struct", "Row", {"id": int, "x": Annotated[int, AfterValidator(lambda x: x * 2)]})
    with table_of(row_type) as (table, do, _):
        do(lambda: table.add(row_type(1, 2)))
        with pytest.raises(Refuse, match="`x` may be new or copied"):
            do(lambda: table.add(replaced(table[1], {"id": 2})))


def test_a_struct_that_was_stored_without_its_validator_is_kept_and_reported():
    first, new = version(("author", str)), App("shop")
    posts = new.table(Post, name=first.table.definition.name)
    posts.unique("author")
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, "Ada")))
        test.restart(new)
        assert test.rows(posts) == [Post(1, author="Ada")]
        assert "such as 1." in machine_of(test).warnings[0]


class Seat(sqlmodel.SQLModel, table=True):
    __table_args__ = (
        sqlmodel.UniqueConstraint("row", "place"),
        sqlmodel.Index("first_rows", "row", unique=True, sqlite_where=sqlmodel.text("place = 0")),
    )
    id: int = sqlmodel.Field(primary_key=True)
    code: str | None = sqlmodel.Field(None, unique=True)
    holder: str | None = sqlmodel.Field(None, unique=True, index=True)
    row: int = 1
    place: int | None = None


@pytest.mark.parametrize("taken", [{"code": "a"}, {"holder": "ada"}, {"place": 1}])
def test_the_unique_columns_of_sqlmodel_are_enforced(taken):
    with table_of(Seat, unenforced=["first_rows"]) as (table, do, _):
        do(lambda: [table.add(each) for each in (Seat(id=1), Seat(id=2, **taken))])
        for change in (lambda: do(**taken), lambda: do(lambda: table.add(Seat(id=3, **taken)))):
            with pytest.raises(Refuse, match="unique index"):
                change()


@pytest.mark.parametrize("partitions", [1, 3])
def test_stored_duplicates_of_a_unique_column_are_read_and_reported(partitions):
    first, new = version(("code", str | None)), App("shop")
    seats = new.table(Seat, name=first.table.definition.name, unenforced=["first_rows"])
    seats.unique("holder")

    @new.command
    def label(id: int, code: str) -> None:
        seats.put(Seat(id=id, code=code))

    def warnings():
        test.advance(seconds=120)
        return " ".join(each for one in test._partitions[:partitions] for each in one.machine.warnings)

    with first.app.test(partitions=partitions) as test:
        first.do(lambda: [first.table.add(first.row(key, "a")) for key in (1, 2)])
        test.restart(new)
        assert "unique index unique__code" in warnings()
        assert [each.code for each in test.rows(seats)] == ["a", "a"]
        label.call_sync(3, "c")
        label.call_sync(2, "b")
        assert not warnings()
        with pytest.raises(Refuse, match="unique index"):
            label.call_sync(4, "a")
    assert [each.name for each in seats.definition.indexes] == ["unique__code", "unique__row__place", "by_holder"]


class Checked(sqlmodel.SQLModel, table=True):
    __table_args__ = (
        sqlmodel.CheckConstraint("0 <= sold and sold<=capacity"),
        sqlmodel.CheckConstraint("sold / 2 = 7 OR id = 1"),
    )
    id: int = sqlmodel.Field(1, primary_key=True)
    sold: int = 0
    seats: int | None = sqlmodel.Field(10, sa_column_kwargs={"name": "capacity"})
    rate: float = sqlmodel.Field(0.1, sa_column_args=[sqlmodel.CheckConstraint("rate <= 0.1")])


def test_check_constraints_that_compare_numbers_are_enforced_and_others_are_named():
    with pytest.raises(AppUsageError, match="OR id = 1"), table_of(Checked):
        pass
    with table_of(Checked, unenforced=["sold / 2 = 7 OR id = 1"]) as (table, do, read):
        with pytest.raises(Refuse, match="sold<=capacity`"):
            do(lambda: table.add(Checked(sold=11)))
        do(lambda: table.add(Checked(sold=10)))
        for change in {"sold": -1}, {"seats": 9}, {"rate": 0.11}:
            with pytest.raises(Refuse, match="CHECK"):
                do(**change)
        do(sold=11, seats=None)
        assert read().sold == 11


class Stay(sqlmodel.SQLModel, table=True):
    __table_args__ = (
        sqlmodel.CheckConstraint("state IN ('open', 'paid')"),
        sqlmodel.CheckConstraint("state <> 'paid' OR paid_at IS NOT NULL"),
        sqlmodel.CheckConstraint("arrives < leaves AND refund + 0.1 <= 0.3"),
        sqlmodel.CheckConstraint("code = 'A'"),
        sqlmodel.Index("one_open", "code", unique=True, sqlite_where=sqlmodel.text("state = 'open'")),
        sqlmodel.Index("one_paid", "code", unique=True, sqlite_where=sqlmodel.text("state = 'paid'")),
    )
    id: int = sqlmodel.Field(1, primary_key=True)
    state: str = "open"
    paid_at: datetime | None = None
    arrives: date = date(2027, 1, 1)
    leaves: date = date(2027, 1, 2)
    refund: Decimal = Decimal("0.2")
    code: str = sqlmodel.Field("a", sa_type=sqlmodel.String(collation="NOCASE"))


def test_check_constraints_on_texts_nulls_dates_and_sums_hold_when_a_command_returns():
    with table_of(Stay, unenforced=["code = 'A'", "one_open", "one_paid"]) as (table, do, read):
        do(lambda: setattr(table.add(Stay(state="")), "state", "open"))
        for change in {"state": "x"}, {"state": "paid"}, {"leaves": date(2027, 1, 1)}, {"refund": 0.21}:
            with pytest.raises(Refuse, match="CHECK"):
                do(**change)
        do(state="paid", paid_at=datetime.fromisoformat("2027-01-01T00:00Z"))
        assert read().state == "paid"


@pytest.mark.parametrize("states", [["open"], ["open", "paid"]])
def test_partial_unique_indexes_are_named_until_all_are_declared(states):
    stays = (app := App("hotel")).table(Stay, unenforced=["code = 'A'"])
    for state in states:
        stays.unique("code", name=state, where=lambda row, state=state: row.state == state)
    with nullcontext() if "paid" in states else pytest.raises(AppUsageError, match="one_paid"), app.test():
        assert "paid" in states


def test_a_stored_row_that_breaks_a_check_constraint_is_read_and_reported():
    first, new = version(("sold", int)), App("shop")
    shows = new.table(Checked, name=first.table.definition.name, unenforced=["sold / 2 = 7 OR id = 1"])
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 11)))
        test.restart(new)
        assert [each.sold for each in test.rows(shows)] == [11]
        assert "such as 1." in machine_of(test).warnings[0]
