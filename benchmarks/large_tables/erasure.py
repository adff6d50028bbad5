"""A support desk whose customers' tickets and messages cascade, with an index of words."""

from dataclasses import dataclass

from benchmarks.search.desk import VOCABULARY
from ropewalk import App
from ropewalk.app.database.transactions.deletions import deletions_of
from ropewalk.app.database.transactions.transaction import current

app = App("erasure")

MESSAGES_A_TICKET = 100


@dataclass
class Customer:
    id: int


@dataclass
class Ticket:
    id: int
    customer: int


@dataclass
class Message:
    ticket: int
    number: int
    body: str


customers = app.table(Customer)
tickets = app.table(Ticket, references={"customer": customers}, on_delete={"customer": "cascade"})
messages = app.table(
    Message, key=("ticket", "number"), references={"ticket": tickets}, on_delete={"ticket": "cascade"}
)
by_word = messages.index(words="body")


@app.command
def add_ticket(customer: int, id: int, count: int) -> None:
    customers.put(Customer(customer))
    tickets.add(Ticket(id, customer))
    for number in range(count):
        words = [VOCABULARY[(id * 131 + number * 17 + at * 997) % 5_000] for at in range(12)]
        messages.add(Message(id, number, " ".join(words)))


@app.command
def erase(customer: int) -> None:
    del customers[customer]


@app.query
def thread(ticket: int) -> int:
    return messages.find(ticket).count()


@app.query
def is_erasing() -> bool:
    """Look behind the tables, which already hide the rows."""
    return bool(deletions_of(current("is_erasing runs")).pending)
