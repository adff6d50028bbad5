"""Generated releases of one app, as source text. Each differs from the one before by up to three changes.

A value of the model is a dict by the fields' identities, which no rename changes, with amounts in the first unit.
"""

import linecache
import sys
from dataclasses import dataclass, replace
from types import ModuleType
from typing import NamedTuple

ADDITIONS = (*("field", "nested field", "member") * 2, "table", "job", "timer", "index")
MIGRATIONS = ("rename", "drop", "unit")
HEADS = {
    "dataclass": "@dataclass\nclass {}:",
    "pydantic": "class {}(BaseModel):",
    "struct": "class {}(Struct):",
}


class Field(NamedTuple):
    """An integer field of Order or of its Money. Its identity is also its default."""

    identity: int
    owner: str
    name: str


class Tag(NamedTuple):
    """A field of Card, whose default changes. No Card leaves its table, so a model knows each of its values."""

    identity: int
    name: str
    default: int


@dataclass(frozen=True)
class Release:
    library: str
    number: int = 0
    fields: tuple = (Field(1, "Order", "credit"), Field(2, "Money", "tax"))
    dropped: tuple = ()
    members: int = 2
    unit: int = 1
    tables: tuple = ()
    work: tuple = ("job_0", "timer_0", "flow", "event")
    indexed: int = 0
    migrations: tuple = ()
    tags: tuple = ()
    hotfix: int = 0
    """Tells a release from others with its number, from which it differs in the source of one function."""

    def with_other_tags(self, random, *, may_migrate):
        """Add a tag, give each one another default, and rename one: each by chance."""
        tags, entries = [*self.tags], self.migrations
        if random.random() < 0.6:
            tags = [each._replace(default=100 * self.number + each.identity) for each in tags]
        if may_migrate and tags and random.random() < 0.5:
            renamed = {tags[0].name: f"renamed_{self.number}"}
            entries += (f"Migration({len(entries) + 1}, 'Card', renamed={renamed})",)
            tags[0] = tags[0]._replace(name=renamed[tags[0].name])
        if random.random() < 0.6:
            tags.insert(random.randint(0, len(tags)), Tag(self.number, f"tag_{self.number}", self.number))
        return replace(self, tags=tuple(tags), migrations=entries)

    @property
    def card_migrations(self):
        return sum("'Card'" in each for each in self.migrations)

    def changed(self, change, identity, random):
        field, entry = random.choice(self.fields), f"Migration({len(self.migrations) + 1}, "
        others = tuple(each for each in self.fields if each != field)
        match change:
            case "field" | "nested field":
                added = Field(identity, "Order" if change == "field" else "Money", f"field_{identity}")
                return replace(self, fields=(*self.fields, added))
            case "member":
                return replace(self, members=self.members + 1)
            case "table":
                return replace(self, tables=(*self.tables, f"Table{identity}"))
            case "job" | "timer":
                return replace(self, work=(*self.work, f"{change}_{identity}"))
            case "index":
                return replace(self, indexed=max((each.identity for each in self.of("Order")), default=0))
            case "rename":
                changes = {"fields": (*others, field._replace(name=f"renamed_{identity}"))}
                entry += f"{field.owner!r}, renamed={{{field.name!r}: 'renamed_{identity}'}})"
            case "drop" if others:
                changes = {"fields": others, "dropped": (*self.dropped, field.identity)}
                entry += f"{field.owner!r}, dropped=[{field.name!r}])"
            case _:
                return self.with_smaller_unit(identity)
        return replace(self, migrations=(*self.migrations, entry), **changes)

    def with_smaller_unit(self, identity):
        """Convert a field of each class, in one of two ways."""
        entries = [*self.migrations]
        for owner, name in ("Money", "amount"), ("Order", "visits"):
            ways = f"convert=more_{name}, changes=[{name!r}]", f"convert=more_{name}"
            entries.append(f"Migration({len(entries) + 1}, {owner!r}, {ways[identity % 2]})")
        return replace(self, migrations=tuple(entries), unit=self.unit * 10)

    def of(self, owner):
        return [each for each in self.fields if each.owner == owner]

    @property
    def identities(self):
        return {each.identity for each in self.fields}

    @property
    def source(self):
        def declared(owner):
            return "".join(f"\n    {each.name}: int = {each.identity}" for each in self.of(owner))

        head = HEADS[self.library].format
        indexed = next((each.name for each in self.fields if each.identity == self.indexed), "visits")
        tags = "".join(f"\n    {each.name}: int = {each.default}" for each in self.tags)
        text = f"""
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from msgspec import Struct
from pydantic import BaseModel
from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration

def more_amount(amount: int):
    return {{"amount": amount * 10}}

def more_visits(visits: int):
    return {{"visits": visits * 10}}

app = App("shop", migrations=[{", ".join(self.migrations)}])
State = Enum("State", {{f"S{{each}}": each for each in range({self.members})}})

{head("Money")}
    amount: int{declared("Money")}

{head("Order")}
    id: int
    visits: int
    state: State
    price: Money{declared("Order")}

orders = app.table(Order, history=timedelta(days=1))
by_{indexed} = index = orders.index({indexed!r})
orders.unique(name="number", key=lambda order: -order.id)
orders.index(name="amount", key=lambda order: order.price.amount)

{head("Card")}
    id: int
    uses: int{tags}

cards = app.table(Card, history=timedelta(days=1))

@app.command
def use_card(home: int, id: int) -> None:
    (cards.get(id) or cards.add(Card(id=id, uses=0))).uses += 1

@app.query
def card_versions(names: list[str]) -> dict[int, list[list[int]]]:
    versions = {{card.id: [card, *(each.row for each in cards.history(card.id))] for card in cards}}
    return {{id: [[getattr(row, name) for name in names] for row in rows] for id, rows in versions.items()}}

@app.query
def release() -> int:
    return {self.number + 100 * self.hotfix}

@app.command
def save(order: Order) -> None:
    orders.put(order)

@app.command
def remove(id: int) -> None:
    del orders[id]

@app.command
def spoil(order: Order) -> None:
    order.visits += 7
    order.price.amount += 7
    orders.put(order)
    del orders[order.id]
    cards.put(Card(id=order.id, uses=-1))
    raise Refuse("nested")

@app.command
def visit(home: int, id: int) -> Order:
    if home % 2:
        order = orders[id]
        with suppress(Refuse):
            spoil(order)
    orders[id].visits += {self.unit}
    return orders[id]

@app.query
def load(id: int) -> Order:
    return orders[id]

@app.query
def listed() -> list[Order]:
    return list(index.find())

@app.query
def versions(id: int) -> list[Order | None]:
    return [each.row for each in orders.history(id)]

@app.command
def send(name: str, ticket: int, order: Order, delay_s: int) -> None:
    if name == "event":
        app.publish("sent", str(ticket), order)
    elif name == "flow":
        flow.enqueue(ticket, order, delay_s)
    else:
        globals()[name].using(after=timedelta(seconds=delay_s)).enqueue(ticket, order)

@app.subscribe(app, "sent")
def event(ticket: str, order: Order) -> None:
    report(int(ticket), order)

async def copy(order: Order) -> Order:
    return order

async def finish(ticket: int, given: Order, recorded: Order) -> None:
    report(ticket, given)
    report(ticket, recorded)

@app.workflow
async def flow(flow: Flow, ticket: int, order: Order, delay_s: int) -> None:
    recorded = await flow.do(copy, order)
    await flow.sleep(delay_s)
    await flow.do(finish, ticket, order, recorded)
"""
        for name in self.work:
            if start := {"job": "@app.job(tries=1)\nasync ", "timer": "@app.command\n"}.get(name.partition("_")[0]):
                text += f"\n{start}def {name}(ticket: int, order: Order) -> None:\n    report(ticket, order)\n"
        for name in self.tables:
            text += f"""
{head(name)}
    id: int
    price: Money

rows_{name} = app.table({name})

@app.command
def add_{name}(id: int, price: Money) -> None:
    rows_{name}.add({name}(id=id, price=price))

@app.query
def all_{name}() -> list[{name}]:
    return list(rows_{name}.all())
"""
        return text


