"""With `derived=`, hooks run once for each change, and only their assignments to the listed fields are stored."""

import dataclasses
import operator
import random
from contextlib import nullcontext
from copy import deepcopy
from datetime import UTC, datetime
from decimal import Decimal
from functools import cached_property, partial
from itertools import count
from types import SimpleNamespace
from typing import Annotated

import msgspec
import pydantic
import pytest
import sqlmodel
from pydantic import AfterValidator, BaseModel, Field, model_validator

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError
from tests.app.database.rows.test_row_rules import replaced, require
from tests.app.database.rows.test_row_types import KINDS, Escaped, class_of, table_of

STYLES = ("after", "before", "wrap", "post_init", "pydantic_dataclass", "dataclass", "struct")
STYLES += ("sqlmodel", "sqlmodel_post_init", "model_construct", "struct_after", "dataclass_after")
RUN_WHEN_STORED = ("sqlmodel", "model_construct", "struct_after", "dataclass_after")
TABLE_NUMBERS = count()


def styled(style, hints, hook):
    """Return a class with a hook, and the function that makes its objects."""

    def before(fields):
        hook(row := SimpleNamespace(**fields))
        return vars(row)

    if style.endswith("post_init"):
        members = {"model_post_init": lambda row, _: hook(row)}
    elif style in ("pydantic_dataclass", "dataclass", "struct"):
        members = {"__post_init__": hook}
    elif style == "before":
        members = {"hook": model_validator(mode="before")(before)}
    elif style == "wrap":
        members = {"hook": model_validator(mode="wrap")(lambda fields, inner: hook(row := inner(fields)) or row)}
    else:
        members = {"hook": model_validator(mode="after")(lambda row: hook(row) or row)}
    body = members | {"__annotations__": hints, "__module__": __name__}
    if style.startswith("struct"):
        cls = msgspec.defstruct("Row", list(hints.items()), namespace=members)
    elif "dataclass" in style:
        cls = (pydantic.dataclasses if "pydantic" in style else dataclasses).dataclass(type("Row", (), body))
    elif style.startswith("sqlmodel"):
        body |= {"id": sqlmodel.Field(primary_key=True), "items": sqlmodel.Field(sa_type=sqlmodel.JSON)}
        cls = type(sqlmodel.SQLModel)(f"Derived{next(TABLE_NUMBERS)}", (sqlmodel.SQLModel,), body, table=True)
    else:
        cls = type(BaseModel)("Row", (BaseModel,), body)
    return cls, lambda **fields: (cls.model_construct if style == "model_construct" else cls)(**fields)


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("seed", range(4))
def test_a_declared_table_stores_what_the_rule_says(style, seed):
    rng, clock = random.Random(f"{style}{seed}"), [0]
    # Names say nothing about what a hook does.
    counter, fee, token, total, reset = numbers = rng.sample(["version", "cents", "created", "count", "updated"], 5)
    effects = {
        counter: lambda row: getattr(row, counter) + 1,
        fee: lambda row: getattr(row, fee) + 30,
        token: lambda _: clock[0],
        total: lambda row: sum(row.items),
        reset: lambda _: 0,
        "word": lambda row: f"#{row.word}",
        "items": lambda row: sorted(row.items),
    }
    effects = dict(rng.sample(sorted(effects.items()), rng.randint(3, 7)))
    derived = [name for name in effects if rng.random() < 0.5]

    def hook(row):
        require(sum(row.items) < 20)
        for name, effect in effects.items():
            setattr(row, name, effect(row))

    def change(row, changes):
        for name, value in changes.items():
            row.items.append(value) if name == "items" else setattr(row, name, value)
        return row

    def expected(before, changes):
        given = vars(change(SimpleNamespace(**deepcopy(before)), changes))
        if given == before:
            return before
        if sum(given["items"]) >= 20:
            return "broken rule"
        hook(after := SimpleNamespace(**deepcopy(given)))
        clashes = [name for name in given if before[name] != given[name] != getattr(after, name)]
        if clashes := sorted({*clashes} - {*derived}):
            return f"changes `{clashes[0]}`.*field validators"
        return given | {name: getattr(after, name) for name in derived}

    hashed = Annotated[str, AfterValidator(lambda text: f"hash:{text}")]
    hints = {"id": int, **dict.fromkeys(numbers, int), "word": str, "items": list[int]}
    cls, make = styled(style, hints | {"secret": hashed}, hook)
    first = {"id": 1, **dict.fromkeys(numbers, 2), "word": "w", "items": [2, 1], "secret": "s"}
    inputs = dict.fromkeys(numbers, range(4)) | {"word": "vw", "items": range(9), "secret": "tu"}
    with table_of(cls, derived=derived) as (table, do, read):

        def command(changes, is_new):
            change(table.put(make(**deepcopy(first))) if is_new else table[1], changes)

        model = None
        for clock[0] in range(100, 125):
            changes = {name: rng.choice(inputs[name]) for name in rng.sample(sorted(inputs), rng.randrange(3))}
            changes |= {"secret": f"s{clock[0]}"} if "secret" in changes else {}
            before = model
            if is_new := model is None or rng.random() < 0.2:
                hook(made := SimpleNamespace(**deepcopy(first)))
                before, changes = vars(made), {} if model is None or style in RUN_WHEN_STORED else changes
            if isinstance(outcome := expected(before, changes), str):
                with pytest.raises(Refuse, match=outcome):
                    do(partial(command, changes, is_new))
            else:
                do(partial(command, changes, is_new))
                model = outcome
            stored = do(lambda: {name: getattr(table[1], name) for name in first})
            assert stored == model | {"secret": f"hash:{model['secret']}"}, (changes, is_new, derived)
        assert read().word == model["word"]


