"""A support desk with text search, and its tickets. Half of them belong to one tenant."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate, product

from ropewalk import App, Page

app = App("desk")

LARGEST_TENANT = "acme"
PAGE_ROWS = 50

_SYLLABLES = [first + second for first, second in product("rbcdfklmnpstv", "eaiou")]
_rng = random.Random(0)
VOCABULARY = list(dict.fromkeys("".join(_rng.choices(_SYLLABLES, k=_rng.randint(2, 4))) for _ in range(40_000)))
"""Words by their rank. Their frequencies follow Zipf's law."""


@dataclass
class Ticket:
    tenant: str
    id: int
    state: str
    due: int


@dataclass
class Message:
    tenant: str
    ticket: int
    number: int
    body: str


tickets = app.table(Ticket, key=("tenant", "id"))
messages = app.table(Message, key=("tenant", "ticket", "number"))
by_due = tickets.index("tenant", "state", order="due")
by_word = messages.index("tenant", words="body")


@app.query
def search(tenant: str, text: str) -> Page[Ticket]:
    return by_due.find(tenant, "open").matching(by_word.find(tenant), text).page(limit=PAGE_ROWS)


def generated(count: int) -> Iterator[tuple[Ticket, list[Message]]]:
    """Yield the same tickets each time. A third are open, and each has one to three messages of twelve words."""
    rng, weights = random.Random(1), list(accumulate(1 / rank for rank in range(1, len(VOCABULARY) + 1)))
    for id_ in range(count):
        tenant = LARGEST_TENANT if id_ % 2 else f"tenant{id_ % 100}"
        bodies = [" ".join(rng.choices(VOCABULARY, cum_weights=weights, k=12)) for _ in range(rng.randint(1, 3))]
        ticket = Ticket(tenant, id_, rng.choice(["open", "closed", "closed"]), rng.randrange(10**6))
        yield ticket, [Message(tenant, id_, *each) for each in enumerate(bodies)]
