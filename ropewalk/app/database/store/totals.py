"""The count and the sums of each group of an index. They follow from its entries alone, without the app's code.

    t  index, group, order, key, amounts, sizes     an entry. `sizes` are those of its amounts and of its group
    a  index, group, STAYING                        the total of this partition's entries in the group
    a  index, group, LEAVING                        a part of that total, whose entries a split has copied to a child

A group is an entry's values without those of `order`, and no group is the beginning of another. Its total is the sum
of both keys. So a split's switch has only to hide the `LEAVING` keys, as it hides their entries.

A total changes when its partition stores or deletes an entry. It is in no record, and no writer locks it.

Promise:    a total depends only on the present entries, down to its number of decimal places.
Checked by: tests/app/database/totals/test_model.py, tests/app/database/totals/test_totals.py
"""

import struct
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Final

import msgspec

from ropewalk.app.database.limits import AMOUNT_DIGITS_MAX, TOTALS_FIELDS_MAX
from ropewalk.app.database.store.keys import END, InvalidKey
from ropewalk.app.database.store.schema import TOTALS, Schema, prefix_of
from ropewalk.core.lsm.ordered_store import OrderedStore

STAYING: Final = b"\0"
LEAVING: Final = b"\1"

GROUP_END: Final = b"\0"
"""Ends a group that no `order` follows, since a `key` function may return tuples of several lengths."""

Total = dict[int, int]
"""Integers by cell, so that totals are added cell by cell.

`ROWS` counts the entries. Each field has two cells for each number of decimal places: the sum of those amounts
without their points, and how many there are.
"""

ROWS: Final = 0

Changes = defaultdict[bytes, Total]
"""The totals to add, by group."""

_SIZES: Final = struct.Struct(">HH")
_SIZES_BYTES: Final = _SIZES.size
_INTEGER_LIMIT: Final = 10**AMOUNT_DIGITS_MAX
_TOO_LONG: Final = f"an amount with more than {AMOUNT_DIGITS_MAX} digits before or after its point"

_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(list[tuple[int, int]]).decode


# Entries.


def entry_suffix(group_bytes: int, amounts: Iterable[object]) -> bytes:
    """Return the end of an entry whose prefix and group have this size. Raises InvalidKey."""
    text = " ".join(map(_amount_text, amounts)).encode()
    return text + _SIZES.pack(len(text), group_bytes)


def _amount_text(amount: object) -> str:
    if type(amount) is Decimal:
        text = str(amount)
        if len(text) <= AMOUNT_DIGITS_MAX and not text.strip("-.0123456789"):
            return text
    if isinstance(amount, Decimal):
        if not amount.is_finite():
            raise InvalidKey("NaN or infinity")
        if amount.adjusted() >= AMOUNT_DIGITS_MAX or int(amount.as_tuple().exponent) < -AMOUNT_DIGITS_MAX:
            raise InvalidKey(_TOO_LONG)
        return Decimal.__format__(amount, "f")
    if isinstance(amount, int):
        if abs(amount) >= _INTEGER_LIMIT:
            raise InvalidKey(_TOO_LONG)
        return int.__repr__(amount + 0)
    if isinstance(amount, float | str):
        # Validation converts or refuses it when the command returns, but the command may ask for a sum before.
        with suppress(InvalidOperation, InvalidKey):
            return _amount_text(Decimal(str(amount)))
    # None adds nothing, as in SQL.
    return "0"


def group_of(entry: bytes) -> bytes:
    """Return the beginning of an entry: its index's prefix, and its group."""
    return entry[: int.from_bytes(entry[-2:])]


def without_amounts(entry: bytes) -> bytes:
    """Return the part of an entry that decides its place. Cursors have only this part."""
    return entry[: -_SIZES_BYTES - _SIZES.unpack(entry[-_SIZES_BYTES:])[0]]


# Arithmetic.


def add_entry(changes: Changes, entry: bytes, sign: int) -> None:
    """Add an entry to its group's total, or with a `sign` of -1 subtract it."""
    amounts_bytes, group_bytes = _SIZES.unpack(entry[-_SIZES_BYTES:])
    total = changes[entry[:group_bytes]]
    total[ROWS] = total.get(ROWS, 0) + sign
    for field, amount in enumerate(entry[-_SIZES_BYTES - amounts_bytes : -_SIZES_BYTES].split()):
        whole, _, fraction = amount.partition(b".")
        cell = 1 + 2 * (len(fraction) * TOTALS_FIELDS_MAX + field)
        total[cell] = total.get(cell, 0) + sign * int(whole + fraction)
        if fraction:
            total[cell + 1] = total.get(cell + 1, 0) + sign


