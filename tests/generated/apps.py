"""Small apps that mix features at random, each in two releases that give the same answers.

Every function takes a list of steps, such as "put 1 4 2": an operation, a table, a key and a value. A step that
enqueues or publishes is followed by the step that its timer or its subscriber takes. So is "attempt", which takes
that step in a nested command that then refuses. The model of an app makes no such call.
"""

from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta
from itertools import islice
from random import Random
from typing import Any
from uuid import uuid4

from ropewalk import App, Refuse
from ropewalk.app.database.transactions.transaction import current

NAME = "generated"
VALUES = 4
LIFETIMES_S = (0.2, 0.8, 1.5, 3.0)
_DELAYS_S = (0, 0.05, 0.5, 2.0)
_APPOINTMENT_S = 16

READS = ("get", "count", "first", "between", "pages", "holder", "tagged", "group", "versions", "ranked", "now")
WRITES = ("put", "add", "fill", "increase", "delete", "take", "recode", "renew", "move", "bulk", "refuse", "cancel")
EFFECTS = ("later", "keyed", "appoint", "publish")


@dataclass(frozen=True)
class TableShape:
    """A table's options. `change` is how the second release differs."""

    parent: int | None
    cascades: bool
    expires: bool
    has_history: bool
    is_replicated: bool
    is_grouped: bool
    change: str


@dataclass(frozen=True)
class AppShape:
    """An app's tables, with `keys` possible rows each. `empty_referrers` more tables refer to the last one."""

    tables: list[TableShape]
    keys: int
    empty_referrers: int
    changes_home: bool


@dataclass(frozen=True)
class Focus:
    """A bias towards some features, as in swarm testing: an even mix seldom gives one of them a hard case.

    A seed draws one value of each option. A round sends its `commands` within one of the `spreads_s`.
    """

    operations: tuple[str, ...] = ()
    incidents: tuple[str, ...] = ("stall", "outage", "blackout", "split", "pin", "deploy")
    partitions: tuple[int, ...] = (2, 3, 4)
    tables: tuple[int, ...] = (1, 2, 3)
    keys: tuple[int, ...] = (2, 4, 8)
    expiring: float = 0.4
    empty_referrers: tuple[int, ...] = (0,)
    homes: tuple[int, ...] = (2, 8)
    commands: int = 7
    spreads_s: tuple[float, ...] = (0.01, 0.3, 1.0)


FOCUSES = (
    Focus(partitions=(1, 2, 3)),
    Focus(("renew", "now"), ("stall",), tables=(1,), keys=(4,), expiring=1),
    Focus(("publish",), keys=(2, 4), expiring=0.2),
    Focus(
        ("appoint",),
        ("split", "pin"),
        partitions=(1, 1, 2),
        keys=(2, 4),
        expiring=0.1,
        homes=(2, 3),
        spreads_s=(0.3, 1.0),
    ),
    Focus(("fill", "delete"), tables=(2, 3), keys=(4, 8), expiring=0.6, empty_referrers=(0, 8, 8)),
    Focus(
        ("take", "bulk", "put", "first", "between", "count", "ranked"),
        tables=(1,),
        keys=(8,),
        expiring=0.2,
        commands=20,
        spreads_s=(0.01, 0.1),
    ),
    Focus(("later", "fill", "publish"), ("blackout",), partitions=(1, 2), tables=(2,), keys=(8,), expiring=1),
    Focus(("later", "keyed", "cancel", "publish", "ranked"), ("deploy",), partitions=(1, 2, 3), keys=(4,)),
)


def draw_shape(random: Random, focus: Focus) -> AppShape:
    tables: list[TableShape] = []
    count = random.choice(focus.tables)
    for number in range(count):
        parent = random.randrange(number) if number and random.random() < 0.8 else None
        parent_expires = parent is not None and _can_expire(tables, parent)
        tables.append(
            TableShape(
                parent,
                cascades=parent_expires or random.random() < 0.7,
                expires=random.random() < focus.expiring / (1 if parent is None else 3),
                has_history=random.random() < 0.4,
                is_replicated=random.random() < 0.15,
                is_grouped=number == count - 1 and random.random() < 0.4,
                change=random.choice(("", "index", "unique", "field", "replicated")),
            )
        )
    referrers = 0 if tables[-1].is_grouped else random.choice(focus.empty_referrers)
    return AppShape(tables, random.choice(focus.keys), referrers, changes_home=random.random() < 0.3)


