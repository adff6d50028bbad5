"""The commands, queries and replies of account controls, encoded as a prefix byte and MessagePack.

Checked by: tests/systems/payments/controls/test_controls.py
"""

from typing import Annotated, Final, cast

import msgspec

from ropewalk.core import encode_message
from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.codec import Refused as Refused

CONTROLS: Final = b"\x0c"
"""The prefix byte of all commands and queries about controls."""


class Command(msgspec.Struct, frozen=True, tag=True, tag_field="command"):
    """The base class of control commands, which all record who made the change and why."""

    who: str
    why: str


class SetLimits(Command, frozen=True):
    """New limits on money leaving an account, per payment and in any 24 hours. Zero means no limit."""

    routing: str
    number: str
    transfer_cents: int = 0
    day_cents: int = 0
    day_count: int = 0


class Freeze(Command, frozen=True):
    """A freeze of an account's debits, credits or both."""

    routing: str
    number: str
    sides: str = "both"


class Unfreeze(Command, frozen=True):
    """Lift an account's freeze."""

    routing: str
    number: str


class Reverse(Command, frozen=True):
    """Reverse `amount` of a transfer, or the whole remainder if `amount` is 0.

    `transfer_id` is decimal. Each `reference` can be used once per transfer. With `from_suspense`, the suspense
    account of the payee's bank pays if the payee can't.
    """

    transfer_id: str
    amount: int = 0
    reference: str = ""
    from_suspense: bool = False


class Controlled(msgspec.Struct, frozen=True, tag="Done", tag_field="reply"):
    """The reply to a change: its journal number, and in `made_id` the transfer it created, if any.

    The route of reversals waits until that transfer is decided. A bare `Reverse` command does not.
    """

    number: int
    made_id: str = ""


class Query(msgspec.Struct, frozen=True, tag=True, tag_field="query"):
    """The base class of queries about account controls."""


class ListControls(Query, frozen=True):
    """List the audit journal entries after number `after`, oldest first, optionally for one account.

    `after_ns` is the time of entry `after`. It is needed if that entry may belong to another shard.
    """

    after: int = -1
    limit: int = 100
    routing: str = ""
    number: str = ""
    after_ns: int | None = None


class GetAccountControls(Query, frozen=True):
    """A query for an account's limits and freeze."""

    routing: str
    number: str


class GetReversalState(Query, frozen=True):
    """Get the state of the transfer that a reversal made: undecided, posted or failed."""

    made_id: Annotated[str, msgspec.Meta(pattern=r"^[0-9]{1,39}\Z")]


class GetSeal(Query, frozen=True):
    """Get the length and newest chained hash of a shard's audit journal (`storage.indexes.audit_journal`)."""


class ControlView(msgspec.Struct, frozen=True):
    """A journal entry: who changed which account or transfer, when and why, with values in `details`."""

    number: int
    time_ns: int
    who: str
    why: str
    what: str
    routing: str
    account: str
    transfer_id: str
    details: dict[str, str]


class AccountControls(msgspec.Struct, frozen=True):
    """The limits of an account (zero means none), how much of them is used, and its frozen sides."""

    transfer_cents: int
    day_cents: int
    day_count: int
    spent_cents: int
    spent_count: int
    frozen: str


AnyCommand = SetLimits | Freeze | Unfreeze | Reverse
AnyReply = Controlled | Refused
AnyQuery = ListControls | GetAccountControls | GetReversalState | GetSeal

_COMMANDS: Final = Coding[AnyCommand](CONTROLS, AnyCommand, name="a command about controls")
_QUERIES: Final = Coding[AnyQuery](CONTROLS, AnyQuery, name="a query about controls")

decode_command: Final = _COMMANDS.decode
decode_query: Final = _QUERIES.decode
decode_reply: Final = msgspec.msgpack.Decoder(cast("type[AnyReply]", AnyReply)).decode
decode_views: Final = msgspec.msgpack.Decoder(list[ControlView]).decode


def encode(said: AnyCommand | AnyQuery) -> bytes:
    """Encode a command or query. Raises Rejected if a number needs more than 64 bits."""
    return CONTROLS + encode_message(said)
