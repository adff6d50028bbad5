"""Card authorisation as a part of one payments partition.

    requests ──► authorisations that share no key or account: in one batch
             └─► all others: one by one, in order between the batches

Pure:       no I/O, clock or randomness.
Promise:    the responses are the same as if commands were applied one by one. A duplicate message gets its original
            response and moves no money, even if other messages came in between.
Not given:  checks of PINs, CVVs and chip cryptograms: the holder of those keys must check them first.
Checked by: tests/systems/payments/cards/test_stories.py, test_properties.py,
            tests/systems/payments/cards/test_issuance.py, test_stand_in.py
"""

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Final

import msgspec
import numpy as np
from msgspec import UNSET
from msgspec.structs import replace

from ropewalk.core import PartitionId, Received, Saved, encode_value, log_name
from ropewalk.errors import Rejected
from ropewalk.systems.payments.banks.accounts import Holder, lookup, open_accounts
from ropewalk.systems.payments.banks.directory import Directory
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.banks.onboarding import unknown_institution
from ropewalk.systems.payments.cards import commands
from ropewalk.systems.payments.cards import commands as card_commands
from ropewalk.systems.payments.cards.authorisation import Case, authorise_all, case_of
from ropewalk.systems.payments.cards.commands import (
    Answer,
    AnyReply,
    BlockCard,
    CardsDone,
    IssueCards,
    NewCard,
    OpenProgramme,
    Refused,
)
from ropewalk.systems.payments.cards.completions import complete
from ropewalk.systems.payments.cards.limits import CARDS_ISSUED_MAX, HOLD_DAYS_MAX
from ropewalk.systems.payments.cards.masking import BIN_DIGITS, LONG_BIN_DIGITS, LONG_BIN_NUMBER_DIGITS_MIN
from ropewalk.systems.payments.cards.merchants import merchants_of
from ropewalk.systems.payments.cards.postings import month_of
from ropewalk.systems.payments.cards.refunds import refund
from ropewalk.systems.payments.cards.reversals import reverse
from ropewalk.systems.payments.cards.stand_in import Forward
from ropewalk.systems.payments.cards.state import Card, Programme, State
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.parts import Outgoing, Part
from ropewalk.systems.payments.rule_versions import (
    BINS_MAY_BE_LONG,
    CARD_TERMS_ARE_HONOURED,
    CARDS_MAY_NAME_THEIR_ACCOUNT,
)


