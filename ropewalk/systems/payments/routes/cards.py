"""HTTP routes for card programmes, cards and stand-in decisions. Authorisation uses ISO 8583.

A card number appears only in a request body. Only its token, made with the service's card key, and its masked form
are stored, shown or logged.

Checked by: tests/systems/payments/routes/test_cards.py
"""

import re
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final, TypeVar, cast

import msgspec

from ropewalk.coordination.uniqueness import claimed, has_unique
from ropewalk.core import Paged, limit_description
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http import CallOptions, EncodedRouter, Endpoint, Problem, operations_of
from ropewalk.runtime import Operation, Reply, ServiceHandle
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.cards.cards import OTHER_KEY, UNKNOWN_CARD, UNKNOWN_TOKEN, bins_overlap
from ropewalk.systems.payments.cards.commands import (
    AnyReply,
    BlockCard,
    CardChanged,
    CardsDone,
    CardView,
    ChangeCard,
    FindCard,
    IssueCards,
    ListCards,
    ListProgrammes,
    ListStandIns,
    ListStandInsOf,
    NewCard,
    OpenProgramme,
    ProgrammeView,
    StandInView,
    encode_command,
)
from ropewalk.systems.payments.cards.key_watch import is_other_key
from ropewalk.systems.payments.cards.limits import CARDS_ISSUED_MAX
from ropewalk.systems.payments.cards.masking import masked
from ropewalk.systems.payments.cards.tokens import CardKey, CardKeyFile, is_card_number
from ropewalk.systems.payments.routes.ownership import BY_HANDLER, BY_ROUTING, bank_of

A = TypeVar("A")

_CARDS: Final = EncodedRouter(
    encode_command,
    reply=AnyReply,
    key="routing",
    statuses={"other_key": HTTPStatus.CONFLICT},
    meanings={
        "routing": "Routing number of the institution that issues the cards.",
        "token": "Token of the card, as the list of cards shows it.",
        "limit": f"{limit_description(PAGE_MAX)} For stand-in decisions, from each partition.",
        "disputed": "Only decisions that the issuer rejected, or had to pay for itself.",
    },
    group="cards",
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)

_ISSUED: Final = "{owner} already issues cards that begin with {value}."
_BIN: Final = re.compile("[0-9]{6}|[0-9]{8}")
_TOKEN: Final = re.compile("[0-9a-fA-F]{32}")

_Limit = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Programme(msgspec.Struct, frozen=True):
    """A programme for card numbers that begin with the six or eight digits of `bin`.

    The stand-in limits are in cents; zero declines every stand-in payment.
    """

    bin: str
    hold_days: int = 7
    stand_in_cents: int = 0
    stand_in_day_cents: int = 0
    routing: str = ""


class PlasticCard(msgspec.Struct, frozen=True):
    """A card to issue. `expires` is YYMM. Amounts are cents, and a limit of zero means no limit."""

    number: str
    account_number: str
    expires: str
    limit_cents: int = 0
    day_limit_cents: int = 0
    day_count_max: int = 0


class PlasticCards(msgspec.Struct, frozen=True):
    """Cards for an institution to issue atomically: all of them, or none with a reason."""

    routing: str
    cards: list[PlasticCard]


class IssuedProgramme(ProgrammeView, frozen=True):
    """A card programme. Amounts are cents; the `_minor` fields are older names for the same values."""

    stand_in_cents: int
    stand_in_day_cents: int


class IssuedCard(CardView, frozen=True):
    """A card, with its spending on the last day it was used.

    The `_minor` fields are older names for the `_cents` fields.
    """

    limit_cents: int
    day_limit_cents: int
    spent_cents: int


class StandIn(StandInView, frozen=True):
    """A stand-in decision, made for an issuer that was unavailable.

    `outcome` is waiting, agreed or disputed. `issuer_code` is the issuer's own response code. `amount_minor` is the
    old name of `amount_cents`.
    """

    amount_cents: int


def _in_cents[A](kind: Callable[..., A], rows: Sequence[msgspec.Struct]) -> list[A]:
    """Convert the machine's rows to API rows, with each amount under both `_minor` and `_cents` names."""

    def shown(row: msgspec.Struct) -> A:
        fields = msgspec.structs.asdict(row)
        amounts = {name: value for name, value in fields.items() if name.endswith("_minor")}
        return kind(**fields, **{name.replace("_minor", "_cents"): value for name, value in amounts.items()})

    return [shown(row) for row in rows]


class CardState(msgspec.Struct, frozen=True):
    """The new state of a card: active, blocked, lost or stolen."""

    number: str
    state: str
    routing: str = ""


class GetCard(msgspec.Struct, frozen=True):
    """Get a card by the token that the list of cards shows."""

    routing: str
    token: str


