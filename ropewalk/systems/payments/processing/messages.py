"""Commands, queries and replies of ACH processing, as tagged msgspec structs.

A command or query is the byte `ACH` followed by the struct as MessagePack. `encode_command`, `encode_query` and
`decode_reply` are for the HTTP layer.

Checked by: tests/systems/payments/processing/test_machine.py
"""

from collections.abc import Sequence
from typing import Final, cast

import msgspec

from ropewalk.systems.payments.banks.messages import AnyQuery as AboutBanks
from ropewalk.systems.payments.banks.messages import Command as Command
from ropewalk.systems.payments.banks.messages import Done as Done
from ropewalk.systems.payments.banks.messages import GetAccount as GetAccount
from ropewalk.systems.payments.banks.messages import GetStatement as GetStatement
from ropewalk.systems.payments.banks.messages import GetTrialBalance as GetTrialBalance
from ropewalk.systems.payments.banks.messages import ListAccounts as ListAccounts
from ropewalk.systems.payments.banks.messages import ListInstitutions as ListInstitutions
from ropewalk.systems.payments.banks.messages import ListOriginators as ListOriginators
from ropewalk.systems.payments.banks.messages import NewAccount as NewAccount
from ropewalk.systems.payments.banks.messages import OpenAccounts as OpenAccounts
from ropewalk.systems.payments.banks.messages import OpenInstitution as OpenInstitution
from ropewalk.systems.payments.banks.messages import OpenOriginator as OpenOriginator
from ropewalk.systems.payments.banks.messages import Query as Query
from ropewalk.systems.payments.banks.messages import Reply as Reply
from ropewalk.systems.payments.banks.messages import RestrictAccount as RestrictAccount
from ropewalk.systems.payments.banks.messages import SetDebitCap as SetDebitCap
from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.codec import Refused as Refused

ACH: Final = b"\xac"
"""The prefix byte of all ACH commands, queries and messages."""


class SendPart(Command, frozen=True):
    """Send one part of an ACH file too large for one command; `upload` is the checksum of the whole."""

    upload: bytes
    part: int
    content: bytes
    bank: str | msgspec.UnsetType = msgspec.UNSET


class SubmitFile(Command, frozen=True):
    """Submit an ACH file, either as `content` or as previously sent parts.

    With `holds_repeats`, a file that duplicates a batch of an earlier file is held. It waits for `DecideHeld`, or is
    accepted when it is submitted again without that option.

    `bank` is the routing number that the sender is limited to. Files of other banks are then never its duplicates.
    """

    content: bytes = b""
    upload: bytes = b""
    parts: int = 0
    holds_repeats: bool = False
    bank: str | msgspec.UnsetType = msgspec.UNSET


class DecideHeld(Command, frozen=True):
    """Release a held file, which submits it anew, or discard it. `who` and `why` are recorded."""

    held: int
    release: bool
    who: str
    why: str = ""


class EntryId(msgspec.Struct, frozen=True):
    """An ACH entry's file number and row."""

    file: int
    row: int


class DecideHeldEntry(Command, frozen=True):
    """Choose a held entry's `original` among its candidates, or reject it with None. `who` and `why` are recorded."""

    held: int
    original: EntryId | None
    who: str
    why: str = ""


class RunWindow(Command, frozen=True, omit_defaults=True):
    """Settle the ACH entries due by `through_ns` now. 0 means the next window in which any are due.

    With several shards, `known` is the first window, open or queued, that may be reused if it reaches that time.
    Without it, a new window is queued.
    """

    through_ns: int = 0
    known: int | None = None


AnyCommand = (
    OpenInstitution
    | OpenAccounts
    | OpenOriginator
    | RestrictAccount
    | SetDebitCap
    | SendPart
    | SubmitFile
    | DecideHeld
    | DecideHeldEntry
    | RunWindow
)


class FileError(msgspec.Struct, frozen=True):
    """An error or warning in an ACH file, with its line, record type and field."""

    line: int
    record: str
    field: str
    code: str
    message: str


