"""Messages, commands and queries of cross-shard transactions: a prefix byte, then MessagePack.

    coordinator ──Prepare──► participant          the reply is a vote
                ──Decide───►
                ◄──Inquire── participant, if it has waited for too long

Rows are the ledger's, as bytes. Account ids are in global form.

Checked by: tests/systems/payments/shards/test_transfers.py
"""

from typing import Final, cast

import msgspec

from ropewalk.core import encode_value
from ropewalk.systems.payments.codec import Coding

SHARDS: Final = b"\x2c"
"""The prefix byte of all messages about cross-shard transactions."""


class CreateTogether(msgspec.Struct, frozen=True, array_like=True, tag="create_together"):
    """A command to create TRANSFER rows atomically across shards. Any shard can coordinate it."""

    rows: bytes


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag="prepare"):
    """A request to hold these transfers. The reply is a `Vote`."""

    number: int
    rows: bytes


class Decide(msgspec.Struct, frozen=True, array_like=True, tag="decide"):
    """The coordinator's decision: one bit per row of `Prepare`, set to post it or clear to void it."""

    number: int
    commits: bytes


class Inquire(msgspec.Struct, frozen=True, array_like=True, tag="inquire"):
    """A request for a transaction's outcome. The reply is an `Outcome`."""

    number: int


class Vote(msgspec.Struct, frozen=True, array_like=True, tag="vote"):
    """A participant's vote: a four-byte status for each row, CREATED if it is held."""

    number: int
    statuses: bytes


class Outcome(msgspec.Struct, frozen=True, array_like=True, tag="outcome"):
    """The reply to `Inquire`. If decided, the `Decide` has already arrived, since messages keep their order."""

    number: int
    is_decided: bool


class Decided(msgspec.Struct, frozen=True, array_like=True):
    """The data of a decision event: a four-byte status for each of the transaction's rows, in order."""

    number: int
    statuses: bytes


class Guarded(msgspec.Struct, frozen=True, array_like=True, tag="guarded"):
    """A wrapped ledger or ACH query that also reports the undecided transactions on `accounts`.

    Each account id has 16 bytes.
    """

    query: bytes
    accounts: bytes


class IsDecided(msgspec.Struct, frozen=True, array_like=True, tag="is_decided"):
    """Check whether this shard has decided its transaction `number`. The low 32 bits suffice."""

    number: int


class Holds(msgspec.Struct, frozen=True, array_like=True, tag="holds"):
    """Check whether this shard still holds funds for another shard's transaction."""

    coordinator: int
    number: int


class TakeCut(msgspec.Struct, frozen=True, array_like=True, tag="take_cut"):
    """A wrapped query that also reports the counts of messages sent to and received from each shard.

    The counts show whether several shards' responses form a consistent cut.
    """

    query: bytes


class Held(msgspec.Struct, frozen=True, array_like=True):
    """An undecided transaction that holds funds on this shard: its coordinator shard and number."""

    coordinator: int
    number: int


class GuardedAnswer(msgspec.Struct, frozen=True, array_like=True):
    """The response to `Guarded`: the result, the holding transactions, and whether anything is pending."""

    answer: bytes
    held: list[Held]
    has_pending: bool


class CutAnswer(msgspec.Struct, frozen=True, array_like=True):
    """One shard's response, with its counts of messages sent to and received from each log."""

    answer: bytes
    sent: dict[str, int]
    taken: dict[str, int]


AnyMessage = Prepare | Decide | Inquire
AnyReply = Vote | Outcome
AnyQuery = Guarded | IsDecided | Holds | TakeCut

_COMMANDS: Final = Coding[CreateTogether](SHARDS, CreateTogether, name="a command about transfers between shards")
_MESSAGES: Final = Coding[AnyMessage](SHARDS, AnyMessage, name="a message between shards")
_QUERIES: Final = Coding[AnyQuery](SHARDS, AnyQuery, name="a query about what is between shards")

decode_command: Final = _COMMANDS.decode
decode_message: Final = _MESSAGES.decode
decode_query: Final = _QUERIES.decode
decode_reply: Final = msgspec.msgpack.Decoder(cast("type[AnyReply]", AnyReply)).decode


def encode(said: CreateTogether | AnyMessage | AnyQuery) -> bytes:
    """Encode a command, a message or a query."""
    return SHARDS + encode_value(said)
