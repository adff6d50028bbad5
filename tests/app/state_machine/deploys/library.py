"""An app that the last release and this one both run, each on its own Python. So it uses no newer syntax.

As a program, it fills the folder `data`, saves what its calls have answered, and kills itself amid its work.
"""

import asyncio
import json
import os
import random
import signal
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, StrEnum
from os.path import splitext
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, Optional, TypedDict, Union
from uuid import UUID, uuid4

import msgspec
from pydantic import BaseModel, Field, TypeAdapter, field_validator

from ropewalk import App, Flow, Page, this_step
from ropewalk.app import Migration

IS_OLD = __name__ == "__main__"
SLEEP_S = 2


def to_cents(fee: str) -> dict[str, int]:
    import decimal

    amount = TypeAdapter(Annotated[Union[int, decimal.Decimal], Field(ge=0)]).validate_python(fee)  # noqa: UP007
    return {"cents": int(amount * 100)}


class State(StrEnum):
    OUT = "out"
    BACK = "back"


class Level(Enum):
    ADULT = 1
    CHILD = 2


class Shelf(NamedTuple):
    room: str
    number: int


class Extent(TypedDict):
    pages: int


@dataclass
class Book:
    id: int
    title: str
    file: str
    shelf: Optional[Shelf] = None  # noqa: UP045
    parts: Union[list[int], tuple[Optional[str], ...]] = ()  # noqa: UP007, UP045
    sequel: "Book | None" = None
    extent: Extent | None = None
    notes: dict[str, Any] = field(default_factory=dict)


class Member(BaseModel):
    id: UUID
    email: str
    level: Level = Level.ADULT
    photo: Path | None = None
    born: Annotated[date | None, Field(description="The birthday.")] = None
    kind: Literal["guest", "full"] = "full"

    @field_validator("email")
    @classmethod
    def lowered(cls, email: str) -> str:
        return f"{email.lower()}"


class Loan(msgspec.Struct):
    id: int
    state: State
    due: datetime
    fine: Decimal | None = None
    term: timedelta = timedelta(days=14)


@dataclass
class Hold:
    id: int


@dataclass
class FirstFee:
    id: int
    fee: str


@dataclass
class Fee:
    id: int
    cents: int


first = App("library")
first_fees = first.table(FirstFee, name="fees")


@first.command
def charge(id: int, fee: str) -> None:
    first_fees.add(FirstFee(id, fee))


app = App("library", migrations=[Migration(1, "FirstFee", name="Fee", convert=to_cents, dropped=["fee"])])
books, members, loans, fees = app.table(Book), app.table(Member), app.table(Loan), app.table(Fee, name="fees")
holds = app.table(Hold)
by_words = books.index(words="title")
by_title = books.index(name="by_title", key=lambda row: row.title.casefold())
by_format = books.index(name="by_format", key=lambda row: splitext(row.file)[1])
by_email = members.unique("email", where=lambda row: row.level is Level.ADULT)
by_due = loans.index("due", where=lambda row: row.state == State.OUT)

MEMBER = Member(id=UUID(int=1), email="Ada@example.org", photo=Path("a/b.png"), born=date(1990, 1, 2))
LOAN = Loan(1, State.OUT, datetime(2030, 1, 1, tzinfo=UTC), Decimal("1.10"))
BOOKS = [
    Book(1, "Łódź at night", "a.pdf", Shelf("east", 3), ("x", None), notes={"price": Decimal("0.10"), "at": (1, 2)}),
    Book(2, "Night trains", "b.epub", parts=[1], sequel=Book(9, "More", "c"), extent={"pages": 7}),
    Book(3, "東京都", "d.pdf"),
]


@app.command
def shelve(book: Book) -> Book:
    return books.add(book)


@app.command
def lend(member: Member, loan: Loan, tags: set[str]) -> tuple[Member, Loan | None]:
    return members.add(member), loans.add(loan)


@app.query
def titles(after: str | None = None) -> Page[int]:
    page = by_title.find().page(after=after, limit=1)
    return Page([each.id for each in page.items], page.next)


@app.query
def contents() -> dict[str, str]:
    found = {
        "books": books.all(),
        "members": members.all(),
        "loans": by_due.find(),
        "fees": fees.all(),
        "night": books.all().matching(by_words, "night"),
        "lodz": books.all().matching(by_words, "lodz"),
        "pdf": by_format.find(".pdf"),
        "adults": by_email.find(),
    }
    return {name: repr([*rows]) for name, rows in found.items()}


def record(effect: str) -> None:
    with open("effects", "a") as file:
        print(effect, file=file)


def effects() -> list[str]:
    return Path("effects").read_text().splitlines() if Path("effects").exists() else []


@app.job(reuse="never")
async def remind(member: Member, loan: Loan, book: Book | None) -> bool:
    if IS_OLD:
        await asyncio.Event().wait()
    record("remind")
    return (member, loan, book) == (MEMBER, LOAN, BOOKS[0])


async def draw(book: Book, tags: set[str], text: str) -> tuple[UUID, float]:
    record(f"draw {book.id} {this_step().key}")
    return uuid4(), random.random()


async def notify(member: Member, drawn: list[tuple[UUID, float]], stage: str) -> None:
    record(f"notify {stage} {this_step().key}")


@app.command(internal=True)
def hold() -> None:
    holds.add(Hold(len(holds)))


@app.query
def held() -> int:
    return len(holds)


@app.workflow(reuse="never")
async def reserve(flow: Flow, member: Member, sleeps: bool) -> Loan:
    drawn = [await flow.do(draw, book, {"a", "b", "c"}, f"{book.title!r} {member.photo}") for book in BOOKS]
    await flow.do(notify, member, drawn, "drawn")
    await asyncio.gather(flow.sleep(SLEEP_S if sleeps else 0), flow.do(hold))
    await flow.wait("ready", timeout_s=3_600)
    loan = await flow.wait("collected", timeout_s=3_600, type=Loan)
    await flow.do(notify, member, drawn, "collected")
    return loan


@app.command
def begin() -> list[str]:
    runs = [reserve.using(key=str(sleeps)).enqueue(MEMBER, sleeps) for sleeps in (False, True)]
    return [*runs, remind.using(key="due").enqueue(MEMBER, LOAN, BOOKS[0])]


@app.command
def answer(name: str, loan: Loan) -> None:
    for key in "False", "True":
        reserve.answer(key, name, loan)


def keyed_calls() -> list[str]:
    """Make each call under its idempotency key, and return the replies."""
    replies = [
        *(shelve.using(key=f"book {each.id}").call_sync(each) for each in BOOKS),
        lend.using(key="loan").call_sync(MEMBER, LOAN, {"a", "b", "c"}),
        begin.using(key="begin").call_sync(),
        answer.using(key="early").call_sync("collected", LOAN),
    ]
    return [*map(repr, replies)]


if IS_OLD:
    with first.open("sqlite:data"):
        charge.call_sync(1, "1.25")
    with app.open("sqlite:data"):
        answers = {"replies": keyed_calls(), "contents": contents.call_sync(), "cursor": titles.call_sync().next}
        # A plain step that has not been recorded may run again.
        while held.call_sync() < 2:
            pass
        Path("answers.json").write_text(json.dumps(answers))
        os.kill(os.getpid(), signal.SIGKILL)