def test_hooks_run_exactly_once_for_a_change_and_init_never():
    calls = []

    class Loan(BaseModel):
        id: int = 1
        owed: int
        borrowed: int = 0
        hook = model_validator(mode="after")(lambda row: calls.append("hook") or row)

        def __init__(self, **fields):
            super().__init__(**fields)
            calls.append("init")
            self.borrowed = self.owed

    with table_of(Loan, derived=[]) as (table, do, read):
        do(lambda: table.add(Loan(owed=9)))
        do(owed=4)
        do(owed=4)
        assert (read().borrowed, calls) == (9, ["hook", "init", "hook"])


def counted(row):
    row.edits += 1


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_listed", [True, False])
def test_only_the_hooks_of_a_changed_nested_object_run(kind, is_listed):
    line = class_of(kind, "Line", {"units": int, "edits": int}, counted)
    order = class_of(kind, "Order", {"id": int, "lines": list[line], "edits": int}, counted)
    with table_of(order, derived=["edits", *["lines"] * is_listed]) as (table, do, read):
        do(lambda: table.add(order(id=1, lines=[], edits=0)))
        for _ in range(2):
            do(lambda: table[1].lines.append(line(units=1, edits=0)))
        do(lambda: setattr(table[1].lines[1], "units", 2))
        assert [each.edits for each in (read(), *read().lines)] == [4, 1, 1 + is_listed]
        if not is_listed:
            with pytest.raises(Refuse, match=r"`edits`.* add 'lines'"):
                do(lambda: setattr(table[1].lines[0], "edits", 7))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_copy", [True, False])
def test_a_change_in_place_before_put_is_checked(kind, is_copy):
    cart = class_of(kind, "Cart", {"id": int, "items": list[int]}, lambda row: require(not row.items))
    with table_of(cart, derived=[]) as (table, do, _):

        def overfill():
            row = deepcopy(table[1]) if is_copy else cart(id=1, items=[])
            row.items.append(1)
            table.put(row)

        do(lambda: table.add(cart(id=1, items=[])))
        with pytest.raises(Refuse, match="broken rule"):
            do(overfill)


@pytest.mark.parametrize("kind", KINDS)
def test_a_modified_copy_counts_once(kind):
    page = class_of(kind, "Page", {"id": int, "text": Escaped, "edits": int}, counted)
    with table_of(page, derived="edits") as (table, do, read):
        do(lambda: table.add(page(id=1, text="", edits=0)))
        do(lambda: table.put(replaced(table[1], {"text": "a&"})))
        assert (read().text, read().edits) == ("a&amp;", 2)


