"""ACH messages between shards: tagged structs, prefixed with ACH's byte.

    originator's shard ──SettleThere──► receiver's shard      entries of a window; the reply has a code for each
    returner's shard ──JudgeThere──► originator's shard       returns and answers; the reply has a verdict for each
    originator's shard ──PayThere──► receiver's shard         a leg of a dishonored return; the reply confirms it
    a file's home ──TakePart, FileDecided──► other shards ──PartTaken, FilePlaced──► home     (`cross_shard_files`)
    any shard ──AskWindow, PhaseDone, Closed──► the house ──OpenWindow, GoOn──► all shards    (`clearing_house`)

Checked by: tests/systems/payments/processing/test_shards.py
"""

from collections.abc import Sequence
from typing import Final, cast

import msgspec
import numpy as np

from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.processing.messages import ACH, EntryId, FileError
from ropewalk.systems.payments.processing.views import CandidateView

FAR: Final = np.dtype(
    [
        ("row", "<u4"),
        ("rdfi", "<u4"),
        ("amount", "<u8"),
        ("trace", "<u8"),
        ("account", "S17"),
        ("is_credit", "?"),
    ]
)
"""The row type of an ACH entry sent to its receiver's shard. `rdfi` is the bank's eight digits."""

TAG: Final = b"ach"
"""The tag that requests a reply. The reply itself has the number of its request."""


class SettleThere(msgspec.Struct, frozen=True, array_like=True, tag="settle"):
    """A request to post the receivers' legs of an ACH file's entries (FAR rows). The reply is `Settled`."""

    number: int
    file: int
    entries: bytes


class CopiedFields(msgspec.Struct, frozen=True, array_like=True):
    """The descriptive fields that a return repeats from its original entry and batch."""

    company_id: bytes
    effective_date: bytes
    individual_id: bytes
    others: Sequence[bytes]


class ClaimDetails(msgspec.Struct, frozen=True, array_like=True):
    """The evidence that tells a claim's original from other entries with its trace number.

    `trace` is the claim's own trace number. A dishonor or contest names the return by `return_trace` and
    `return_code`. If the claim was held, `held_day` is when, and `chosen` is the operator's decision.
    """

    copied: CopiedFields
    trace: int
    return_trace: int = 0
    return_code: int = 0
    held_day: int = 0
    chosen: EntryId | None = None


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """A reference to an original ACH entry, from a return, dishonor, contest or notification of change.

    `row` is the referring entry's row in its own file. `identification` and `rdfi` are the eight routing digits of
    its sender and recipient.
    """

    row: int
    category: int
    code: int
    original_trace: int
    identification: int
    rdfi: int
    amount_cents: int
    account: bytes
    transaction_code: int
    change_code: str = ""
    corrected_data: str = ""
    refused_change_code: str = ""
    details: ClaimDetails | None = None


class JudgeThere(msgspec.Struct, frozen=True, array_like=True, tag="judge"):
    """A request to apply or reject returns of the receiving shard's entries. The reply is `Judged`.

    It also carries dishonors, contests and notifications of change.
    """

    number: int
    day: int
    claims: Sequence[Claim]


class FarLeg(msgspec.Struct, frozen=True, array_like=True):
    """The receiver's posting for an ACH entry that is returned or reinstated, for another shard to make.

    `before` counts the entry's earlier postings.
    """

    file: int
    row: int
    before: int
    amount: int
    rdfi: int
    account: bytes
    brings: bool


class PayThere(msgspec.Struct, frozen=True, array_like=True, tag="pay"):
    """A request to post a receiver's leg. The reply is `Paid`."""

    number: int
    leg: FarLeg


class AskWindow(msgspec.Struct, frozen=True, array_like=True, tag="ask"):
    """A request for a settlement window, for entries that the shard's `known` windows don't cover."""

    through_minute: int
    known: int