class Cards(Part):
    """A partition's cards, on its shared ledger and directory. The ledger releases expired holds."""

    def __init__(self, ledger: Ledger, directory: Directory, *, place: PartitionId, outgoing: Outgoing) -> None:
        self.state = State(ledger, directory)
        self._place = place
        self._outgoing = outgoing

    def vet(self, command: bytes) -> None:
        """Raise Rejected if a command can't be decoded, or is a stand-in request for an unknown partition."""
        decoded = card_commands.decode_command(command)
        if isinstance(decoded, card_commands.StandIn) and not 0 <= decoded.issuer < self._place.partitions:
            raise Rejected(
                f"There is no partition {decoded.issuer} to stand in for. There are {self._place.partitions}."
            )

    def apply(self, commands: Sequence[bytes], *, time_ns: int) -> list[bytes]:
        """Apply commands and return the encoded replies. Raises Rejected if one can't be decoded."""
        return [encode_value(reply) for reply in self._replies(commands, time_ns)]

    def receive(self, received: Received, *, time_ns: int) -> bytes:
        """Apply a card message from another partition, or record an issuer's reply to a stand-in decision."""
        if received.is_reply:
            reply = card_commands.decode_reply(received.command)
            if isinstance(reply, Answer):
                self._tell(self.state.stand_ins.reconcile(received.tag, reply, rules=self.state.rules))
            return b""
        (reply_bytes,) = self.apply([received.command], time_ns=time_ns)
        return reply_bytes

    def read(self, query: bytes) -> bytes:
        """Answer a query. Raises Rejected if it can't be read."""
        return encode_value(answer_query(self.state, card_commands.decode_query(query)))

    def save(self) -> Saved:
        """Return a snapshot, without the ledger and the directory."""
        return Saved(self.state.save())

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.state.load(parts)

    def check(self) -> None:
        """Raise Bug if an invariant is violated."""
        self.state.check()

    def _replies(self, commands: Sequence[bytes], time_ns: int) -> list[AnyReply]:
        replies: list[AnyReply] = []
        together: list[Case] = []
        in_common: set[int | bytes | None] = set()
        first = self._outgoing.cause.number
        for number, encoded in enumerate(commands, start=first):
            self._outgoing.cause.number = number
            command = card_commands.decode_command(encoded)
            case = (
                case_of(self.state, command, time_ns=time_ns)
                if isinstance(command, card_commands.Authorise)
                else None
            )
            is_apart = case is None or case.key in in_common or (case.account or case.command.token) in in_common
            if is_apart:
                replies += authorise_all(self.state, together, time_ns=time_ns) if together else []
                together, in_common = [], set()
            if case is None:
                replies.append(self._reply(command, time_ns))
            else:
                together.append(case)
                in_common |= {case.key, case.account or case.command.token}
        return replies + (authorise_all(self.state, together, time_ns=time_ns) if together else [])

    def _reply(self, command: object, time_ns: int) -> AnyReply:
        state = self.state
        match command:
            case card_commands.Complete():
                return complete(state, command, time_ns=time_ns)
            case card_commands.Refund():
                return refund(state, command, time_ns=time_ns)
            case card_commands.Reverse():
                return reverse(state, command, time_ns=time_ns)
            case card_commands.StandIn():
                return self._stand_in(command, time_ns)
            case card_commands.OpenProgramme():
                return open_programme(state, command, time_ns=time_ns)
            case card_commands.IssueCards():
                return issue_cards(state, command)
            case card_commands.StoreSealedKey():
                if state.key_check not in (b"", command.key_check):
                    return OTHER_KEY
                is_repeated, state.sealed_key = state.sealed_key == command.sealed, command.sealed
                return CardsDone(repeated=is_repeated)
            case card_commands.BlockCard():
                return block_card(state, command)
            case card_commands.ChangeCard():
                return change_card(state, command, time_ns=time_ns)
            case unknown:
                raise Rejected(f"{type(unknown).__name__} is no command about cards")

    def _stand_in(self, command: card_commands.StandIn, time_ns: int) -> Answer:
        if self.state.rules < CARD_TERMS_ARE_HONOURED:
            # A stand-in stores and forwards the message, and this record's leader has not read these fields.
            movement = replace(command.movement, stated_minor=UNSET)
            if isinstance(movement, card_commands.Authorise):
                movement = replace(movement, account_kind=UNSET)
            command = replace(command, movement=movement)
        if self.state.rules < CARDS_MAY_NAME_THEIR_ACCOUNT and isinstance(command.movement, card_commands.Payment):
            command = replace(command, movement=replace(command.movement, account=UNSET))
        answer, forward = self.state.stand_ins.decide(command, rules=self.state.rules, time_ns=time_ns)
        self._tell(forward)
        return answer

    def _tell(self, forward: Forward | None) -> None:
        """Send a stand-in decision to its issuer, unless `forward` is None."""
        if forward is not None:
            issuer = log_name(self._place.service, forward.issuer)
            self._outgoing.send(issuer, card_commands.encode_command(forward.movement), tag=forward.tag)


# Opening programmes, issuing cards and changing them.
#
# Each command is idempotent: a duplicate is reported as `repeated`, and one that conflicts with existing data is
# refused.

CARD_STATES: Final = ("active", "blocked", "lost", "stolen")

OTHER_KEY: Final = Refused("other_key", "These cards were issued with another card key. Use the file of that key.")
UNKNOWN_CARD: Final = Refused("unknown_card", "no card has this number: issue it first")
UNKNOWN_TOKEN: Final = Refused("unknown_card", "The bank has no card with this token. Its list of cards shows them.")