def test_a_read_derives_other_attributes_and_a_derived_field_keeps_its_bounds():
    @dataclasses.dataclass
    class Box:
        id: int
        side: int
        area: Annotated[float, msgspec.Meta(le=50)] = 0
        edits: int = 0

        def __post_init__(self):
            self.area, self.label, self.edits = self.side**2, f"{self.side} cm", self.edits + 1

    with table_of(Box, derived=["area", "edits"]) as (table, do, read):
        do(lambda: table.add(Box(1, 2)))
        do(side=3)
        with pytest.raises(Refuse, match="`area`"):
            do(side=8)
        assert (repr(read().area), read().label, read().edits) == ("9.0", "3 cm", 2)


def test_field_validators_follow_a_before_hook():
    class Post(BaseModel):
        id: int = 1
        title: str
        shown: Escaped = ""
        stars: int = Field(0, le=5)

        @model_validator(mode="before")
        @classmethod
        def fill(cls, fields):
            return fields | {"shown": fields["title"], "stars": min(5, fields.get("stars", 0))}

    with table_of(Post, derived=["shown", "stars"]) as (table, do, read):
        do(lambda: table.add(Post(title="a")))
        do(title="a&")
        do(stars=9)
        assert (read().shown, read().stars) == ("a&amp;", 5)


def test_validate_assignment_adds_no_further_effects():
    class Page(BaseModel, validate_assignment=True):
        id: int = 1
        text: Escaped = ""
        likes: int = 0
        edits: int = 0
        cents: int = 0

        @model_validator(mode="after")
        def note(self):
            vars(self).update(edits=self.edits + 1, cents=self.cents + 30)
            return self

    with table_of(Page, derived=["edits"]) as (table, do, read):
        do(lambda: table.add(Page()))
        do(text="&", likes=1)
        do(likes=1)
        assert (read().text, read().edits, read().cents) == ("&amp;", 2, 30)


def test_extra_fields_and_root_models_are_validated():
    class Tags(pydantic.RootModel[list[Escaped]]):
        hook = model_validator(mode="after")(lambda tags: tags.root.sort() or tags)

    class Item(BaseModel, extra="allow"):
        __pydantic_extra__: dict[str, int]
        id: int = 1
        tags: Tags

    with table_of(Item, derived=["tags"]) as (table, do, read):
        do(lambda: table.add(Item(tags=["b&"])))
        do(lambda: table[1].tags.root.append("a&"))
        do(size="5")
        assert read().model_dump() == {"id": 1, "tags": ["a&amp;", "b&amp;"], "size": 5}


@dataclasses.dataclass
class CachingLine:
    units: int
    cents = cached_property(lambda line: line.units * 10)


@dataclasses.dataclass
class AssigningLine:
    units: int

    def __post_init__(self):
        self.cents = self.units * 10


class PrivateLine(BaseModel):
    units: int
    _cents: int = 0
    cents = property(lambda line: line._cents)

    def model_post_init(self, _):
        self._cents = self.units * 10


@pytest.mark.parametrize("line", [CachingLine, AssigningLine, PrivateLine])
def test_a_hook_sees_the_current_attributes_of_a_nested_object(line):
    def add_up(row):
        row.total = sum(each.cents for each in row.lines)

    order, _ = styled("dataclass", {"id": int, "lines": list[line], "total": int}, add_up)
    with table_of(order, derived="total") as (table, do, read):
        do(lambda: table.add(order(1, [line(units=1), line(units=5)], 0)))
        do(lambda: setattr(table[1].lines[0], "units", 2))
        assert read().total == 70


def priced(row):
    row.total, row.first, row.edits = sum(row.items), len(row.items), row.edits + 1


CART = {"id": int, "items": list[int], "total": int, "first": int, "edits": int}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("partitions", [1, 3])
def test_a_row_keeps_its_unlisted_fields_as_an_argument_and_derived_ones_are_indexed(kind, partitions):
    app, cart_type, seen = App("carts"), class_of(kind, "Cart", CART, priced), []
    carts = app.table(cart_type, derived=["total", "edits"])
    by_total = carts.index("total")

    @app.command
    def save(cart: cart_type) -> None:
        carts.put(cart)

    @app.command
    def extend() -> None:
        (cart := by_total.find(3).first()).items.append(4)
        notify.enqueue(cart)

    @app.job
    def notify(cart: cart_type) -> None:
        seen.append((cart.total, cart.first))

    with app.test(partitions=partitions) as test:
        (cart := cart_type(id=1, items=[1], total=0, first=0, edits=0)).items.append(2)
        save.call_sync(cart)
        extend.call_sync()
        assert ([(each.total, each.first, each.edits) for each in test.rows(carts)], seen) == ([(7, 1, 2)], [(7, 1)])


