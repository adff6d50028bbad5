"""The entries of a link, the steps in which an app takes them, and the link's stored state.

A `source` is a table in PostgreSQL, as `follows=` names it. Rows are JSON objects, as `to_jsonb` returns them.

Checked by: tests/app/state_machine/followed_tables/
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Raw

from ropewalk.app.database.messages import LINK_STEP as LINK_STEP
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.keys import field_names
from ropewalk.app.database.store.open_transaction import OpenTransaction
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import JOURNAL, QUEUE, RESTORE_ID

LINK_LETTER: Final = "ropewalk.link_entry"
"""The command that fails with an entry, which so becomes a dead letter."""

LINK_STATE: Final = JOURNAL + b"l"
_NULL: Final = Raw(b"null")

_LINKED: Final = b"\xff\xfd"
"""The mark of a linked command's key in the queue. No log position is so high: see `inbox.inbox_row`."""


class LinkedCall(msgspec.Struct, frozen=True, omit_defaults=True, tag="call"):
    """A command, job or workflow to enqueue, with its arguments as a remote caller sends them.

    `origin` names its row in the outbox. It is the same when a restore of the database brings that row back.
    """

    name: str
    arguments: Raw
    key: str | None = None
    at: datetime | None = None
    priority: int | None = None
    origin: str = ""
    sender: Raw = _NULL
    """The stamp of `enqueue_in`: see `calls.contracts`."""
    replace: bool = False

    @property
    def created_at(self) -> datetime | None:
        """The time of its row in the outbox."""
        time = self.origin.partition(" ")[2]
        try:
            return datetime.fromisoformat(f"{time[:8]}T{time[8:14]}.{time[14:]}Z")
        except ValueError:
            return None


class RowUpsert(msgspec.Struct, frozen=True, omit_defaults=True, tag="upsert"):
    """An inserted or updated row. `old` has its earlier key. With a `problem`, `row` has only the key."""

    source: str
    row: Raw
    old: Raw = _NULL
    problem: str = ""

    @property
    def keeps_key(self) -> bool:
        """True if the text alone shows that: the row is new, or begins with its old key. False proves nothing."""
        return (old := bytes(self.old)) == b"null" or bytes(self.row).startswith(old[:-1] + b",")


class RowDeletion(msgspec.Struct, frozen=True, tag="delete"):
    """A deleted row, with at least its key."""

    source: str
    row: Raw


class Truncation(msgspec.Struct, frozen=True, tag="truncate"):
    """The deletion of all rows of a table."""

    source: str


class InvalidEntry(msgspec.Struct, frozen=True, tag="invalid"):
    """An entry that can only become a dead letter."""

    reason: str
    text: str = ""


LinkEntry = LinkedCall | RowUpsert | RowDeletion | Truncation | InvalidEntry


class TransactionBounds(msgspec.Struct, frozen=True):
    """The positions in a batch at which a transaction begins or ends. One that `is_bulk` has batches of its own."""

    edges: Sequence[int]
    is_bulk: bool = False


class TransactionSize(StrEnum):
    """A bulk transaction has over `LINK_WHOLE_CHANGES` changes."""

    ORDINARY = "ordinary"
    BULK = "bulk"


class LinkCursor(msgspec.Struct, frozen=True):
    """The last batch that has begun. If it is unfinished, `taken` of its entries have had their effect."""

    batch: int = 0
    token: str = ""
    taken: int | None = None


class ResetLink(msgspec.Struct, frozen=True, tag="reset"):
    """Set the cursor, accept the last restore, and ask for a copy of every table."""

    cursor: LinkCursor


class EndLink(msgspec.Struct, frozen=True, tag="end"):
    """Note that the app runs without its link on purpose, until any other step."""


class TakeEntries(msgspec.Struct, frozen=True, omit_defaults=True, tag="take"):
    """Apply entries and move the cursor. If the sender `has_waited`, the commands of earlier steps have run."""

    entries: Sequence[LinkEntry]
    cursor: LinkCursor | None = None
    has_waited: bool = False
    leaves_open: TransactionSize | None = None
    """Set if the entries are of one transaction, which goes on in the next step."""


class BeginCopy(msgspec.Struct, frozen=True, tag="begin"):
    """Begin to note which rows of a table arrive. A truncation has no `column_types`, and keeps the earlier ones."""

    source: str
    column_types: dict[str, str] | None = None
    enum_labels: dict[str, list[str]] = {}
    leaves_open: TransactionSize | None = None


class SweepRows(msgspec.Struct, frozen=True, tag="sweep"):
    """Pass `limit` rows, and delete those that have not arrived. The last row ends the copy."""

    source: str
    limit: int


