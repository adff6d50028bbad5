"""A random app whose commands treat their rows untidily. It uses only the public API of release 0.9.0."""

import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from itertools import islice
from random import Random
from typing import Annotated, Any
from uuid import UUID

import msgspec
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, create_model

from ropewalk import App, Refuse

NOW = datetime(2027, 1, 1, tzinfo=UTC)
OWNERS = ("ann", "bob", "cy", "")
KEYS = (*range(-2, 22), 100, 2**63, 10**20)


class Color(StrEnum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Owner:
    id: str


@dataclass
class DataPart:
    price: Decimal
    sizes: list[float]


class StructPart(msgspec.Struct):
    price: Decimal
    sizes: list[float]


class ModelPart(BaseModel):
    price: Decimal
    sizes: list[float]


# Many values are equal, and are stored differently.
NUMBERS = [1, True, 1.0, 0, False, 0.0, -0.0]
PRICES = [*map(Decimal, ("1", "1.0", "1.00", "0", "-0", "1E+2", "100", "-2.50"))]
TIMES = [NOW, NOW.astimezone(timezone(timedelta(hours=2))), NOW + timedelta(microseconds=1), None]
TEXTS = ["", "a", "ab", "a\0", "é", '"$', "red", "long " * 70]
MISFITS = [*NUMBERS, None, "1", -1, Decimal(1), Decimal("NaN"), float("inf"), Color.RED, "\ud800", NOW, [1], b"a"]

COMMON: dict[str, tuple[Any, list[Any]]] = {
    "group": (int, [0, 1, 2]),
    "id": (int, [*KEYS]),
    "owner": (str | None, [*OWNERS, None, None]),
    "email": (str | None, [*(f"{number}@example.org" for number in range(60)), *[None] * 20]),
    "text": (str, TEXTS),
    "amount": (int, [0, 1, 2, 1_000, 2**70]),
}
SCALARS: dict[str, tuple[Any, list[Any]]] = {
    "flag": (bool, [True, False]),
    "ratio": (float, [0.0, -0.0, 1.0, 0.1, 1e22]),
    "price": (Decimal, PRICES),
    "at": (datetime | None, TIMES),
    "day": (date, [NOW.date(), date.min]),
    "span": (timedelta, [timedelta(0), timedelta(days=-1, microseconds=1)]),
    "color": (Color, [*Color]),
    "token": (UUID, [UUID(int=0), UUID(int=1)]),
    "blob": (bytes, [b"", b"\xff\0"]),
    "either": (int | float | bool, NUMBERS),
}


def nested_fields(part: type) -> dict[str, tuple[Any, list[Any]]]:
    parts = [part(price=price, sizes=[0.0]) for price in PRICES[:3]]
    return {
        "tags": (list[str], [[], ["a"], ["a", "ab", "a"]]),
        "prices": (list[Decimal], [[each] for each in PRICES]),
        "members": (set[int], [set(), {1, 2}]),
        "pair": (tuple[int, list[float]], [(1, []), (1, [0.0])]),
        "totals": (dict[str, float], [{}, {"a": 0.0, "b": 1.0}, {"b": 1.0, "a": 0.0}]),
        "extra": (dict[str, Any], [{"a": each, "b": [each]} for each in (*NUMBERS, PRICES[1], NOW)]),
        "part": (part | None, [*parts, None]),
        "parts": (list[part], [[], parts[:1], parts]),  # type: ignore[valid-type]
    }


def row_class(name: str, part: type, hints: dict[str, Any], random: Random) -> type:
    if part is DataPart:
        return make_dataclass(name, hints.items(), slots=random.random() < 0.3)
    if part is StructPart:
        return msgspec.defstruct(name, [*(hints | {"amount": Annotated[int, msgspec.Meta(ge=0)]}).items()])
    hints = hints | {"amount": Annotated[int, Field(ge=0)]}
    if random.random() < 0.3:
        hints["text"] = Annotated[str, AfterValidator(lambda text: text.strip())]
    config = ConfigDict(validate_assignment=random.random() < 0.2)
    fields: dict[str, Any] = {field: (hint, ...) for field, hint in hints.items()}
    return create_model(name, __config__=config, **fields)


def is_large(row: Any) -> bool:
    return bool(row.amount)


def text_length(row: Any) -> int:
    return len(str(row.text))


class RandomTable:
    """A table with random fields, options and indexes. Its second version has further indexes."""

    def __init__(self, app: App, owners: Any, name: str, part: type, random: Random, version: int) -> None:
        fields = COMMON | dict(random.sample([*SCALARS.items()], random.randint(0, 4)))
        sortable = [*fields]
        fields |= dict(random.sample([*nested_fields(part).items()], random.choice((0, 0, 1, 3))))
        self.values = {field: values for field, (_, values) in fields.items()}
        self.cls = row_class(name, part, {field: hint for field, (hint, _) in fields.items()}, random)
        self.key = random.choice([("id",), ("group", "id")])
        options: dict[str, Any] = random.choice([{}, {}, {"history": timedelta(days=1)}, {"replicated": True}])
        if random.random() < 0.4:
            options |= {"references": {"owner": owners}, "on_delete": random.choice([None, {"owner": "cascade"}])}
        self.has_history = "history" in options
        table = self.table = app.table(self.cls, key=self.key, **options)
        self.unique = table.unique("email") if random.random() < 0.5 else None
        first, second, third = random.sample(sortable, 3)
        definitions: list[Callable[[], tuple[Any, list[Any]]]] = [
            lambda: (table.index(first, name="plain"), self.values[first]),
            lambda: (table.index(second, order=f"-{third}", name="ordered"), self.values[second]),
            lambda: (table.index(third, where=is_large, name="partial"), self.values[third]),
            lambda: (table.index(key=text_length, name="computed"), [0, 1, 2]),
            lambda: (table.unique("text", *self.key, name="wide"), TEXTS),
            *[lambda: (table.index(each="tags"), TEXTS)] * ("tags" in fields),
        ]
        self.indexes = [define() for define in definitions if random.randint(1, 4) <= version]


class Script:
    """Random operations in one transaction. They often return to the rows that earlier ones have read."""

    def __init__(self, target: RandomTable, owners: Any, random: Random) -> None:
        self.target, self.table, self.owners, self.random = target, target.table, owners, random
        self.held: list[Any] = []

    def run(self, operations: list[Callable[["Script"], object]]) -> Iterator[str]:
        for operation in self.random.choices(operations, k=self.random.choice((1, 2, 4, 9))):
            try:
                yield f"{operation.__name__}: {operation(self)!r}"
            except Refuse as refusal:
                if self.random.random() < 0.3:
                    raise
                yield f"{operation.__name__}: {refusal}"

    def value(self, field: str) -> Any:
        return copy.deepcopy(self.random.choice(self.target.values[field]))

    def field(self) -> str:
        return self.random.choice([each for each in self.target.values if each not in self.target.key])

    def key(self, row: Any = None) -> Any:
        values = tuple(getattr(row, each) if row else self.value(each) for each in self.target.key)
        if self.random.random() < 0.1:
            # No text: release 0.9.0 missed the row 2 under "2", which has been corrected.
            values = tuple(map(self.random.choice((float, Decimal, bool)), values))
        return values if len(values) > 1 else values[0]

    def hold(self, row: Any) -> Any:
        self.held += [row] * (row is not None)
        return row

    def new_row(self) -> Any:
        return self.target.cls(**{field: self.value(field) for field in self.target.values})

    def row(self) -> Any:
        if self.held and self.random.random() < 0.6:
            return self.random.choice(self.held)
        return self.get() or self.get() or self.first() or self.add()

    def rows(self) -> Any:
        index, values = self.random.choice([(self.table, [0, 1, 2]), *self.target.indexes])
        low, high = self.random.choices(values, k=2)
        if self.random.random() < 0.5:
            rows = index.find(low)
        else:
            rows = index.all() if index is self.table else index.between(low, high)
        if hasattr(rows, "distinct"):
            # Without it, release 0.9.0 repeats a row for each of its elements.
            rows = rows.distinct()
        return rows.reversed() if self.random.random() < 0.4 else rows

    def get(self) -> Any:
        return self.hold(self.table.get(self.key()))

    def lookup(self) -> Any:
        unique = self.target.unique
        return self.hold(unique.get(self.value("email")) if unique else self.table[self.key()])

    def first(self) -> Any:
        return self.hold(self.rows().first())

    def count(self) -> object:
        return self.rows().count(), len(self.table)

    def scan(self) -> object:
        return list(islice(self.rows(), self.random.choice((2, 20))))

    def pages(self) -> object:
        page = (rows := self.rows()).page(limit=2)
        # A cursor's text differs between releases, so it is compared by where it leads.
        following = rows.page(after=page.next, limit=3)
        return page.items, page.next is None, following.items, following.next is None

    def history(self) -> object:
        return self.target.has_history and [each.row for each in self.table.history(self.key())]

    def add(self) -> Any:
        return self.hold(self.table.add(self.new_row()))

    def put(self) -> object:
        return self.hold(self.table.put(self.new_row()))

    def put_back(self) -> object:
        row = self.row()
        return self.hold(self.table.put(self.random.choice((row, copy.copy(row), copy.deepcopy(row)))))

    def delete(self) -> None:
        del self.table[self.key(self.row())]

    def assign(self) -> object:
        setattr(row := self.row(), field := self.field(), self.value(field))
        return field, row

    def assign_equal(self) -> object:
        row, field = self.row(), self.field()
        equal = [each for each in (*self.target.values[field], *MISFITS) if each == getattr(row, field)]
        setattr(row, field, copy.deepcopy(self.random.choice(equal or [getattr(row, field)])))
        return field, row

    def assign_misfit(self) -> object:
        field = self.random.choice([*self.target.values, "unknown"])
        setattr(row := self.row(), field, copy.copy(self.random.choice(MISFITS)))
        return field, row

    def assign_and_undo(self) -> object:
        before = getattr(row := self.row(), field := self.field())
        setattr(row, field, self.value(field))
        seen = self.count()
        setattr(row, field, before)
        return field, seen

    def swap_or_share(self) -> object:
        one, other, field = self.row(), self.row(), self.field()
        before = getattr(one, field)
        setattr(one, field, getattr(other, field))
        if self.random.random() < 0.5:
            setattr(other, field, before)
        return field, one, other

    def change_in_place(self) -> object:
        """Change a field's value, perhaps after the last reference to its row has gone."""
        value = getattr(self.row(), self.random.choice([*self.target.values][-2:]))
        if self.random.random() < 0.3:
            self.held.clear()
            self.count()
        self.changed(value)
        return value

    def changed(self, value: Any) -> Any:
        match value:
            case list([*_, last]):
                value[-1:] = [self.changed(last)] * self.random.choice((0, 1, 1, 2))
            case tuple():
                value[1].append(1.0)
            case set():
                value ^= {1}
            case dict() if value:
                key = self.random.choice([*value])
                value[key] = self.changed(self.random.choice((value.get, value.pop))(key))
            case DataPart() | StructPart() | ModelPart():
                field = self.random.choice(("price", "sizes"))
                setattr(value, field, self.changed(getattr(value, field)))
            case Decimal():
                return self.random.choice(PRICES[:3])
            case int() | float():
                return self.random.choice(NUMBERS)
        return value

    def change_in_loop(self) -> object:
        visited, field = [], self.field()
        for row in islice(self.rows(), self.random.choice((3, 20))):
            visited.append(row.id)
            if self.random.random() < 0.2:
                self.random.choice((self.put, self.delete))()
            else:
                setattr(row, field, self.value(field))
        return field, visited

    def toggle_owner(self) -> None:
        if (name := self.random.choice(OWNERS)) in self.owners and self.random.random() < 0.3:
            del self.owners[name]
        else:
            self.owners.put(Owner(name))


READS = [Script.get, Script.lookup, Script.first, Script.count, Script.scan, Script.pages, Script.history]
WRITES = [
    *[Script.add, Script.put, Script.assign, Script.assign_equal, Script.change_in_place] * 3,
    *(Script.put_back, Script.delete, Script.assign_misfit, Script.assign_and_undo, Script.swap_or_share),
    *(Script.change_in_loop, Script.toggle_owner),
]


def build(seed: int, version: int) -> App:
    """Return an app whose functions each run the script with a given number."""
    app = App("untidy")
    owners = app.table(Owner)
    tables = [
        RandomTable(app, owners, name, part, Random(f"{name} {seed}"), version)
        for name, part in {"Data": DataPart, "Struct": StructPart, "Model": ModelPart}.items()
    ]

    def script(number: int) -> Script:
        return Script(tables[number % len(tables)], owners, Random(number))

    @app.command
    def fill(number: int) -> list[str]:
        for name in OWNERS:
            owners.put(Owner(name))
        return list(script(number).run([Script.put]))

    @app.command(partition_by="number")
    def write(number: int) -> list[str]:
        return list(script(number).run([*READS, *WRITES]))

    @app.command(partition_by="number")
    def write_later(number: int, offset: int) -> None:
        list(script(number + offset).run([*READS, *WRITES]))

    @app.command(partition_by="number")
    def write_in_one_record(number: int) -> None:
        for offset in range(0, 12, len(tables)):
            write_later.enqueue(number, offset)

    @app.query
    def read(number: int) -> list[str]:
        return list(script(number).run([*READS, *READS, Script.change_in_place]))

    return app