@pytest.mark.parametrize("style", ["after", "pydantic_dataclass", "dataclass", "struct"])
def test_an_argument_of_scalars_is_derived_again_after_a_change_in_place(style):
    def hook(row):
        row.total, row.first, row.edits = 2 * row.count, row.count, row.edits + 1

    hints = dict.fromkeys(["id", "count", "total", "first", "edits"], int)
    app, (line_type, _) = App("lines"), styled(style, hints, hook)
    lines = app.table(line_type, derived=["total", "edits"])

    @app.command
    def save(line: line_type) -> None:
        lines.put(line)

    with app.test() as test:
        (line := line_type(id=1, count=3, total=0, first=0, edits=0)).count = 5
        save.call_sync(line)
        assert [(each.total, each.first, each.edits) for each in test.rows(lines)] == [(10, 3, 1)]


@pytest.mark.parametrize("style", ["after", "dataclass", "struct"])
@pytest.mark.parametrize("rest", [4, "4"])
def test_an_argument_keeps_its_unlisted_fields_if_a_value_needs_converting(style, rest):
    hints = {"id": int, "owed": Decimal, "borrowed": Decimal}
    app, (loan_type, _) = App("loans"), styled(style, hints, lambda row: setattr(row, "borrowed", row.owed))
    loans = app.table(loan_type, derived=[])

    @app.command
    def save(loan: loan_type) -> None:
        loans.put(loan)

    with app.test() as test:
        loan = loan_type(id=1, owed=Decimal(9), borrowed=Decimal(0))
        loan.owed = rest
        save.call_sync(loan)
        loan.owed = "much"
        with pytest.raises(Refuse, match="invalid_argument"):
            save.call_sync(loan)
        assert [(each.owed, each.borrowed) for each in test.rows(loans)] == [(4, 9)]


@pytest.mark.parametrize("style", ["sqlmodel", "sqlmodel_post_init"])
def test_the_hook_of_a_sqlmodel_argument_may_assign(style):
    app, (cart_type, _) = App("carts"), styled(style, CART, priced)
    carts, fields = app.table(cart_type, derived=["total"]), dict.fromkeys(CART, 0) | {"items": [3, 4]}

    @app.command
    def save(cart: cart_type) -> None:
        carts.put(cart)

    with app.test() as test:
        save.call_sync(cart_type(**fields))
        save.call_sync(fields | {"id": 1})
        save.call_sync(test.rows(carts)[0])
        assert [(each.total, each.edits) for each in test.rows(carts)] == [(7, 1)] * 2


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.usefixtures("table_options")
def test_an_upgrade_is_stored_as_it_is(kind):
    def doubled(row):
        return row | {"items": row["items"] * 2, "total": row["total"] * 2, "first": 9}

    old, new, cart = App("carts"), App("carts"), class_of(kind, "Cart", CART, priced)
    before, after = old.table(cart, derived=[]), new.table(cart, derived=["total", "edits"], upgrade=doubled)

    @old.command
    def add() -> None:
        before.add(cart(id=1, items=[3], total=0, first=0, edits=0))

    with old.test() as test:
        add.call_sync()
        test.restart(new)
        assert [(each.total, each.first, each.edits) for each in test.rows(after)] == [(6, 9, 1)]


@pytest.mark.parametrize("kind", KINDS)
def test_an_edit_by_an_admin_is_a_change(kind):
    cart = class_of(kind, "Cart", CART, priced)
    codec, origins = App("carts").table(cart, derived=["total", "edits"]).definition.codec, {}
    current = cart(id=1, items=[3], total=0, first=0, edits=0)
    fields = msgspec.json.decode(codec.dump(current)) | {"items": [3, 4]}
    codec.remember_edit(row := codec.load(json := codec.adopt(fields, b" ")), current, fields, origins)
    stored, _ = codec.validated(row, json, origins)
    assert (stored.total, stored.first, stored.edits) == (7, 1, 2)