class CardChanges(GetCard, frozen=True, forbid_unknown_fields=True):
    """Changes to a card, which are made together or not at all. Omitted fields are kept.

    `state` is active, blocked, lost or stolen. A later `expires`, as YYMM, renews the card. Amounts are cents, and a
    limit of zero means no limit.
    """

    state: str | msgspec.UnsetType = msgspec.UNSET
    expires: str | msgspec.UnsetType = msgspec.UNSET
    limit_cents: _Limit | msgspec.UnsetType = msgspec.UNSET
    day_limit_cents: _Limit | msgspec.UnsetType = msgspec.UNSET
    day_count_max: _Limit | msgspec.UnsetType = msgspec.UNSET


class CardsOf(Paged, frozen=True):
    """List the cards of an institution."""

    routing: str


StandInsAsked = ListStandIns


async def _open_programme(service: ServiceHandle, asked: Programme, terms: CallOptions) -> Reply:
    """Open a programme, unless its BIN overlaps another bank's, which would make routing ambiguous."""
    if not _BIN.fullmatch(asked.bin):
        detail = "Invalid bin. Use the first 6 or 8 digits of the programme's card numbers."
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "bin", detail)
    # With one shard, or in a service that a program put together itself, there is nothing to claim with.
    claim = claimed(
        service, "card prefix", asked.bin, owner=asked.routing, terms=terms, taken=_ISSUED, is_prefix=True
    )
    async with claim if has_unique(service) else nullcontext():
        # Programmes of earlier releases have claimed no prefix.
        answers, _ = await _CARDS.ask_all(service, ListProgrammes(), terms, answer=list[ProgrammeView])
        own = service.partition_of(asked.routing)
        for each in [each for shard, programmes in enumerate(answers) if shard != own for each in programmes]:
            if bins_overlap(each.bin, asked.bin):
                raise Problem(HTTPStatus.CONFLICT, "exists", _ISSUED.format(value=each.bin, owner=each.routing))
        amounts = (asked.stand_in_cents, asked.stand_in_day_cents)
        command = OpenProgramme(asked.bin, asked.routing, asked.hold_days, *amounts)
        return await _CARDS.submit(service, command, terms, partition=own)


async def _get_card(service: ServiceHandle, asked: GetCard, terms: CallOptions) -> Reply:
    query, shard = FindCard(asked.routing, _parse_token(asked.token)), service.partition_of(asked.routing)
    rows, token = await _CARDS.ask(service, query, terms, answer=list[CardView], partition=shard)
    if not rows:
        _CARDS.accepted(UNKNOWN_TOKEN)
    return Reply(_in_cents(IssuedCard, rows)[0], token)


async def _change_card(service: ServiceHandle, asked: CardChanges, terms: CallOptions) -> Reply:
    fields = {name.replace("_cents", "_minor"): value for name, value in msgspec.to_builtins(asked).items()}
    fields["token"] = _parse_token(asked.token)
    reply = await _CARDS.submit(service, ChangeCard(**fields), terms, partition=service.partition_of(asked.routing))
    return Reply(_in_cents(IssuedCard, [cast(CardChanged, reply.value).card])[0], reply.token)


def _parse_token(text: str) -> bytes:
    """Parse a card's token. The error doesn't repeat the text, which may be a card number."""
    if not _TOKEN.fullmatch(text):
        detail = "Invalid token. Use the 32 hexadecimal digits that the list of cards shows."
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "token", detail)
    return bytes.fromhex(text)


async def _list_stand_ins(service: ServiceHandle, asked: ListStandIns, terms: CallOptions) -> Reply:
    if (bank := bank_of(terms.caller)) is not None:
        asked = ListStandInsOf(asked.disputed, asked.limit, await _bins_of(service, bank, terms))
    rows, token = await _CARDS.ask(service, asked, terms, answer=list[StandInView])
    return Reply(_in_cents(StandIn, rows), token)


async def _bins_of(service: ServiceHandle, bank: str, terms: CallOptions) -> list[str]:
    query, shard = ListProgrammes(bank), service.partition_of(bank)
    programmes, _ = await _CARDS.ask(service, query, terms, answer=list[ProgrammeView], partition=shard)
    return [each.bin for each in programmes if each.routing == bank]


_PROGRAMMES: Final = "/institutions/{routing}/card-programmes"
_ISSUED_CARDS: Final = "/institutions/{routing}/cards"