def open_programme(state: State, command: OpenProgramme, *, time_ns: int) -> CardsDone | Refused:
    """Open a card programme for an institution, and its cards account in the ledger."""
    lengths = [BIN_DIGITS, LONG_BIN_DIGITS] if state.rules >= BINS_MAY_BE_LONG else [BIN_DIGITS]
    if len(command.bin) not in lengths or not _is_digits(command.bin):
        allowed = " or ".join(map(str, lengths))
        return Refused("bin", f"cards are told apart by the first {allowed} digits of their numbers: {command.bin!r}")
    if not 1 <= command.hold_days <= HOLD_DAYS_MAX:
        return Refused("hold_days", f"an authorisation holds money for 1 to {HOLD_DAYS_MAX} days")
    if min(command.stand_in_minor, command.stand_in_day_minor) < 0:
        return Refused("stand_in", "limits are not negative: zero is to decline")
    institution = state.directory.find_institution(command.routing)
    if institution < 0:
        return unknown_institution(command.routing)
    wanted = Programme(
        command.bin, command.routing, institution, command.hold_days, command.stand_in_minor,
        command.stand_in_day_minor,
    )  # fmt: skip
    for other in state.programmes.values():
        if other.routing != command.routing and bins_overlap(other.bin, command.bin):
            return Refused("exists", f"cards that begin with {other.bin} are issued by {other.routing}")
    known = state.programmes.get(command.bin)
    state.programmes[command.bin] = wanted
    index = np.array([institution])
    if not lookup(state.ledger, Holder.CARDS, index).size:
        open_accounts(state.ledger, Holder.CARDS, index, time_ns=time_ns, limited=np.array([False]))
    return CardsDone(repeated=known == wanted)


def bins_overlap(first: str, second: str) -> bool:
    """Return True if a card number can begin with both BINs."""
    return first.startswith(second) or second.startswith(first)


def issue_cards(state: State, command: IssueCards) -> CardsDone | Refused:
    """Issue cards atomically, skipping those that are already issued."""
    if not 1 <= len(command.cards) <= CARDS_ISSUED_MAX:
        return Refused("cards", f"a command issues 1 to {CARDS_ISSUED_MAX} cards: split them")
    if state.key_check not in (b"", command.key_check):
        return OTHER_KEY
    fresh: dict[bytes, Card] = {}
    for new in command.cards:
        issued = _issued(state, new)
        if isinstance(issued, Refused):
            return issued
        known = fresh.get(new.token) or state.cards.get(new.token)
        if known is None:
            issued.number = len(state.cards) + len(fresh)
            fresh[new.token] = issued
        elif not _is_same(known, issued):
            return Refused("exists", f"card {new.masked} is issued with other details")
    state.key_check = command.key_check
    state.cards.update(fresh)
    return CardsDone(repeated=not fresh)


def block_card(state: State, command: BlockCard) -> CardsDone | Refused:
    """Set a card's state."""
    if command.state not in CARD_STATES:
        return _unknown_state(command.state)
    card = state.cards.get(command.token)
    if card is None:
        return UNKNOWN_CARD
    repeated = card.state == command.state
    card.state = command.state
    return CardsDone(repeated)


def change_card(state: State, command: commands.ChangeCard, *, time_ns: int) -> commands.CardChanged | Refused:
    """Change a card's state, expiry or limits. Its spending and its holds stay."""
    card = _card_of_bank(state, command.routing, command.token)
    if card is None:
        return UNKNOWN_TOKEN
    if command.state is not None and command.state not in CARD_STATES:
        return _unknown_state(command.state)
    if command.expires is not None and command.expires != card.expires:
        refusal = _renew(state, card, command.expires, month=month_of(time_ns))
        if refusal is not None:
            return refusal
    for field in ("state", "limit_minor", "day_limit_minor", "day_count_max"):
        value = getattr(command, field)
        if value is not None:
            setattr(card, field, value)
    return commands.CardChanged(_card(state, command.token, card))


def _renew(state: State, card: Card, expires: str, *, month: str) -> Refused | None:
    """Give a card a later expiry, or return a refusal. The holder uses the old card until the new one arrives."""
    if not _is_month(expires):
        return Refused("expires", f"Invalid expiry {expires!r}. Use YYMM, like 3012 for December 2030.")
    if expires < card.expires:
        return Refused("expires", f"The card is valid through {card.expires}. Use a later month, or block the card.")
    if expires < month:
        return Refused("expires", f"The month {expires} is over. Use {month} or a later one.")
    former = [*state.former_expiries.get(card.number, ()), card.expires]
    state.former_expiries[card.number] = [each for each in former if each >= month]
    card.expires = expires
    return None


def _card_of_bank(state: State, routing: str, token: bytes) -> Card | None:
    card = state.cards.get(token)
    if card is None or state.programmes[card.programme].routing != routing:
        return None
    return card


