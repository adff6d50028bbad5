"""Commands, queries and replies of card authorisation, as tagged msgspec structs.

A command or query is the byte `CARDS` followed by the struct as MessagePack. A card is identified by its token
(`tokens`); its number only appears masked. Amounts are in the currency's smallest unit.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_stories.py
"""

from collections.abc import Sequence
from typing import Annotated, Final, cast

import msgspec

from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.codec import Refused as Refused

CARDS: Final = b"\xca"
"""The prefix byte of all card commands and queries."""


Amount = Annotated[int, msgspec.Meta(ge=0)]
Token = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Transmitted = Annotated[str, msgspec.Meta(pattern="^[0-9]{10}$")]
"""A transmission time, MMDDhhmmss. A command with another format is rejected."""


class Command(msgspec.Struct, frozen=True, tag=True, tag_field="command"):
    """The base class of card commands."""


class OpenProgramme(Command, frozen=True):
    """Let an institution issue cards whose numbers begin with the six or eight digits of `bin`.

    `hold_days` is how long an authorisation holds money. While the institution's partition is unavailable,
    `stand_in_minor` limits each approved payment and `stand_in_day_minor` the total per card and day. Zero declines
    everything.
    """

    bin: str
    routing: str
    hold_days: int = 7
    stand_in_minor: int = 0
    stand_in_day_minor: int = 0


class NewCard(msgspec.Struct, frozen=True):
    """A card for a customer's account.

    `expires` is its last valid month, YYMM. For each limit, zero means unlimited.
    """

    token: Token
    masked: str
    routing: str
    account_number: str
    expires: str
    limit_minor: int = 0
    day_limit_minor: int = 0
    day_count_max: int = 0


class IssueCards(Command, frozen=True):
    """Issue cards atomically. `key_check` identifies the key that their tokens were computed with."""

    cards: Sequence[NewCard]
    key_check: bytes


class StoreSealedKey(Command, frozen=True):
    """Store the card key with the fingerprint `key_check`, sealed with `data.key`, unless cards have another key."""

    sealed: str
    key_check: bytes


class BlockCard(Command, frozen=True):
    """Set a card's state: active, blocked, lost or stolen."""

    token: bytes
    state: str


class ChangeCard(Command, frozen=True):
    """Change a card of the bank `routing`, atomically. None keeps a value, and a later `expires` renews the card."""

    routing: str
    token: Token
    state: str | None = None
    expires: str | None = None
    limit_minor: Amount | None = None
    day_limit_minor: Amount | None = None
    day_count_max: Amount | None = None


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """A card message's identity: acquirer (field 32), time (7, MMDDhhmmss in UTC) and trace number (11)."""

    acquirer: str
    transmitted: Transmitted
    trace: str


class Billed(Command, frozen=True, kw_only=True):
    """A message with the cardholder's `amount_minor`. `stated_minor` is field 4, if a fee or a rate changes it."""

    stated_minor: Amount | msgspec.UnsetType = msgspec.UNSET


class ForAccount(Billed, frozen=True, kw_only=True):
    """A message that may name the card's `account`, as a request does in field 102."""

    account: str | msgspec.UnsetType = msgspec.UNSET


class Payment(ForAccount, frozen=True):
    """The fields shared by authorisations, completions and refunds."""

    origin: Origin
    token: Token
    masked: str
    amount_minor: Amount
    currency: str
    reference: str = ""


class Authorise(Payment, frozen=True):
    """An authorisation.

    - `posts`: spend the money at once instead of holding it.
    - `takes_part`: partial approval is acceptable.
    - `is_decided`: it was authorised elsewhere, so the issuer pays even if the customer can't.
    - `stamp`: local time, type and terminal, which stay the same when a message is resent with a new time.
    - `verifies`: a zero-amount check that the card is valid.
    - `merchant`: the name for statements.
    - `account_kind`: checking or savings, if the cardholder has chosen one.
    """

    expires: str = ""
    posts: bool = False
    takes_part: bool = False
    is_decided: bool = False
    stamp: str = ""
    verifies: bool = False
    merchant: str | msgspec.UnsetType = msgspec.UNSET
    account_kind: str | msgspec.UnsetType = msgspec.UNSET


class Complete(Payment, frozen=True):
    """A completion, which captures the authorisation hold named by `original`, or else by `reference`.

    `is_decided` marks an advice of money already spent, which a stand-in can't decline. `may_exceed` allows an amount
    above the hold, as with a tip or fuel, and also captures the hold's increments.
    """

    original: Origin | None = None
    is_decided: bool = False
    stamp: str = ""
    may_exceed: bool = False
    merchant: str | msgspec.UnsetType = msgspec.UNSET