class OpenWindow(msgspec.Struct, frozen=True, array_like=True, tag="open"):
    """The clearing house's instruction to open a settlement window."""

    number: int
    by_hand: bool
    asked_ns: int
    through_minute: int


class PhaseDone(msgspec.Struct, frozen=True, array_like=True, tag="done"):
    """A shard's report that it has finished a phase of a settlement window."""

    window: int
    phase: int


class GoOn(msgspec.Struct, frozen=True, array_like=True, tag="go_on"):
    """The clearing house's permission to start a phase, once all shards have finished the previous one."""

    window: int
    phase: int


class Closed(msgspec.Struct, frozen=True, array_like=True, tag="closed"):
    """A report that a shard has settled its institutions' net positions, with their sum.

    `recipients` are the eight digits of the banks for which it has entries to deliver.
    """

    window: int
    net_cents: int
    recipients: Sequence[int] | None = None


class TakePart(msgspec.Struct, frozen=True, array_like=True, tag="take"):
    """A part of a cross-shard ACH file. The receiving shard validates the file after the last part."""

    checksum: bytes
    part: int
    parts: int
    content: bytes


class PartTaken(msgspec.Struct, frozen=True, array_like=True, tag="taken"):
    """An acknowledgement of an ACH file's first `parts` parts, with the errors found once it is complete.

    No errors means that the file can be accepted. `repeats` lists its batches that duplicate those of another recent
    file.
    """

    checksum: bytes
    parts: int
    errors: Sequence[FileError] = ()
    errors_total: int = 0
    repeats: Sequence[FileError] = ()


class FileDecided(msgspec.Struct, frozen=True, array_like=True, tag="decided"):
    """The home shard's decision on a cross-shard ACH file: accept it, or discard it if `file` is None.

    `file` is the file's number on the home shard.
    """

    checksum: bytes
    parts: int
    file: int | None


class FilePlaced(msgspec.Struct, frozen=True, array_like=True, tag="placed"):
    """A report that a shard has accepted an ACH file, with its number there."""

    checksum: bytes
    file: int


class Settled(msgspec.Struct, frozen=True, array_like=True, tag="settled"):
    """The reply to `SettleThere`: each entry's return reason number, or 0 if it was posted."""

    number: int
    codes: bytes


class Verdict(msgspec.Struct, frozen=True, array_like=True):
    """The result of a `Claim`: a rejection code (0 if none), and any leg for the sender's shard to post.

    With `candidates`, the claim is ambiguous and must be held.
    """

    row: int
    objection: int
    information: bytes
    leg: FarLeg | None
    candidates: Sequence[CandidateView] | None = None


def for_encoding[Extended: (Claim, Verdict, Closed)](message: Extended) -> Extended:
    """Drop the last field if it is None, so that replaying an old record sends the same bytes as it first did."""
    *fields, last = msgspec.structs.astuple(message)
    tag = message.__struct_config__.tag
    return cast(Extended, [tag, *fields] if tag else fields) if last is None else message


class Judged(msgspec.Struct, frozen=True, array_like=True, tag="judged"):
    """The reply to `JudgeThere`, with a verdict for each claim."""

    number: int
    verdicts: Sequence[Verdict]


class Paid(msgspec.Struct, frozen=True, array_like=True, tag="paid"):
    """The reply to `PayThere`, which confirms that the leg is posted."""

    number: int


AnyMessage = (
    SettleThere
    | JudgeThere
    | PayThere
    | AskWindow
    | OpenWindow
    | PhaseDone
    | GoOn
    | Closed
    | TakePart
    | PartTaken
    | FileDecided
    | FilePlaced
)
AnyAnswer = Settled | Judged | Paid

_MESSAGES: Final = Coding[AnyMessage](ACH, AnyMessage, name="a message about ACH")

encode_message: Final = _MESSAGES.encode
decode_message: Final = _MESSAGES.decode
decode_answer: Final = msgspec.msgpack.Decoder(cast("type[AnyAnswer]", AnyAnswer)).decode