@pytest.mark.parametrize(("derived", "text"), [(["totl"], "no field 'totl'"), (True, "list of fields")])
def test_a_wrong_declaration_is_refused(derived, text):
    with pytest.raises(AppUsageError, match=text):
        App("carts").table(class_of("struct", "Cart", CART), derived=derived)


@pytest.mark.parametrize("mode", ["before", "wrap"])
@pytest.mark.parametrize(
    ("by_name", "key", "copy"),
    [
        (False, "eMail", dict),
        (False, "e_mail", deepcopy),
        (True, "eMail", lambda data: data.copy()),
        (True, "e_mail", dict),
    ],
)
def test_a_validator_of_the_input_finds_a_changed_field_by_its_alias_or_name(mode, by_name, key, copy):
    def check(data):
        require("@" in copy(data).get(key, "@"))
        return {**data, "mailHost": data["eMail"].partition("@")[2]}

    class Row(BaseModel, populate_by_name=by_name, extra="forbid"):
        id: int
        e_mail: str = Field(alias="eMail")
        host: str = Field("", validation_alias=pydantic.AliasChoices("mailHost", "server"))
        first: str = Field("", validation_alias=pydantic.AliasPath("names", 0))
        hook = model_validator(mode=mode)(check if mode == "before" else lambda data, inner: inner(check(data)))

    with table_of(Row, derived=["host"]) as (table, do, read):
        do(lambda: table.add(Row(id=1, eMail="a@b")))
        with pytest.raises(Refuse, match="broken rule"):
            do(e_mail="bad")
        do(e_mail="a@c", first="Ada")
        assert vars(read()) == {"id": 1, "e_mail": "a@c", "host": "c", "first": "Ada"}


@pytest.mark.parametrize("style", STYLES)
def test_a_field_is_never_derived_from_a_discarded_change_of_another(style):
    def hook(row):
        row.price += 5
        row.total = row.price

    cls, make = styled(style, {"id": int, "price": int, "total": int, "items": list[int]}, hook)
    with table_of(cls, derived=["total"]) as (table, do, read):
        do(lambda: table.add(make(id=1, price=100, total=0, items=[])))
        with pytest.raises(Refuse, match=r"derives `total` from `price`"):
            do(items=[1])
        assert (read().price, read().total) == (105, 105)


@pytest.mark.parametrize("style", [each for each in STYLES if each != "before"])
@pytest.mark.parametrize("derived", [["url"], ["url", "slug"]], ids=str)
def test_a_field_is_never_derived_from_a_discarded_value_that_replaces_another(style, derived):
    def hook(row):
        row.slug = row.title.lower()
        row.url = "/p/" + row.slug

    cls, make = styled(style, {"id": int, "title": str, "slug": str, "url": str, "items": list[int]}, hook)
    with table_of(cls, derived=derived) as (table, do, read):
        do(lambda: table.add(make(id=1, title="A", slug="", url="", items=[])))
        do(items=[1])
        if "slug" in derived:
            do(title="B")
            assert (read().slug, read().url) == ("b", "/p/b")
        else:
            with pytest.raises(Refuse, match=r"derives `url` from .*`slug`.* add 'slug' to `derived=`"):
                do(title="B")
            assert (read().slug, read().url) == ("a", "/p/a")


def by_class(row):
    row.slug = row.title.lower()
    row.url = type(row).PREFIX + row.slug


def by_asdict(row):
    row.slug = row.title.lower()
    row.url = "/p/" + dataclasses.asdict(row)["slug"]


def by_force(row):
    msgspec.structs.force_setattr(row, "slug", row.title.lower())
    msgspec.structs.force_setattr(row, "url", "/p/" + row.slug)


def checking_the_slug(row):
    row.slug = row.title.lower()
    require(row.slug.upper() == row.title)
    row.url = "/p/" + row.slug


