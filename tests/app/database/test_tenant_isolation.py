"""Whatever a limited caller searches, pages, counts or gets as an error is the same when other tenants' rows change.

Each seed generates one tenant's rows and calls. The calls run without other tenants, and again after each round of
changes to those. To cover another kind of read, add a line to `RANGES`, `SOURCES`, `READS` or `calls_of`.
"""

import base64
import random
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Hit
from ropewalk.core.callers import Caller
from ropewalk.errors import RopewalkError

OWN, OTHERS = "north", ["nor", "north\0", "northern", "south"]
"""The other names sort on both sides of the own one, and share its beginning."""

WORDS = ["refund", "refunded", "parcel", "late", "Łódź", "東京都", "7"]
NOW = datetime(2027, 1, 1, tzinfo=UTC)
IDS = 25
"""Tickets of each tenant, at most."""


@dataclass
class Ticket:
    id: int
    tenant: str
    subject: str
    due: int | None = None
    cents: int = 0
    tags: list[str] = field(default_factory=list)
    is_draft: bool = False
    until: datetime | None = None
    secret: str = ""
    embedding: list[float] | None = None


@dataclass
class Message:
    ticket: int
    number: int
    tenant: str
    body: str


RANGES = {
    "all": lambda code, _: code.tickets.all(),
    "all by due": lambda code, _: code.by_due.find(),
    "own by due": lambda code, tenant: code.by_due.find(tenant),
    "own between": lambda code, tenant: code.by_due.between((tenant, 2), (tenant, 7)),
    "own by tag": lambda code, tenant: code.by_tag.find(tenant),
    "own with totals": lambda code, tenant: code.by_draft.find(tenant),
}
"""Only a search restricts those that begin with "all" to the tenant."""

SOURCES = {
    "subjects": lambda code, tenant: code.by_subject.find(tenant),
    "published subjects": lambda code, tenant: code.by_published.find(tenant),
    "messages": lambda code, tenant: code.by_body.find(tenant),
    "weighted": lambda code, tenant: code.by_rank.find(tenant),
    "both": lambda code, tenant: [code.by_subject.find(tenant), code.by_body.find(tenant)],
}

READS = {
    "rows": list,
    "reversed": lambda rows: list(rows.reversed()),
    "first": lambda rows: rows.first(),
    "count": lambda rows: rows.count(),
    "sum": lambda rows: rows.sum("cents"),
    "values": lambda rows: list(rows.values("id", "due")),
    "pages": lambda rows: all_pages(rows),
    "pages in reverse": lambda rows: all_pages(rows.reversed()),
    "invalid page": lambda rows: rows.page(limit=0),
}

STATEMENTS = [
    "SELECT due, count(*), round(avg(cents), 2) FROM Ticket WHERE tenant = ? GROUP BY 1 ORDER BY 1",
    # These fail on the first row, of whichever tenant.
    "SELECT max(CAST(secret || tenant AS BIGINT)), ? FROM Ticket",
    "SELECT max(error(secret || tenant)), ? FROM Ticket",
]


def all_pages(rows):
    pages = [rows.page(limit=4)]
    while pages[-1].next:
        pages.append(rows.page(after=pages[-1].next, limit=4))
    return pages