def _can_expire(tables: list[TableShape], number: int | None) -> bool:
    return number is not None and (tables[number].expires or _can_expire(tables, tables[number].parent))


def build(shape: AppShape, *, is_second: bool, is_model: bool = False) -> App:
    """Return one release of an app. It subscribes to its own events."""
    app, tables = App(NAME), list[_Operations]()
    for each in shape.tables:
        tables.append(_Operations(app, each, tables, keys=shape.keys, change=each.change if is_second else ""))
    for number in range(shape.empty_referrers):
        row_type = make_dataclass(f"Empty{number}", [("id", int), ("parent", int)])
        app.table(row_type, references={"parent": tables[-1].rows}, on_delete={"parent": "cascade"})

    def take(steps: list[str]) -> str:
        results = []
        for step in steps:
            name, table, key, value, *then = step.split(" ", 4)
            results.append(getattr(tables[int(table)], name)(int(key), int(value), *then))
        return repr(results)

    @app.command
    def plain(home: int, steps: list[str]) -> str:
        return take(steps)

    @app.command(partition_by="home")
    def hinted(home: int, steps: list[str]) -> str:
        return take(steps)

    @app.command(partition_by="other" if is_second and shape.changes_home else "home")
    def rehomed(home: int, other: int, steps: list[str]) -> str:
        return take(steps)

    @app.command(internal=True)
    def refused(home: int, steps: list[str]) -> None:
        if is_model:
            # No other timer gets the id of an undone one.
            current("").enqueued += 1
        else:
            hinted.enqueue(home, steps)
            app.publish("changed", "refused", ("", steps[0]))
            take(steps)
        raise Refuse("nested")

    @app.query
    def look(home: int, steps: list[str]) -> str:
        return take(steps)

    @app.subscribe(NAME, "changed")
    def handle(subject: str, data: tuple[str, str]) -> str:
        return take([data[1]])

    return app