@pytest.mark.parametrize(
    ("style", "hook"),
    [("dataclass", by_class), ("dataclass", by_asdict), ("struct", by_force), ("after", checking_the_slug)],
)
def test_a_hook_that_needs_a_real_row_derives_no_field_from_a_discarded_value(style, hook):
    cls, make = styled(style, {"id": int, "title": str, "slug": str, "url": str, "items": list[int]}, hook)
    cls.PREFIX = "/p/"
    with table_of(cls, derived=["url"]) as (table, do, read):
        do(lambda: table.add(make(id=1, title="A", slug="", url="", items=[])))
        do(items=[1])
        with pytest.raises(Refuse, match=r"derives? `url` from .*`slug`.* add 'slug' to `derived=`"):
            do(title="B")
        assert (read().slug, read().url, read().items) == ("a", "/p/a", [1])


@pytest.mark.parametrize("alias", [None, "Note"])
@pytest.mark.parametrize("is_from_slug", [True, False])
def test_an_input_that_is_converted_or_has_aliases_is_tried_too(alias, is_from_slug):
    class Page(BaseModel):
        id: int = 1
        title: str
        slug: str = ""
        url: pydantic.HttpUrl | None = None
        note: str = Field("", alias=alias)

        @model_validator(mode="before")
        @classmethod
        def fill(cls, fields):
            fields["slug"] = fields["title"].lower()
            fields["url"] = "https://example.com/" + fields["slug" if is_from_slug else "title"]
            return fields

        @model_validator(mode="after")
        def check(self):
            return require(self.url.scheme == "https", self)

    with table_of(Page, derived=["url"]) as (table, do, read):
        do(lambda: table.add(Page(title="A")))
        with pytest.raises(Refuse, match="`url` from `slug`") if is_from_slug else nullcontext():
            do(title="B")
        assert (read().slug, read().url.path) == ("a", "/a" if is_from_slug else "/B")


def by_keywords(fields, new):
    fields.update(**new)


def as_defaults(fields, new):
    for name, value in new.items():
        fields.pop(name, None)
        fields.setdefault(name, value)


@pytest.mark.parametrize("update", [by_keywords, operator.ior, as_defaults])
def test_an_update_of_the_input_counts_as_an_assignment(update):
    class Page(BaseModel):
        id: int = 1
        title: str
        slug: str = ""
        url: str = ""

        @model_validator(mode="before")
        @classmethod
        def fill(cls, fields):
            update(fields, {"slug": fields["title"].lower()})
            update(fields, {"url": "/p/" + fields["slug"]})
            return fields

    with table_of(Page, derived=["url"]) as (table, do, read):
        do(lambda: table.add(Page(title="A")))
        with pytest.raises(Refuse, match="derives `url` from `slug`"):
            do(title="B")
        assert (read().slug, read().url) == ("a", "/p/a")


def test_a_hook_may_give_a_time_as_text_beside_a_discarded_assignment():
    seconds = count()

    class Cart(BaseModel):
        id: int = 1
        items: list[int]
        total: int = 0
        token: int = 0
        updated: datetime | None = None
        places: list[int] = []

        @model_validator(mode="before")
        @classmethod
        def stamp(cls, fields):
            fields["places"] = (place for place, _ in enumerate(fields["items"]))
            fields["token"] = next(seconds)
            fields["updated"] = datetime.fromtimestamp(next(seconds), UTC).isoformat()
            return fields

        @model_validator(mode="after")
        def add_up(self):
            self.total = sum(self.items) if self.updated.year == 1970 else 0
            return self

    with table_of(Cart, derived=["total", "updated", "places"]) as (table, do, read):
        do(lambda: table.add(Cart(items=[1])))
        before = read()
        do(items=[1, 2])
        assert (read().total, read().places, read().token) == (3, [0, 1], before.token)
        assert read().updated > before.updated


@pytest.mark.parametrize("is_from_slug", [True, False])
def test_a_hook_may_use_its_rows_special_methods(is_from_slug):
    @dataclasses.dataclass
    class Post:
        id: int
        title: str
        slug: str = ""
        url: str = ""

        def __iter__(self):
            return iter(self.title)

        def __str__(self):
            return self.slug

        def __post_init__(self):
            self.slug = self.title.lower()
            self.url = f"/{self}" if is_from_slug else "/" + "".join(self)

    with table_of(Post, derived=["url"]) as (table, do, read):
        do(lambda: table.add(Post(1, "A")))
        with pytest.raises(Refuse, match="derives `url` from `slug`") if is_from_slug else nullcontext():
            do(title="B")
        assert (read().slug, read().url) == ("a", "/a" if is_from_slug else "/B")