def add_total(total: Total, other: Total, sign: int = 1) -> Total:
    """Add or subtract another total in place, and return the result."""
    for cell, value in other.items():
        total[cell] = total.get(cell, 0) + sign * value
    return total


def sum_in(total: Total, field: int) -> tuple[int, int]:
    """Return the sum of the field at a position without its point, and the most decimal places of its amounts."""
    parts: dict[int, int] = {}
    for cell, value in total.items():
        places, position = divmod((cell - 1) // 2, TOTALS_FIELDS_MAX)
        if cell != ROWS and position == field and value:
            parts[places] = total.get(cell if cell % 2 else cell - 1, 0)
    most = max(parts, default=0)
    return sum(digits * 10 ** (most - places) for places, digits in parts.items()), most


def encode_total(total: Total) -> bytes:
    """Return the one stored form of a total, which is empty for that of no entries."""
    cells = [each for each in total.items() if each[1]]
    cells.sort()
    return _encode(cells) if cells else b""


def decode_total(stored: bytes | None) -> Total:
    """Undo `encode_total`."""
    return dict(_decode(stored)) if stored else {}


# A partition's store.


def totalled_prefixes(schema: Schema) -> tuple[bytes, ...]:
    """Return the prefixes of the indexes that keep totals."""
    indexes = (each for table in schema.tables.values() for each in table.indexes.values())
    return tuple(prefix_of(each.number) for each in indexes if each.has_totals)


def range_of_totals(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the keys that hold the totals of the index with this prefix."""
    return TOTALS + prefix, TOTALS + prefix + END


def changes_of(store: OrderedStore, writes: Sequence[bytes], prefixes: tuple[bytes, ...]) -> Changes:
    """Return how writes will change the totals of some indexes. Keys and values alternate.

    Writing an entry again changes nothing, so an index build may repeat rows.
    """
    changes: Changes = defaultdict(dict)
    alternating = iter(writes)
    for key, value in zip(alternating, alternating, strict=True):
        if key.startswith(prefixes) and (store.get(key) is None) == bool(value):
            add_entry(changes, key, 1 if value else -1)
    return changes


def store_changes(store: OrderedStore, changes: Changes) -> None:
    """Add changes to the stored totals."""
    for group, change in changes.items():
        total = _add_to(store, TOTALS + group + STAYING, change)
        if total[ROWS] < 0:
            # A split was cancelled after it had copied these entries.
            take_back(store, TOTALS + group + LEAVING)


def put_with_totals(store: OrderedStore, writes: Sequence[bytes], prefixes: tuple[bytes, ...]) -> None:
    """Store writes, in which keys and values alternate, and adjust the totals of some indexes."""
    changes = changes_of(store, writes, prefixes)
    store.put_all(writes)
    store_changes(store, changes)


def _add_to(store: OrderedStore, key: bytes, change: Total, sign: int = 1) -> Total:
    total = add_total(decode_total(store.get(key)), change, sign)
    store.put(key, encode_total(total))
    return total


def recounted(store: OrderedStore, prefix: bytes) -> dict[bytes, bytes]:
    """Return the encoded total of each group of an index, from its entries."""
    totals: Changes = defaultdict(dict)
    for entry, _ in store.items(prefix, prefix + END):
        add_entry(totals, entry, 1)
    return {group: encode_total(total) for group, total in totals.items()}


# Splits.


def is_leaving(key: bytes) -> bool:
    """Return True for a `LEAVING` key."""
    return key.startswith(TOTALS) and key.endswith(LEAVING)


def set_aside(store: OrderedStore, copied: Changes) -> None:
    """Move the share of some entries to the `LEAVING` keys of their groups."""
    for group, change in copied.items():
        _add_to(store, TOTALS + group + STAYING, change, -1)
        _add_to(store, TOTALS + group + LEAVING, change)


def take_back(store: OrderedStore, leaving: bytes) -> None:
    """Move the value of a `LEAVING` key back to the rest of its group's total."""
    _add_to(store, leaving.removesuffix(LEAVING) + STAYING, decode_total(store.get(leaving)))
    store.delete(leaving)


def rebuild_totals(store: OrderedStore, prefix: bytes) -> None:
    """Replace the totals of an index by those of its entries."""
    for key, _ in store.items(*range_of_totals(prefix)):
        store.delete(key)
    for group, total in recounted(store, prefix).items():
        store.put(TOTALS + group + STAYING, total)
