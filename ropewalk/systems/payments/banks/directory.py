"""The directory of institutions, their customer accounts and their ACH originators.

Checked by: tests/systems/payments/banks/test_directory.py
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.core import encode_value
from ropewalk.systems.payments.banks.index import AccountIndex, Keys, keys_of
from ropewalk.systems.payments.ledger.layout import Rows


class AccountKind(IntEnum):
    """The kind of an account. Its value is the first digit of the matching ACH transaction codes."""

    CHECKING = 2
    SAVINGS = 3
    GENERAL_LEDGER = 4
    LOAN = 5


class Restriction(IntEnum):
    """A restriction that a bank sets on an account, which makes it refuse certain ACH entries."""

    NONE = 0
    CLOSED = 1
    FROZEN = 2
    NON_TRANSACTION = 3
    HOLDER_DECEASED = 4
    PAYEE_DECEASED = 5
    PAYMENTS_STOPPED = 6
    DEBITS_NOT_AUTHORIZED = 7
    CREDITS_REFUSED = 8
    SOLD = 9


class Institution(msgspec.Struct, frozen=True):
    """A bank. `account_digits` is the length of its all-digit account numbers, or 0 if unspecified."""

    routing: str
    name: str
    account_digits: int = 0


class Originator(msgspec.Struct, frozen=True):
    """A company that originates ACH entries through an institution. `account` is its account's slot."""

    company_id: str
    name: str
    institution: int
    account: int


ACCOUNT: Final = np.dtype(
    [
        ("institution", "<i4"),
        ("number", "S17"),
        ("name", "S35"),
        ("kind", "u1"),
        ("is_corporate", "?"),
        ("has_overdraft", "?"),
        ("restriction", "u1"),
    ]
)

_CAPACITY_MIN: Final = 1_024