OPEN_PROGRAMME: Final = _CARDS.endpoint(
    _PROGRAMMES,
    "Let an institution issue cards",
    answer=CardsDone,
    handler=_open_programme,
    method="POST",
    needs="operate",
)
LIST_PROGRAMMES: Final = _CARDS.query(
    _PROGRAMMES, "List the programmes of an institution", ListProgrammes, answer=list[IssuedProgramme],
    found=list[ProgrammeView], to_response=partial(_in_cents, IssuedProgramme), owner=BY_ROUTING,
)  # fmt: skip
LIST_CARDS: Final = _CARDS.pages(
    _ISSUED_CARDS, "List the cards of an institution, with hidden numbers", CardsOf, row=IssuedCard, cursor="number",
    to_command=ListCards, found=list[CardView], to_response=partial(_in_cents, IssuedCard), owner=BY_ROUTING,
)  # fmt: skip
GET_CARD: Final = _CARDS.endpoint(
    f"{_ISSUED_CARDS}/{{token}}", "Show a card", answer=IssuedCard, handler=_get_card, owner=BY_ROUTING
)
CHANGE_CARD: Final = _CARDS.endpoint(
    f"{_ISSUED_CARDS}/{{token}}", "Change a card's limits, or renew, block or unblock it",
    answer=IssuedCard, handler=_change_card, method="PATCH", owner=BY_ROUTING,
)  # fmt: skip
LIST_STAND_INS: Final = _CARDS.endpoint(
    "/card-stand-ins", "List stand-in decisions, the newest of each partition first", ListStandIns,
    answer=list[StandIn], handler=_list_stand_ins, owner=BY_HANDLER,
)  # fmt: skip


def issue_cards(key: CardKey | None = None) -> Endpoint[PlasticCards, CardsDone]:
    """Return the endpoint that issues cards. The server needs the card `key`; HTTP clients don't."""

    def new(card: PlasticCard, routing: str, bins: Sequence[str]) -> NewCard:
        limits = (card.limit_cents, card.day_limit_cents, card.day_count_max)
        token = _token(key, card.number)
        return NewCard(token, masked(card.number, bins), routing, card.account_number, card.expires, *limits)

    async def issue(service: ServiceHandle, asked: PlasticCards, terms: CallOptions) -> Reply:
        bins = await _bins_of(service, asked.routing, terms)
        # A shard without cards would accept any key.
        if len(service.partitions) > 1 and await is_other_key(service, _known(key)):
            _CARDS.accepted(OTHER_KEY)
        command = IssueCards([new(each, asked.routing, bins) for each in asked.cards], _known(key).check)
        return await _CARDS.submit(service, command, terms, partition=service.partition_of(asked.routing))

    return _CARDS.endpoint(
        _ISSUED_CARDS, f"Issue up to {CARDS_ISSUED_MAX} cards: all, or none with the reason", PlasticCards,
        answer=CardsDone, handler=issue, method="POST", content="cards", owner=BY_ROUTING,
    )  # fmt: skip


def set_card_state(key: CardKey | None = None) -> Endpoint[CardState, CardsDone]:
    """Return the endpoint that sets a card's state. The server needs the card `key`; HTTP clients don't."""

    async def set_state(service: ServiceHandle, asked: CardState, terms: CallOptions) -> Reply:
        command = BlockCard(_token(key, asked.number), asked.state)
        # The bank in the path only selects the shard, which has other banks' cards too.
        bank = bank_of(terms.caller)
        if bank is not None and not asked.number.startswith(tuple(await _bins_of(service, bank, terms))):
            _CARDS.accepted(UNKNOWN_CARD)
        return await _CARDS.submit(service, command, terms, partition=service.partition_of(asked.routing))

    return _CARDS.endpoint(
        f"{_ISSUED_CARDS}/state", "Block a card, or activate it again", CardState,
        answer=CardsDone, handler=set_state, method="POST", owner=BY_ROUTING,
    )  # fmt: skip


def card_operations(key: CardKey) -> Sequence[Operation]:
    """Return the HTTP operations for cards, using this card key."""
    offers: list[Endpoint[Any, Any]] = [OPEN_PROGRAMME, issue_cards(key), set_card_state(key)]
    return operations_of([*offers, LIST_PROGRAMMES, LIST_CARDS, GET_CARD, CHANGE_CARD, LIST_STAND_INS])


def _token(key: CardKey | None, card_number: str) -> bytes:
    if not is_card_number(card_number):
        detail = "A card number is invalid. It has 12 to 19 digits, of which the last is a check digit."
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "card_number", detail)
    return _known(key).token(card_number)


def _known(key: CardKey | None) -> CardKey:
    if key is None:
        raise Rejected(
            "The card key is missing. Card numbers are hidden with it. Supply the key, or use the service over HTTP."
        )
    if isinstance(key, CardKeyFile) and not key.is_open:
        raise NotAccepted("The node is starting, and has no card key yet. Try again.", retry_after_s=0.1)
    return key