class FileRefused(Reply, frozen=True):
    """A refused file, which had no effect. At most the first hundred errors are listed.

    If the file is held for a decision, `held` is its number.
    """

    reason: str
    errors: Sequence[FileError]
    errors_total: int
    held: int | msgspec.UnsetType = msgspec.UNSET


class FileAccepted(Reply, frozen=True):
    """An accepted file. Every entry will be posted, returned or rejected.

    A file is stored on the shards of its batches' institutions, and has a number on each: `file` here, and `parts` on
    the others. `warnings` lists at most the first hundred warnings, notably batches that duplicate those of an
    earlier file. The reply to a resubmission may omit them.
    """

    file: int
    batches: int
    entries: int
    debit_cents: int
    credit_cents: int
    repeated: bool = False
    parts: tuple[int, ...] = ()
    warnings: Sequence[FileError] | msgspec.UnsetType = msgspec.UNSET


class FileUndecided(Reply, frozen=True):
    """A cross-shard file that is waiting for the other shards. `GetSubmission` gives its outcome."""

    checksum: bytes
    repeated: bool = False


class WindowStarted(Reply, frozen=True):
    """The reply to a settlement request: the window's number. `GetWindow` shows when it has closed."""

    window: int


AnyReply = Done | Refused | FileRefused | FileAccepted | FileUndecided | WindowStarted


class ListFiles(Query, frozen=True):
    """List files in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class GetFile(Query, frozen=True):
    """Get an accepted ACH file, with the count and amounts of its entries in each state."""

    file: int


class GetSubmission(Query, frozen=True):
    """Get the outcome of the last file with this checksum.

    It is a `FileAccepted`, `FileRefused` or `FileUndecided`.
    """

    checksum: bytes


class ListHeld(Query, frozen=True):
    """List files that are or were held, in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class ListHeldEntries(Query, frozen=True):
    """List entries that are or were held, in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class ListEntries(Query, frozen=True):
    """List an ACH file's entries after row `after`, optionally only those in `state`."""

    file: int
    after: int = -1
    limit: int = 100
    state: str = ""


class GetPurposes(Query, frozen=True):
    """Get the parties and remittance information of entries, each identified by file and row."""

    entries: list[tuple[int, int]]


class ListWindows(Query, frozen=True):
    """List settlement windows in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class GetWindow(Query, frozen=True):
    """Get a settlement window with each institution's net position."""

    window: int


class ListReturnFiles(Query, frozen=True):
    """List a settlement window's return files, which include dishonored and contested returns."""

    window: int


class GetReturnFile(Query, frozen=True):
    """Get the content of a return file, as bytes."""

    window: int
    routing: str
    part: int = 0


class ListPieces(Query, frozen=True):
    """List a page of a shard's pieces of a window's deliveries, for one bank or all, after a piece's `key`."""

    window: int
    routing: str = ""
    after: bytes = b""


class GetPieces(Query, frozen=True):
    """Get the lines of some pieces of a delivery, with batches numbered from `first_batch`."""

    window: int
    keys: list[bytes]
    first_batch: int


class ListNotices(Query, frozen=True):
    """List notifications of change in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class GetProgress(Query, frozen=True):
    """Get the outstanding ACH work, and when it is next due."""


_AboutFiles = ListFiles | GetFile | GetSubmission | ListHeld | ListHeldEntries | ListEntries | GetPurposes
_AboutWindows = ListWindows | GetWindow | ListReturnFiles | GetReturnFile | ListNotices | GetProgress
AnyQuery = AboutBanks | _AboutFiles | _AboutWindows | ListPieces | GetPieces


class OfBank(Query, frozen=True):
    """A query that sees only the objects of the bank with this routing number."""

    routing: str
    asked: AnyQuery


_COMMANDS: Final = Coding[AnyCommand](ACH, AnyCommand, name="an ACH command")
_QUERIES: Final = Coding[AnyQuery | OfBank](ACH, AnyQuery | OfBank, name="an ACH query")

encode_command: Final = _COMMANDS.encode
decode_command: Final = _COMMANDS.decode
encode_query: Final = _QUERIES.encode
decode_query: Final = _QUERIES.decode
decode_reply: Final = msgspec.msgpack.Decoder(cast("type[AnyReply]", AnyReply)).decode