def releases(random, tags_random, count):
    chain = [Release(random.choice(list(HEADS)))]
    for number in range(1, count):
        release = replace(chain[-1], number=number)
        changes = ADDITIONS + MIGRATIONS * random.choice([0, 0, 4])
        for step in range(random.randint(1, 3)):
            release = release.changed(random.choice(changes), 10 * number + step, random)
        chain.append(release.with_other_tags(tags_random, may_migrate=release.migrations != chain[-1].migrations))
    return chain


class Program:
    """A release as one process has imported it. Its background work calls `report(program, ticket, order)`."""

    def __init__(self, release, report):
        self.release, self.module, source = release, ModuleType("generated_shop"), release.source
        file = f"generated_shop_{release.number}_{release.hotfix}.py"
        linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
        sys.modules["generated_shop"], self.module.report = self.module, lambda *given: report(self, *given)
        exec(compile(source, file, "exec"), vars(self.module))

    def __getattr__(self, name):
        return getattr(self.module, name)

    def order(self, value):
        own, nested = ({each.name: value[each.identity] for each in self.release.of(x)} for x in ("Order", "Money"))
        price = self.Money(amount=value["amount"] * self.release.unit, **nested)
        return self.Order(
            id=value["id"],
            visits=value["visits"] * self.release.unit,
            state=self.State(value["state"]),
            price=price,
            **own,
        )

    def value_of(self, row):
        """Return the model's value for an order, or for the row of another table."""
        value = {"id": row.id, "amount": row.price.amount / self.release.unit}
        value |= {each.identity: getattr(row.price, each.name) for each in self.release.of("Money")}
        if isinstance(row, self.Order):
            value |= {"visits": row.visits / self.release.unit, "state": row.state.value}
            value |= {each.identity: getattr(row, each.name) for each in self.release.of("Order")}
        return value