class _Operations:
    """A table with its indexes. Each public method is an operation."""

    def __init__(self, app: App, shape: TableShape, earlier: list[_Operations], *, keys: int, change: str) -> None:
        fields: list[Any] = [("group", int), ("id", int), ("value", int), ("tags", list[int]), ("parent", int | None)]
        # A new field alone starts no pass, so every other table gets a wider type too.
        timer = str | None if change == "field" and len(earlier) % 2 == 0 else str
        fields += [("until", datetime | None), ("code", int | None, None), ("timer", timer, "")]
        fields += [("added", int, field(default=7))] * (change == "field")
        self._app, self._shape, self._keys = app, shape, keys
        self._parent = None if shape.parent is None else earlier[shape.parent]
        self._type = make_dataclass(f"Table{len(earlier)}", fields)
        self.rows: Any = app.table(
            self._type,
            key=("group", "id") if shape.is_grouped else "id",
            references={"parent": self._parent.rows} if self._parent else None,
            on_delete={"parent": "cascade"} if self._parent and shape.cascades else None,
            expires="until" if shape.expires else None,
            history=timedelta(days=1) if shape.has_history else None,
            replicated=shape.is_replicated != (change == "replicated"),
        )
        self._by_value, self._by_tag = self.rows.index("value", order="-id"), self.rows.index(each="tags")
        self._by_code = self.rows.unique("code")
        is_indexed = change in ("index", "unique")
        self._by_rank = getattr(self.rows, change)("value", "id", name="by_rank") if is_indexed else None

    def _key(self, key: int) -> object:
        return (key % 2, key) if self._shape.is_grouped else key

    def _new(self, key: int, value: int) -> Any:
        parent = self._parent._row(value % 2, value).id if self._parent else None
        until = self._app.now() + timedelta(seconds=LIFETIMES_S[value]) if (key + value) % 5 else None
        return self._type(key % 2, key, value, [key % VALUES, value], parent, until)

    def _row(self, key: int, value: int) -> Any:
        return self.rows.get(self._key(key)) or self.rows.add(self._new(key, value))

    # Reads.

    def get(self, key: int, _: int) -> object:
        return _shown(self.rows.get(self._key(key)))

    def count(self, key: int, value: int) -> object:
        return self._by_value.find(value).count() if key % 2 else len(self.rows)

    def first(self, key: int, value: int) -> object:
        return _shown((self._by_value.find(value) if key % 2 else self.rows.all().reversed()).first())

    def between(self, key: int, value: int) -> object:
        return [each.id for each in islice(self._by_value.between(value, value + 1), key + 1)]

    def pages(self, key: int, value: int) -> object:
        rows = self.rows.all() if key % 2 else self._by_value.between(None, None).reversed()
        page = rows.page(limit=value + 1)
        return [each.id for each in page.items + rows.page(after=page.next, limit=2).items], page.next

    def holder(self, _: int, value: int) -> object:
        return _shown(self._by_code.get(value))

    def tagged(self, _: int, value: int) -> object:
        return [each.id for each in self._by_tag.find(value)]

    def group(self, key: int, _: int) -> object:
        return [_shown(each) for each in self.rows.find(key % 2)]

    def versions(self, key: int, _: int) -> object:
        versions = self.rows.history(self._key(key)) if self._shape.has_history else ()
        return [(each.at.timestamp(), each.command, _shown(each.row)) for each in islice(versions, 3)]

    def ranked(self, _: int, value: int) -> object:
        return [
            each.id
            for each in (self._by_rank.find(value) if self._by_rank else self._by_value.find(value).reversed())
        ]

    def now(self, *_: int) -> object:
        return self._app.now().timestamp()

    # Writes.

    def put(self, key: int, value: int) -> None:
        self.rows.put(self._new(key, value))

    def add(self, key: int, value: int) -> None:
        self.rows.add(self._new(key, value))

    def fill(self, _: int, value: int) -> None:
        for key in range(self._keys):
            self.put(key, value)

    def increase(self, key: int, value: int) -> object:
        row = self._row(key, value)
        row.value = (row.value + 1) % VALUES
        return row.value

    def delete(self, key: int, _: int) -> None:
        del self.rows[self._key(key)]

    def take(self, _: int, value: int) -> object:
        row = self._by_value.between(value, None).first()
        return row and (row.id, self.increase(row.id, value))

    def recode(self, key: int, value: int) -> None:
        self._row(key, value).code = value

    def renew(self, key: int, value: int) -> None:
        if (row := self._row(key, value)).until:
            row.until = self._app.now() + timedelta(seconds=LIFETIMES_S[value])

    def move(self, key: int, value: int) -> None:
        self._row(key, value).parent = value or None

    def bulk(self, _: int, value: int) -> object:
        return [self.increase(each.id, value) for each in self._by_value.between(None, value)]

    def refuse(self, key: int, value: int) -> None:
        if self.increase(key, value) == value:
            raise Refuse("unlucky")

    def cancel(self, key: int, value: int) -> None:
        if timer := self._row(key, value).timer:
            self._app.cancel(timer)

    def attempt(self, key: int, _: int, then: str) -> object:
        held = self.rows.get(self._key(key))
        with suppress(Refuse):
            self._app.code.commands["refused"](key, [then])
        return _shown(held)

    # Timers and events.

    def later(self, key: int, value: int, then: str) -> None:
        self._enqueue(key, value, then, after=timedelta(seconds=_DELAYS_S[value]))

    def keyed(self, key: int, value: int, then: str) -> None:
        self._enqueue(key, value, then, after=timedelta(seconds=_DELAYS_S[value]), key=f"k{key}", replace=False)

    def appoint(self, key: int, value: int, then: str) -> None:
        now = self._app.now()
        at = datetime.fromtimestamp((now.timestamp() // _APPOINTMENT_S + 1) * _APPOINTMENT_S, now.tzinfo)
        self._enqueue(key, value, then, at=at)

    def publish(self, key: int, value: int, then: str) -> None:
        self.increase(key, value)
        self._app.publish("changed", f"s{key}", (uuid4().hex[:12], then))

    def _enqueue(self, key: int, value: int, then: str, /, **options: Any) -> None:
        command = self._app.code.commands["hinted" if key % 2 else "plain"]
        self._row(key, value).timer = command.using(**options).enqueue(key, [then])


def _shown(row: Any) -> object:
    return row and (row.id, row.value, row.code, row.parent)