def desk():
    app = App("desk")
    tickets = app.table(Ticket, expires="until", private=["secret"])
    messages = app.table(Message, key=("ticket", "number"))
    by_due, by_tag = tickets.index("tenant", order="-due"), tickets.index("tenant", each="tags")
    by_draft = tickets.index("tenant", "is_draft", totals=["cents"])
    by_subject, by_body = tickets.index("tenant", words=["subject", "tags"]), messages.index("tenant", words="body")
    by_published = tickets.index("tenant", words="subject", where=lambda row: not row.is_draft)
    by_rank = tickets.index("tenant", words={"subject": 2, "tags": 1})
    by_meaning = tickets.index("tenant", vector="embedding", size=3)
    query = app.query(owner={"tenant": "tenant"})

    @query
    def read(tenant: str, range_: str, source: str | None, text: str, how: str) -> str:
        rows = RANGES[range_](code, tenant)
        return repr(READS[how](rows if source is None else rows.matching(SOURCES[source](code, tenant), text)))

    @query
    def ranked(tenant: str, text: str, prefix: bool, limit: int) -> list[Hit[Ticket]]:
        return by_rank.find(tenant).ranked(text, prefix=prefix, limit=limit)

    @query
    def nearest(tenant: str, vector: list[float], limit: int) -> list[Hit[Ticket]]:
        return by_meaning.find(tenant).nearest(vector, limit=limit, where=lambda row: not row.is_draft)

    @query
    def groups(tenant: str) -> str:
        return repr(list(by_draft.find(tenant).groups()))

    @query
    def page(tenant: str, after: str | None) -> tuple[list[int], str | None]:
        found = by_due.find(tenant).page(after=after, limit=1)
        return [each.id for each in found.items], found.next

    @query
    def report(tenant: str, statement: str) -> str:
        return repr(app.sql(statement, tenant))

    @app.command
    def change(tenant: str, seed: str) -> None:
        rng, first_id = random.Random(seed), [OWN, *OTHERS].index(tenant)
        for _ in range(IDS):
            # The keys of all tenants alternate.
            id_ = first_id + (1 + len(OTHERS)) * rng.randrange(IDS)
            if id_ in tickets and rng.random() < 0.3:
                del tickets[id_]
                continue
            until = app.now() + timedelta(seconds=1) if tenant != OWN and rng.random() < 0.2 else None
            due, tags = rng.choice([None, *range(9)]), rng.sample(WORDS, rng.randrange(3))
            tickets.put(
                Ticket(id_, tenant, text_of(rng), due, rng.randrange(99), tags, rng.random() < 0.3, until, seed)
            )
            tickets[id_].embedding = vector_of(rng)
            for number in range(rng.randrange(3)):
                messages.put(Message(id_, number, tenant, text_of(rng)))

    code = SimpleNamespace(**locals())
    return code


def text_of(rng):
    return " ".join(rng.choices(WORDS, k=rng.randrange(4)))


def vector_of(rng):
    return [rng.gauss() for _ in range(3)]


def calls_of(code, rng):
    """Yield each query with its arguments after the tenant."""
    texts = ["", "?", "🙂", "re", "LODZ", "京", "refund late", "absent", " ".join(map(str, range(300)))]
    for range_ in RANGES:
        for how in READS:
            for source in rng.sample([*SOURCES], 2):
                yield code.read, (range_, source, rng.choice(texts), how)
            if not range_.startswith("all"):
                yield code.read, (range_, None, "", how)
    for text in texts:
        yield code.ranked, (text, False, rng.choice([3, 100]))
        yield code.ranked, (text, True, rng.choice([0, 3, 100]))
    for vector in [0, 0, 0], [1], *(vector_of(rng) for _ in range(5)):
        yield code.nearest, (vector, rng.choice([3, 100]))
    yield code.groups, ()
    for statement in STATEMENTS:
        yield code.report, (statement,)
    for cursor in forged_cursors(code):
        yield code.page, (cursor,)


def forged_cursors(code):
    """Yield the cursors of rows that another tenant may have, also as if they were from before a migration."""
    index, table = code.by_due.definition, code.tickets.definition
    own = base64.urlsafe_b64decode(code.page.call_sync(OWN, None)[1] + "==")
    trailer = own[own.rindex(b"\xff\xff") :]
    for number in range(IDS):
        row = Ticket(len(OTHERS) + (1 + len(OTHERS)) * number, OTHERS[-1], "", due=number % 9)
        position = index.encoded(index.values_of(row)) + table.key_of(row) + b"\0"
        for each in trailer, trailer[:-5] + b"0000" + trailer[-1:]:
            yield base64.urlsafe_b64encode(position + each).decode()


def outcomes_of(calls):
    caller, outcomes = Caller("ada", roles=("client",), only={"tenant": OWN}), {}
    for query, arguments in calls:
        try:
            outcome = query.using(caller=caller).call_sync(OWN, *arguments)
        except RopewalkError as error:
            outcome = type(error), str(error), getattr(error, "status", None)
        outcomes[query.name, repr(arguments)] = outcome
    return outcomes


@pytest.mark.parametrize(("seed", "partitions"), [(0, 1), (1, 3)])
def test_other_tenants_rows_change_no_answer_and_no_error(seed, partitions):
    code = desk()
    with code.app.test(now=NOW, partitions=partitions) as test:
        code.change.call_sync(OWN, f"{seed}")
        calls = [*calls_of(code, random.Random(seed))]
        alone = outcomes_of(calls)
        assert len({*map(repr, alone.values())}) > 40
        for round_ in range(2):
            for tenant in OTHERS:
                code.change.call_sync(tenant, f"{seed} {round_} {tenant}")
            assert outcomes_of(calls) == alone
            test.advance(seconds=2)