class Refund(Payment, frozen=True):
    """A card refund. The money moves only if `posts` is true; otherwise the refund is just approved."""

    posts: bool = False
    is_decided: bool = False
    stamp: str = ""
    merchant: str | msgspec.UnsetType = msgspec.UNSET


class Reverse(Billed, frozen=True):
    """A reversal of the card message `original`. If that message arrives later, it has no effect."""

    original: Origin
    token: Token
    masked: str
    amount_minor: Amount
    currency: str


class ReversePart(Reverse, frozen=True):
    """A partial reversal: it lowers the hold or payment `original` from `amount_minor` to `replacement_minor`."""

    replacement_minor: Amount


Movement = Authorise | Complete | Refund | Reverse | ReversePart


class StandIn(Command, frozen=True):
    """A request to decide for an issuer whose partition is unavailable. The issuer is notified later.

    `issuer` is the number of its partition. The limits are those of its programme.
    """

    issuer: int
    movement: Movement
    limit_minor: int
    day_limit_minor: int


AnyCommand = OpenProgramme | IssueCards | StoreSealedKey | BlockCard | ChangeCard | Movement | StandIn


class Reply(msgspec.Struct, frozen=True, tag=True, tag_field="reply"):
    """The base class of replies to card commands."""


class CardsDone(Reply, frozen=True, tag="Done"):
    """The reply to a successful command. `repeated` is true if the change had already been made."""

    repeated: bool = False


class Answer(Reply, frozen=True):
    """A response to a card message. `reason` is a `reasons.Reason`, `approval` the authorisation code."""

    reason: int
    amount_minor: int = 0
    approval: str = ""


class CardView(msgspec.Struct, frozen=True):
    """A card, and what it has spent on the last day it was used."""

    number: int
    token: str
    masked: str
    routing: str
    account_number: str
    expires: str
    state: str
    limit_minor: int
    day_limit_minor: int
    day_count_max: int
    spent_minor: int
    spent_count: int


class CardChanged(Reply, frozen=True):
    """The reply to `ChangeCard`: the card as it is now."""

    card: CardView


AnyReply = CardsDone | CardChanged | Refused | Answer


class Query(msgspec.Struct, frozen=True, tag=True, tag_field="query"):
    """The base class of card queries."""


class ListProgrammes(Query, frozen=True):
    """List the card programmes of one institution, or of all institutions in this partition."""

    routing: str = ""


class ListCards(Query, frozen=True):
    """List an institution's cards in order of issue, starting after the number `after`."""

    routing: str
    after: int = -1
    limit: int = 100


class FindCard(Query, frozen=True):
    """List the bank's card with this token, if it has one."""

    routing: str
    token: Token


class ListStandIns(Query, frozen=True):
    """List stand-in decisions, newest first. If `disputed` is true, list only disputed ones."""

    disputed: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_MAX)] = 100


class ListStandInsOf(ListStandIns, frozen=True):
    """List the stand-in decisions about cards with one of these BINs."""

    bins: Sequence[str] = ()


class GetMerchants(Query, frozen=True):
    """Get the merchant's name, or an empty string, for each card message key (16 bytes, big-endian)."""

    keys: Annotated[list[Token], msgspec.Meta(max_length=PAGE_MAX)]


class ListKeyFingerprints(Query, frozen=True):
    """List the `key_check` of the card keys that this partition's cards were issued with."""


class GetSealedKey(Query, frozen=True):
    """Get the sealed card key that this partition stores, or an empty text."""


AnyQuery = (
    ListProgrammes
    | ListCards
    | FindCard
    | ListStandIns
    | ListStandInsOf
    | GetMerchants
    | ListKeyFingerprints
    | GetSealedKey
)


class ProgrammeView(msgspec.Struct, frozen=True):
    """A card programme: an issuer's BIN, hold duration and stand-in limits."""

    bin: str
    routing: str
    hold_days: int
    stand_in_minor: int
    stand_in_day_minor: int


class StandInView(msgspec.Struct, frozen=True):
    """A stand-in decision.

    `outcome` is waiting, agreed or disputed. `issuer_code` is the issuer's own response code.
    """

    acquirer: str
    transmitted: str
    trace: str
    masked: str
    what: str
    amount_minor: int
    code: str
    outcome: str
    issuer_code: str


_COMMANDS: Final = Coding[AnyCommand](CARDS, AnyCommand, name="a command about cards")
_QUERIES: Final = Coding[AnyQuery](CARDS, AnyQuery, name="a query about cards")

encode_command: Final = _COMMANDS.encode
decode_command: Final = _COMMANDS.decode
encode_query: Final = _QUERIES.encode
decode_query: Final = _QUERIES.decode
decode_reply: Final = msgspec.msgpack.Decoder(cast("type[AnyReply]", AnyReply)).decode
