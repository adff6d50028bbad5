"""The state of card authorisation outside the ledger: programmes, cards, and how much each card spent on a day.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_properties.py
"""

from collections.abc import Mapping

import msgspec

from ropewalk.core import encode_value
from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.directory import Directory
from ropewalk.systems.payments.cards.masking import BIN_DIGITS, bin_of
from ropewalk.systems.payments.cards.postings import DAY_NS
from ropewalk.systems.payments.cards.stand_in import StandIns
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.rule_versions import RULES


class Programme(msgspec.Struct, frozen=True):
    """A card programme: the cards that share a BIN. `institution` is the issuer's index."""

    bin: str
    routing: str
    institution: int
    hold_days: int
    stand_in_minor: int
    stand_in_day_minor: int


class Card(msgspec.Struct, array_like=True):
    """A card. `account` is the slot of the customer's account; other fields are as in the commands.

    `day` is the day of its last use, in days since 1970, UTC. `spent_minor` and `spent_count` are that day's totals.
    """

    number: int
    masked: str
    programme: str
    account: int
    expires: str
    state: str = "active"
    limit_minor: int = 0
    day_limit_minor: int = 0
    day_count_max: int = 0
    day: int = 0
    spent_minor: int = 0
    spent_count: int = 0

    def spent_on(self, time_ns: int) -> tuple[int, int]:
        """Return the amount and number of payments on the day of `time_ns`."""
        return (self.spent_minor, self.spent_count) if self.day == time_ns // DAY_NS else (0, 0)

    def spend(self, amount_minor: int, *, time_ns: int, payments: int = 1) -> None:
        """Add to the daily totals. `payments` is 0 when increasing a payment that is already counted."""
        spent_minor, spent_count = self.spent_on(time_ns)
        self.day = time_ns // DAY_NS
        self.spent_minor, self.spent_count = spent_minor + amount_minor, spent_count + payments

    def give_back(self, amount_minor: int, *, spent_ns: int, time_ns: int, payments: int = 1) -> None:
        """Subtract a reversed payment from the daily totals, if it was made today."""
        if self.day == spent_ns // DAY_NS == time_ns // DAY_NS:
            self.spent_minor = max(0, self.spent_minor - amount_minor)
            self.spent_count = max(0, self.spent_count - payments)


class State:
    """One partition's card state, with its ledger and account directory.

    `rules` is the rules version of the record being applied (`ropewalk.systems.payments.rule_versions`).
    """

    def __init__(self, ledger: Ledger, directory: Directory) -> None:
        self.ledger = ledger
        self.directory = directory
        self.rules = RULES
        self.programmes: dict[str, Programme] = {}
        self.cards: dict[bytes, Card] = {}
        self.former_expiries: dict[int, list[str]] = {}
        """The earlier expiries of each renewed card, by its `number`. A renewal drops those that have passed."""
        self.key_check = b""
        self.sealed_key = ""
        self.stand_ins = StandIns()

    def programme_of(self, masked: str, token: bytes = b"") -> Programme | None:
        """Return the programme that issued a card, or else the one with the longest BIN in its masked number."""
        card = self.cards.get(token)
        if card is not None and card.programme[:BIN_DIGITS] == masked[:BIN_DIGITS]:
            return self.programmes[card.programme]
        return self.programmes.get(bin_of(masked, self.programmes))

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, without the ledger and the directory."""
        parts = {
            "programmes": encode_value(list(self.programmes.values())),
            "cards": encode_value(list(self.cards.items())),
            "key_check": self.key_check,
            "stand_ins": self.stand_ins.save(),
        }
        if self.sealed_key:
            parts["sealed_key"] = self.sealed_key.encode()
        if self.former_expiries:
            parts["former_expiries"] = encode_value(sorted(self.former_expiries.items()))
        return parts

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. The oldest snapshots have no cards."""
        if not parts:
            return
        programmes = msgspec.msgpack.decode(parts["programmes"], type=list[Programme])
        self.programmes = {programme.bin: programme for programme in programmes}
        self.cards = dict(msgspec.msgpack.decode(parts["cards"], type=list[tuple[bytes, Card]]))
        self.key_check = bytes(parts["key_check"])
        self.sealed_key = bytes(parts.get("sealed_key", b"")).decode()
        self.stand_ins.load(parts["stand_ins"])
        self.former_expiries = {}
        if "former_expiries" in parts:
            self.former_expiries.update(msgspec.msgpack.decode(parts["former_expiries"]))

    def check(self) -> None:
        """Raise Bug if a card has no programme, or negative spending."""
        for card in self.cards.values():
            invariant(card.programme in self.programmes, "a card belongs to a programme", card=card.masked)
            invariant(min(card.spent_minor, card.spent_count) >= 0, "what is spent is not negative", card=card.masked)
