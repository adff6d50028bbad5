"""The JSON form of accounts, transfers and balances, with flags as names.

Numbers that can exceed 2^53 are decimal strings, since most JSON parsers would read them as floats.

Checked by: tests/systems/payments/ledger/test_records.py
"""

from collections.abc import Sequence
from enum import IntFlag
from functools import cache
from typing import Annotated, Any, Final

import msgspec
import numpy as np

from ropewalk.errors import Rejected
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, AccountFlags, Rows, TransferFlags
from ropewalk.systems.payments.ledger.statuses import Meaning

Decimal = Annotated[str, msgspec.Meta(pattern=r"^(0|[1-9][0-9]{0,38})$", description="An unsigned decimal integer.")]


class Account(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An account. Its balances and timestamp are set by the ledger, not in a request."""

    id: Decimal
    ledger: int
    code: int
    flags: list[str] = []
    user_data_128: Decimal = "0"
    user_data_64: Decimal = "0"
    user_data_32: int = 0
    debits_pending: Decimal = "0"
    debits_posted: Decimal = "0"
    credits_pending: Decimal = "0"
    credits_posted: Decimal = "0"
    timestamp: Decimal = "0"


class Transfer(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A transfer. A post or void may omit the fields that it shares with the pending transfer."""

    id: Decimal
    debit_account_id: Decimal = "0"
    credit_account_id: Decimal = "0"
    amount: Decimal = "0"
    pending_id: Decimal = "0"
    user_data_128: Decimal = "0"
    user_data_64: Decimal = "0"
    user_data_32: int = 0
    timeout: int = 0
    ledger: int = 0
    code: int = 0
    flags: list[str] = []
    timestamp: Decimal = "0"


class Balance(msgspec.Struct, frozen=True, kw_only=True):
    """The balances of an account right after the transfer with that timestamp."""

    debits_pending: Decimal
    debits_posted: Decimal
    credits_pending: Decimal
    credits_posted: Decimal
    timestamp: Decimal


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of creating one account or transfer."""

    status: str
    meaning: str
    timestamp: Decimal


_SHORT: Final = frozenset({"ledger", "code", "user_data_32", "timeout"})
_FLAGS: Final[dict[type, type[IntFlag]]] = {Account: AccountFlags, Transfer: TransferFlags}


def account_rows(accounts: Sequence[Account]) -> Rows:
    """Convert accounts to ACCOUNT rows. Raises Rejected for an unknown flag or an out-of-range number."""
    return np.frombuffer(b"".join([_packed(account, _ACCOUNT_FIELDS) for account in accounts]), ACCOUNT)


def transfer_rows(transfers: Sequence[Transfer]) -> Rows:
    """Convert transfers to TRANSFER rows. Raises Rejected for an unknown flag or an out-of-range number."""
    return np.frombuffer(b"".join([_packed(transfer, _TRANSFER_FIELDS) for transfer in transfers]), TRANSFER)


def accounts_of(rows: Rows) -> list[Account]:
    """Convert ACCOUNT rows to accounts."""
    return _records(Account, rows)


def transfers_of(rows: Rows) -> list[Transfer]:
    """Convert TRANSFER rows to transfers."""
    return _records(Transfer, rows)


def balances_of(rows: Rows) -> list[Balance]:
    """Convert BALANCE rows to balances."""
    return _records(Balance, rows)


def results_of(rows: Rows, statuses: Sequence[type[Meaning]]) -> list[Result]:
    """Convert RESULT rows to results, looking up each status in the enums `statuses`."""
    told = _words_of(tuple(statuses))
    return [
        Result(status=told[status][0], meaning=told[status][1], timestamp=str(timestamp))
        for timestamp, status, _ in rows.tolist()
    ]


@cache
def _words_of(kinds: tuple[type[Meaning], ...]) -> dict[int, tuple[str, str]]:
    """Map each status number to its name and meaning. Cached: it took a fifth of a transfer's time."""
    return {int(status): (status.name.lower(), status.meaning) for kind in kinds for status in kind}


def _fields_of(dtype: np.dtype[np.void]) -> list[tuple[str, int]]:
    """Return a row type's field names and sizes in bytes, merging the two words of 128-bit fields."""
    names = [name for name in dtype.names or () if not name.endswith("_high")]
    return [(name.removesuffix("_low"), 16 if name.endswith("_low") else dtype[name].itemsize) for name in names]


_ACCOUNT_FIELDS: Final = _fields_of(ACCOUNT)
_TRANSFER_FIELDS: Final = _fields_of(TRANSFER)


def _packed(record: Account | Transfer, fields: Sequence[tuple[str, int]]) -> bytes:
    """Pack a record as a row's bytes, which is the fastest way with 128-bit integers."""
    flags = _flags(_FLAGS[type(record)], record.flags)
    parts = []
    for name, size in fields:
        value = flags if name == "flags" else int(getattr(record, name, 0))
        try:
            parts.append(value.to_bytes(size, "little"))
        except OverflowError:
            bits = 8 * size
            raise Rejected(f"Invalid {name} {value}. Use a number from 0 to 2^{bits} - 1.") from None
    return b"".join(parts)


def _flags(known: type[IntFlag], names: Sequence[str]) -> int:
    if not names:
        return 0
    try:
        chosen = known(0)
        for name in names:
            chosen |= known[name.upper()]
        return int(chosen)
    except KeyError as error:
        names_known = ", ".join(flag.name.lower() for flag in known if flag.name)
        raise Rejected(f"Unknown flag {error.args[0].lower()!r}. Use {names_known}.") from None


def _records[Record: (Account, Transfer, Balance)](kind: type[Record], rows: Rows) -> list[Record]:
    """Convert rows to records column by column, ten times as fast as row by row."""
    names = kind.__struct_fields__
    columns = [_column(kind, rows, name) for name in names]
    return [kind(**dict(zip(names, values, strict=True))) for values in zip(*columns, strict=True)]


def _column[Record: (Account, Transfer, Balance)](kind: type[Record], rows: Rows, name: str) -> list[Any]:
    """Return one field of every row, converted to its JSON form."""
    if f"{name}_low" in (rows.dtype.names or ()):
        words = zip(rows[f"{name}_low"].tolist(), rows[f"{name}_high"].tolist(), strict=True)
        return [str(high << 64 | low) for low, high in words]
    values = rows[name].tolist()
    if name == "flags":
        flags = _FLAGS[kind]
        told = {
            value: [flag.name.lower() for flag in flags(value) if flag.name]
            for value in np.unique(rows[name]).tolist()
        }
        return [told[value] for value in values]
    return values if name in _SHORT else [str(value) for value in values]
