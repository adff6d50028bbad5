"""The messages between a process and its SQL engine. Each is a pickle after its length, and none is stored."""

import pickle
from enum import Enum, IntEnum, auto
from typing import Any, Final

import msgspec

LENGTH_BYTES: Final = 4

DIGITS_MAX: Final = 38
"""The digits of DuckDB's widest decimal."""

EXTRA_COLUMN: Final = "_ropewalk_extra"

ITEM: Final = ""
"""The name of the only member of a list's or a map's shape."""

TablePath = tuple[str, ...]
"""A table's name in a statement, after that of its schema if it has one."""


class Kind(Enum):
    """The kind of a field's stored JSON values."""

    TEXT = auto()
    ANY_SCALAR = auto()
    CHOICE = auto()
    INTEGER = auto()
    FLOAT = auto()
    DECIMAL = auto()
    BOOLEAN = auto()
    DATE = auto()
    DATETIME = auto()
    TIME = auto()
    DURATION = auto()
    UUID = auto()
    BYTES = auto()
    TEXT_BYTES = auto()
    LIST = auto()
    MAP = auto()
    RECORD = auto()
    JSON = auto()


class Shape(msgspec.Struct, frozen=True):
    """A field's type. One that has no SQL type names its members that may be `decimals`, and itself as `ITEM`.

    A scalar of several types `has_numbers` if one of them is an integer or a float.
    """

    kind: Kind
    members: dict[str, Shape] = {}
    choices: frozenset[str] = frozenset()
    decimals: frozenset[str] = frozenset()
    has_numbers: bool = False


class ExitCode(IntEnum):
    """The reasons for which the child ends itself during a statement."""

    OUT_OF_MEMORY = 3
    OUT_OF_TIME = 4


class CreateTable(msgspec.Struct, frozen=True):
    """A request for an empty table, in place of any with its name. Statements reach it under its `paths`.

    `left_out` says why some fields have no column. With `has_extras`, all other members of a row are in one.
    """

    table: str
    paths: list[TablePath]
    columns: dict[str, Shape]
    left_out: dict[str, str] = {}
    has_extras: bool = False


class ClearPartition(msgspec.Struct, frozen=True):
    """A request to delete one partition's rows of a table."""

    table: str
    partition: int


class DeleteRows(msgspec.Struct, frozen=True):
    """A request to delete rows by the two halves of their ids."""

    table: str
    ids: tuple[list[int], list[int]]


class InsertRows(msgspec.Struct, frozen=True):
    """A request to insert `rows`, which are JSON objects between commas. Each has two halves of an id."""

    table: str
    partition: int
    ids: tuple[list[int], list[int]]
    rows: bytes


class FindTables(msgspec.Struct, frozen=True):
    """A request for the `TableNames` of a statement."""

    number: int
    statement: str


class RunStatement(msgspec.Struct, frozen=True):
    """A request for a statement's `Header`, its `Chunk`s and an empty one.

    One that `is_outside` the app's code is an operator's, and may read the clock.
    """

    number: int
    statement: str
    parameters: list[Any]
    timeout_s: float
    result_bytes_max: float
    is_outside: bool


class Cancel(msgspec.Struct, frozen=True):
    """A request to end a statement, whose remaining replies nobody needs."""

    number: int


class TableNames(msgspec.Struct, frozen=True):
    """The names that a statement reads from, in lower case. Some may be its own subqueries."""

    paths: list[TablePath]
    subqueries: set[str]


class Header(msgspec.Struct, frozen=True):
    """The names and SQL types of a result's columns."""

    columns: list[str]
    types: list[str]


class Chunk(msgspec.Struct, frozen=True):
    """Some rows of a result. They are a pickle of their own, so that the parent can keep them encoded."""

    count: int
    encoded: bytes

    @classmethod
    def of(cls, rows: list[tuple[Any, ...]]) -> Chunk:
        """Encode some rows."""
        return cls(len(rows), pickle.dumps(rows, pickle.HIGHEST_PROTOCOL))

    def rows(self) -> list[tuple[Any, ...]]:
        """Decode the rows."""
        rows: list[tuple[Any, ...]] = pickle.loads(self.encoded)
        return rows


class Refusal(msgspec.Struct, frozen=True):
    """The end of a request that has failed. A new copy of the tables to `reload` might not fail.

    `with_values` is a longer `detail` for operators, which may quote any row.
    """

    code: str
    detail: str
    reload: list[str] = []
    with_values: str = ""


Change = CreateTable | ClearPartition | DeleteRows | InsertRows
Request = Change | FindTables | RunStatement | Cancel
Reply = TableNames | Header | Chunk | Refusal
"""Each is sent in a pair, after the number of its request."""


def framed(message: Request | tuple[int, Reply]) -> bytes:
    """Return a message as it is sent."""
    encoded = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return len(encoded).to_bytes(LENGTH_BYTES) + encoded