class FillTable(msgspec.Struct, frozen=True, tag="fill"):
    """A test's change: rows in their stored form, and encoded keys to delete."""

    table: str
    rows: Sequence[bytes] = ()
    keys: Sequence[bytes] = ()


LinkAction = ResetLink | EndLink | TakeEntries | BeginCopy | SweepRows | FillTable


class LinkStep(msgspec.Struct, frozen=True, omit_defaults=True):
    """One command of the link. With an `id`, it takes effect once, and only directly `after` that step."""

    action: LinkAction | None = None
    id: bytes = b""
    after: bytes = b""
    then: Sequence[LinkStep] = ()
    """Further steps, of which the leader may take some: see `execution.link_turns`."""


class SourceColumns(msgspec.Struct):
    """The form of a source's values, which the mirror keeps after a move.

    `types` has each column's type in PostgreSQL. `has_names` tells whether a column has an `Enum`'s names or its
    values, once a label or a row has shown that.
    """

    types: dict[str, str] = {}
    has_names: dict[str, bool] = {}


class FollowState(msgspec.Struct):
    """The state of a table that is followed, or `has_moved` to the app. Its notes have a `prefix`: see `rows`.

    `layout` identifies the fields and constraints for which the last copy began. Until that ends, `sweep_start` is a
    key. `missing` are the columns that changes have lacked since.
    """

    source: str
    prefix: bytes
    layout: bytes = b""
    sweep_start: bytes | None = None
    marks_rows: bool = False
    missing: list[str] = []
    has_moved: bool = False
    late_changes: int = 0
    columns: SourceColumns | None = None


class StoredLink(msgspec.Struct):
    """The link's state in partition 0, after the step `last_step`. `garbage` has the ranges of obsolete notes.

    It has enqueued `commands` in all, and `pending` of them, from `pending_ns` on, may not have run.
    """

    cursor: LinkCursor = LinkCursor()
    last_step: bytes = b""
    restore_id: bytes = b""
    tables: dict[str, FollowState] = {}
    prefixes: int = 0
    garbage: list[tuple[bytes, bytes]] = []
    commands: int = 0
    pending: int = 0
    pending_ns: int = 0
    has_ended: bool = False

    @property
    def first_pending_key(self) -> bytes:
        """A lower bound for the keys of the pending commands."""
        return linked_command_prefix(self.pending_ns, self.commands - self.pending)


class LinkState(msgspec.Struct, frozen=True):
    """The reply to a step. `uncopied` lists the sources that need a copy, and `unfit_rows` counts by source."""

    stored: StoredLink
    is_restored: bool = False
    uncopied: Sequence[str] = ()
    unfit_rows: Mapping[str, int] = {}
    is_paused: bool = False
    """True while a restore holds the timers, and so all enqueued commands."""
    open_transaction: OpenTransaction | None = None

    @property
    def has_closed_tables(self) -> bool:
        """True if readers wait for the rest of a transaction."""
        return self.open_transaction is not None and bool(self.open_transaction.closed)

    @property
    def batch(self) -> int:
        """The number of the last batch that has begun."""
        return self.stored.cursor.batch

    @property
    def token(self) -> str:
        """The token of the last batch. It is empty if the app was never linked."""
        return self.stored.cursor.token

    @property
    def is_partial(self) -> bool:
        """True if that batch must be delivered again."""
        return self.stored.cursor.taken is not None


class FollowedTable(msgspec.Struct, frozen=True):
    """The app's table `name`, and the columns of its `source` that it declares."""

    name: str
    source: str
    columns: Sequence[str]
    key: Sequence[str]


def followed_tables(tables: Mapping[str, TableDefinition]) -> dict[str, FollowedTable]:
    """Return an app's followed tables by their sources."""
    return {
        each.follows: FollowedTable(name, each.follows, field_names(each.row_type) or (), tuple(each.key))
        for name, each in tables.items()
        if each.follows
    }


def linked_command_prefix(due_ns: int, number: int) -> bytes:
    """Return the beginning of a linked command's key in the queue."""
    return QUEUE + due_ns.to_bytes(8) + _LINKED + number.to_bytes(10)


def is_linked_command(key: bytes) -> bool:
    """Return True for the key of a linked command without a delay."""
    return key[9:11] == _LINKED and key.startswith(QUEUE)


def stored_link(store: Readable) -> StoredLink:
    """Return the link's state in partition 0."""
    return msgspec.msgpack.decode(stored, type=StoredLink) if (stored := store.get(LINK_STATE)) else StoredLink()


def is_restored(store: Readable, link: StoredLink) -> bool:
    """Return True if the app was restored since its link began or was resumed."""
    return bool(link.cursor.token) and link.restore_id != (store.get(RESTORE_ID) or b"")


def is_linked(store: Readable) -> bool:
    """Return True if a link has ever written to this partition 0."""
    return store.get(LINK_STATE) is not None
