"""An app whose rows are hard to write to a file and read back."""

import html
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
from pydantic import AfterValidator, BaseModel, Field, SecretStr

from ropewalk import App
from ropewalk.app import Stored

app = App("archive")
Escaped = Annotated[str, AfterValidator(lambda text: html.escape(text))]


@dataclass
class Plain:
    id: int
    quota: int | None = 100
    country: str = "DE"
    extra: Any = 7
    code: int | float | str = 0
    amount: Decimal = Decimal("1.200")
    ratio: float = 1e300
    note: str | None = "none"


class Deposit(BaseModel):
    cents: int


class Withdrawal(BaseModel):
    cents: int


class Entry(BaseModel):
    id: int
    move: Deposit | Withdrawal
    extra: Any = None
    content: bytes = b""
    size: float | str = 1.5
    amount: Decimal = Decimal("1E+3")
    secret: SecretStr = SecretStr("123")
    level: Literal[1, "1", "a"] = 1


class Comment(BaseModel):
    id: int = Field(ge=0)
    text: Escaped
    quotes: list[Escaped] = []


class Packed(msgspec.Struct, rename="camel", tag=True):
    id: int
    made_at: datetime = datetime(2026, 1, 1, 1, 2, 3, 4, UTC)
    term: timedelta = timedelta(seconds=-1.5)
    nick_name: str | msgspec.UnsetType | None = msgspec.UNSET


@dataclass
class Priced:
    id: int
    cents: int

    def __post_init__(self):
        self.cents += 1_000


@dataclass
class Copied:
    id: int
    paid: bool | None = True
    note: str | None = "none"
    tags: list[str | None] | None = None
    grid: list[list[int]] = field(default_factory=list)
    term: timedelta | None = None
    seen: datetime | None = None
    visits: list[datetime] | None = None
    opens: time | None = None
    content: bytes | None = None
    extra: Any = None
    amount: Decimal | None = None


class Open(BaseModel, extra="allow"):
    id: int


class Point(msgspec.Struct, array_like=True):
    label: str
    day: date
    size: Decimal | None = None


class Route(msgspec.Struct):
    id: int
    start: Point
    stops: list[Point] = []
    end: Point | None = None


POINT = Point("1", date(2026, 1, 2), Decimal("1.10"))
TEXTS = [
    "",
    " ",
    " a\n",
    "#N/A",
    "'",
    "'1",
    "=1",
    "8E+12",
    "null",
    "1",
    '"a"',
    "[1]",
    "Total",
    "a\r\n\ufeffb\x1a",
    "\0",
    "\\.",
]
ROWS = {
    Plain: [
        *(Plain(id_, None, text, text, text, note=text) for id_, text in enumerate(TEXTS)),
        *(Plain(id_, 2**70, extra=each, note=None) for id_, each in enumerate([None, {"k": 1}, -1.0, True, []], 50)),
    ],
    Entry: [
        Entry(id=1, move=Withdrawal(cents=5), extra=Decimal("1.10"), content=b"\xff", level="1"),
        Entry(id=2, move=Deposit(cents=5), extra={1: (date(2026, 1, 1),)}, size="1.5"),
    ],
    Comment: [Comment(id=1, text="a & b", quotes=["<"])],
    Packed: [Packed(1), Packed(2, nick_name=None)],
    Priced: [Priced(1, 250)],
    Open: [
        Open(id=1),
        *(Open(id=id_, note=each) for id_, each in enumerate([*TEXTS, None, 2**70, 1.5, True, {"k": []}], 10)),
        Open(id=50, **{"2026": None, "=1": 2, "ID": "other"}),
    ],
    Route: [Route(1, POINT), Route(2, Point("", date.min), [POINT], POINT)],
    Copied: [],
}
TABLES = {kind: app.table(kind, derived=[] if kind is Priced else None) for kind in ROWS}


def define(name, hint):
    def put(row: hint) -> None:
        TABLES[type(row)].put(row)

    put.__name__ = name
    app.command(needs="write")(put)


for kind in ROWS:
    define(f"put_{kind.__name__}", kind)
    define(f"restore_{kind.__name__}", Stored[kind])


@app.command
def comment(id: int, text: str, quotes: list[str] = ()) -> None:
    TABLES[Comment].put(Comment(id=id, text=text, quotes=quotes))


@app.command
def fill() -> None:
    for kind, rows in ROWS.items():
        for row in rows:
            TABLES[kind].put(row)


@app.command
def take_all() -> list[str]:
    rows = [row for table in TABLES.values() for row in table]
    for row in rows:
        del TABLES[type(row)][row.id]
    return list(map(described, rows))


def described(row):
    return repr((row, row.secret.get_secret_value()) if isinstance(row, Entry) else row)