class Directory:
    """All institutions, accounts and originators of a shard. Slots and indexes never change: nothing is removed.

    `long_names` are names of accounts, by slot, that are too long for their rows. `omnibus` has the one account of
    each institution that keeps its own books, and `caps` the institutions' net debit caps.
    """

    def __init__(self) -> None:
        self.institutions: list[Institution] = []
        self.originators: list[Originator] = []
        self._routings = np.zeros(0, "<u4")
        self._routing_order = np.zeros(0, "<i4")
        self._by_company: dict[tuple[int, str], int] = {}
        self._rows = np.zeros(_CAPACITY_MIN, ACCOUNT)
        self._index = AccountIndex()
        self.long_names: dict[int, str] = {}
        self.omnibus: dict[int, int] = {}
        self.caps: dict[int, int] = {}

    @property
    def accounts(self) -> Rows:
        """Return a live view of all accounts by slot. Callers may set restrictions through it."""
        return self._rows[: self._index.count]

    def add_institution(self, institution: Institution) -> int:
        """Add an institution and return its index. Its routing number must be new."""
        self.institutions.append(institution)
        self._sort_routings()
        return len(self.institutions) - 1

    def add_originator(self, originator: Originator) -> int:
        """Add an originator and return its index. Its company id must be new to its institution."""
        self._by_company[originator.institution, originator.company_id] = len(self.originators)
        self.originators.append(originator)
        return len(self.originators) - 1

    def add_accounts(self, rows: Rows) -> int:
        """Add new, distinct accounts and return the slot of the first."""
        first, end = self._index.count, self._index.count + rows.size
        if end > self._rows.size:
            grown = np.zeros(1 << (end - 1).bit_length(), ACCOUNT)
            grown[:first] = self._rows[:first]
            self._rows = grown
        self._rows[first:end] = rows
        self._index.add(_keys(rows))
        return first

    def name_of(self, slot: int) -> str:
        """Return the name of an account's holder."""
        row: bytes = self.accounts["name"][slot]
        return self.long_names.get(slot, row.decode("latin-1"))

    def find_institutions(self, identifications: NDArray[np.uint32]) -> NDArray[np.int32]:
        """Return the index of each institution by the first eight digits of its routing number, or -1."""
        if not self.institutions:
            return np.full(identifications.size, -1, "i4")
        places = np.minimum(np.searchsorted(self._routings, identifications), self._routings.size - 1)
        return np.where(self._routings[places] == identifications, self._routing_order[places], np.int32(-1))

    def find_institution(self, routing: str) -> int:
        """Return the index of an institution, or -1."""
        if not is_routing_number(routing):
            return -1
        return int(self.find_institutions(np.array([int(routing[:8])], "u4"))[0])

    def find_accounts(self, institutions: NDArray[np.int32], numbers: NDArray[np.bytes_]) -> NDArray[np.int32]:
        """Return the slot of each account, or -1."""
        return self._index.find(keys_of(institutions, numbers))

    def find_receivers(self, institutions: NDArray[np.int32], numbers: NDArray[np.bytes_]) -> NDArray[np.int32]:
        """Return the slot to which each ACH entry posts: its bank's omnibus account, else its own, or -1."""
        slots = self.find_accounts(institutions, numbers)
        if not self.omnibus:
            return slots
        banks, places = np.unique(institutions, return_inverse=True)
        omnibus = np.array([self.omnibus.get(bank, -1) for bank in banks.tolist()], "i4")[places]
        return np.where(omnibus >= 0, omnibus, slots)

    def find_account(self, institution: int, number: str) -> int:
        """Return the slot of an account, or -1."""
        encoded = number.encode("ascii", "replace")
        if not encoded or len(encoded) > ACCOUNT["number"].itemsize:
            return -1
        return int(self.find_accounts(np.array([institution], "i4"), np.array([encoded], "S17"))[0])

    def accounts_of_originators(self, originators: NDArray[np.int32]) -> NDArray[np.int32]:
        """Return the slot of each originator's account. An originator index of -1 gives -1."""
        named, places = np.unique(originators, return_inverse=True)
        return np.array([self.originators[each].account if each >= 0 else -1 for each in named.tolist()], "i4")[
            places
        ]

    def find_originator(self, institution: int, company_id: str) -> int:
        """Return the index of an originator, or -1."""
        return self._by_company.get((institution, company_id), -1)

    def save(self) -> dict[str, bytes]:
        """Return a snapshot of the directory, in named parts."""
        members = sorted(self.omnibus.items()), sorted(self.caps.items())
        return {
            **({"members": encode_value(members)} if any(members) else {}),
            "institutions": encode_value(self.institutions),
            "originators": encode_value(self.originators),
            "accounts": self.accounts.tobytes(),
            "names": encode_value(list(self.long_names.items())),
        }

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.institutions = msgspec.msgpack.decode(parts["institutions"], type=list[Institution])
        self.originators = []
        self._by_company = {}
        for originator in msgspec.msgpack.decode(parts["originators"], type=list[Originator]):
            self.add_originator(originator)
        self._sort_routings()
        self._rows, self._index = np.zeros(_CAPACITY_MIN, ACCOUNT), AccountIndex()
        self.add_accounts(np.frombuffer(parts["accounts"], ACCOUNT))
        # Older snapshots have no such part.
        names = msgspec.msgpack.decode(parts["names"], type=list[tuple[int, str]]) if "names" in parts else []
        self.long_names = dict(names)
        omnibus, caps = msgspec.msgpack.decode(parts["members"]) if "members" in parts else ((), ())
        self.omnibus, self.caps = dict(omnibus), dict(caps)

    def _sort_routings(self) -> None:
        routings = np.array([int(institution.routing[:8]) for institution in self.institutions], "<u4")
        self._routing_order = np.argsort(routings).astype("<i4")
        self._routings = routings[self._routing_order]


def is_routing_number(text: str) -> bool:
    """Return True for a nine-digit routing number with a valid check digit."""
    if not (text.isascii() and text.isdigit() and len(text) == 9):
        return False
    return sum(int(digit) * weight for digit, weight in zip(text, (3, 7, 1) * 3, strict=True)) % 10 == 0


def short_name(name: str) -> bytes:
    """Encode a name, truncated to fit an account row."""
    return name.encode("latin-1", "replace")[: ACCOUNT["name"].itemsize]


def _keys(rows: Rows) -> Keys:
    return keys_of(rows["institution"], rows["number"])