def test_a_hook_may_use_its_class_beside_a_discarded_assignment():
    def hook(row):
        row.price += 5
        row.total = type(row).RATE * sum(dataclasses.asdict(row)["items"])

    cls, make = styled("dataclass", {"id": int, "price": int, "total": int, "items": list[int]}, hook)
    cls.RATE = 2
    with table_of(cls, derived=["total"]) as (table, do, read):
        do(lambda: table.add(make(id=1, price=100, total=0, items=[])))
        do(items=[1, 2])
        assert (read().price, read().total) == (105, 6)


@pytest.mark.parametrize("kind", KINDS)
def test_no_field_of_an_argument_is_derived_from_a_discarded_value(kind):
    def hook(row):
        row.slug = row.title.lower()
        row.url = f"/{row.id}/{row.slug}"

    hints = {"id": int, "title": str, "slug": str, "url": str, "tags": list[str]}
    app, post_type = App("blog"), class_of(kind, "Post", hints, hook)
    posts = app.table(post_type, derived=["url"])

    @app.command
    def save(post: post_type) -> None:
        posts.put(post)

    with app.test() as test:
        (post := post_type(id=1, title="A", slug="", url="", tags=[])).title = "B"
        save.call_sync(post)
        post.id = 2
        with pytest.raises(Refuse, match="derives `url` from `slug`"):
            save.call_sync(post)
        assert [(each.slug, each.url) for each in test.rows(posts)] == [("a", "/1/a")]


def test_a_validator_of_the_input_derives_no_field_from_a_discarded_value():
    class Post(BaseModel):
        id: int = 1
        title: str
        slug: str
        url: str

        @model_validator(mode="before")
        @classmethod
        def fill(cls, fields):
            fields["slug"] = fields["title"].lower()
            return fields | {"url": "/p/" + fields["slug"]}

    with table_of(Post, derived=["url"]) as (table, do, _):
        do(lambda: table.add(Post(title="A")))
        with pytest.raises(Refuse, match="derives `url` from `slug`"):
            do(title="B")


@pytest.mark.parametrize("is_set_once", [True, False])
def test_a_frozen_rows_methods_derive_no_field_from_a_discarded_time(is_set_once):
    @dataclasses.dataclass(frozen=True, slots=True)
    class Trial:
        id: int
        days: list[int]
        began: int = 0
        ends: int = 0

        def __post_init__(self):
            self.begin()
            object.__setattr__(self, "ends", self.end)

        def begin(self):
            object.__setattr__(self, "began", (is_set_once and self.began) or next(clock))

        @property
        def end(self):
            return self.began + sum(self.days)

    clock = count(100)
    with table_of(Trial, derived=["ends"]) as (table, do, read):
        do(lambda: table.add(Trial(1, [7])))
        with nullcontext() if is_set_once else pytest.raises(Refuse, match=r"derives `ends` from .*`began`"):
            do(lambda: table[1].days.append(23))
        assert read().ends - read().began == sum(read().days) == (30 if is_set_once else 7)


@pytest.mark.parametrize("style", STYLES)
def test_a_field_that_is_set_once_does_not_stop_one_that_is_derived_from_the_same_input(style):
    def hook(row):
        row.borrowed = row.owed
        row.label = f"{type(row).__name__} of {row.owed}"

    cls, make = styled(style, {"id": int, "owed": int, "borrowed": int, "label": str, "items": list[int]}, hook)
    with table_of(cls, derived=["label"]) as (table, do, read):
        do(lambda: table.add(make(id=1, owed=9, borrowed=0, label="", items=[])))
        do(owed=4)
        assert (read().borrowed, read().label[-4:]) == (9, "of 4")


def test_a_discarded_assignment_does_not_stop_fields_that_are_derived_from_others():
    def hook(row):
        row.price += 5
        row.total, row.updated = sum(row.items), next(clock)

    clock = count()
    cls, make = styled("after", {"id": int, "price": int, "total": int, "updated": int, "items": list[int]}, hook)
    with table_of(cls, derived=["total", "updated"]) as (table, do, read):
        do(lambda: table.add(make(id=1, price=100, total=0, updated=0, items=[])))
        do(items=[1, 2])
        assert (read().price, read().total) == (105, 3)