def _unknown_state(name: str) -> Refused:
    return Refused("state", f"Unknown state {name!r}. Use one of {', '.join(CARD_STATES)}.")


def _issued(state: State, new: NewCard) -> Card | Refused:
    """Validate and build a new card, or return a refusal."""
    programme = state.programme_of(new.masked)
    if programme is None or programme.routing != new.routing:
        return _no_programme(state, new)
    account = state.directory.find_account(programme.institution, new.account_number)
    if account < 0:
        return Refused("unknown_account", f"{new.routing} has no account {new.account_number!r}. Open it first.")
    if not _is_month(new.expires):
        return Refused("expires", f"an expiry is YYMM, not {new.expires!r}")
    if min(new.limit_minor, new.day_limit_minor, new.day_count_max) < 0:
        return Refused("limit", "A limit can't be negative. Zero means no limit.")
    return Card(
        0, new.masked, programme.bin, account, new.expires, limit_minor=new.limit_minor,
        day_limit_minor=new.day_limit_minor, day_count_max=new.day_count_max,
    )  # fmt: skip


def _no_programme(state: State, new: NewCard) -> Refused:
    short = new.masked[:BIN_DIGITS]
    own = [each.bin for each in state.programmes.values() if each.routing == new.routing]
    near = [each for each in own if len(each) == LONG_BIN_DIGITS and each.startswith(short)]
    if not near:
        return Refused("bin", f"{new.routing} has no programme for {short}. Open it first.")
    needs = f"begin with {' or '.join(near)}, and have at least {LONG_BIN_NUMBER_DIGITS_MIN} digits"
    return Refused("bin", f"Card {new.masked} fits no programme of {new.routing}. Its number must {needs}.")


def _is_same(known: Card, issued: Card) -> bool:
    """Return True if two cards are equal apart from their number of issue, state and spending."""
    used = ["number", "state", "day", "spent_minor", "spent_count"]
    if len(known.programme) != len(issued.programme):
        # The bank has opened a programme inside the card's own since then.
        used += ["programme", "masked"]
    before, now = msgspec.structs.asdict(known), msgspec.structs.asdict(issued)
    return all(before[name] == now[name] for name in before if name not in used)


def _is_month(text: str) -> bool:
    return len(text) == 4 and _is_digits(text) and 1 <= int(text[2:]) <= 12


def _is_digits(text: str) -> bool:
    return text.isascii() and text.isdigit()


# Queries for programmes, cards and stand-in decisions.


def answer_query(state: State, query: commands.AnyQuery) -> Sequence[object]:
    """Return the rows that answer a query. Raises Rejected if it asks for too many."""
    match query:
        case commands.ListProgrammes(routing=routing):
            return [
                commands.ProgrammeView(
                    each.bin, each.routing, each.hold_days, each.stand_in_minor, each.stand_in_day_minor
                )
                for each in state.programmes.values()
                if routing in ("", each.routing)
            ]
        case commands.ListCards(routing=routing, after=after, limit=limit):
            behind = islice(state.cards.items(), min(after + 1, len(state.cards)), None)
            theirs = (each for each in behind if state.programmes[each[1].programme].routing == routing)
            return [_card(state, token, card) for token, card in islice(theirs, _limit(limit))]
        case commands.FindCard(routing=routing, token=token):
            card = _card_of_bank(state, routing, token)
            return [] if card is None else [_card(state, token, card)]
        case commands.ListStandIns():
            _limit(query.limit)
            return list(state.stand_ins.views(query))
        case commands.ListKeyFingerprints():
            return [state.key_check] if state.key_check else []
        case commands.GetSealedKey():
            return state.sealed_key
        case commands.GetMerchants(keys=keys):
            return merchants_of(state, [int.from_bytes(key, "big") for key in keys])


def _card(state: State, token: bytes, card: Card) -> commands.CardView:
    programme = state.programmes[card.programme]
    number = state.directory.accounts["number"][card.account].decode()
    return commands.CardView(
        card.number, token.hex(), card.masked, programme.routing, number, card.expires, card.state,
        card.limit_minor, card.day_limit_minor, card.day_count_max, card.spent_minor, card.spent_count,
    )  # fmt: skip


def _limit(limit: int) -> int:
    if not 1 <= limit <= PAGE_MAX:
        raise Rejected(f"Invalid limit {limit}. Use 1 to {PAGE_MAX}.")
    return limit
