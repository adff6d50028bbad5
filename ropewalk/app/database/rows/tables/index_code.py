"""The keys and index entries of one table's rows, as generated code.

Promise:    the entries are those of `StoredIndex.entries_of`.
Checked by: tests/app/database/transactions/test_properties.py, since `app.test` checks the indexes after each command
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Any, Protocol

from ropewalk.app.database.limits import KEY_BYTES_MAX
from ropewalk.app.database.rows.functions.generated_code import define, field_of_row
from ropewalk.app.database.store.key_kernel import encode_values
from ropewalk.app.database.store.keys import bounded, descending, encode_key
from ropewalk.app.database.store.totals import GROUP_END, entry_suffix


class _Index(Protocol):
    fields: Sequence[tuple[str, bool]]
    key: Callable[[Any], Any] | None
    where: Callable[[Any], Any] | None
    is_unique: bool
    totals: Sequence[str] | None
    sorted_by: int

    @property
    def omits_none(self) -> bool: ...

    @property
    def has_elements(self) -> bool: ...


def key_encoder(key: Sequence[str]) -> Callable[[Any], bytes]:
    """Return the function that encodes a row's key. It raises InvalidKey."""
    encoded = _encoded(map(field_of_row, key))
    return define(f"def key_of(row):\n return {_bounded(encoded)}", _names([]))


def entries_encoder(
    indexes: Sequence[_Index],
    prefixes: Sequence[bytes],
    element_encoders: Sequence[Callable[[Any, bytes], list[bytes]]],
) -> Callable[[Any, bytes], list[bytes | None]]:
    """Return the function that gives a row's entry in each index, or None, for it and its encoded key.

    An index with `each` or `search` has None there. Its entries are at the end of the list.
    """
    lines = ["def entries_of(row, key):", f" entries = {[None] * len(indexes)}"]
    for number, (index, prefix) in enumerate(zip(indexes, prefixes, strict=True)):
        if index.has_elements:
            continue
        lines.append(" if True:" if index.where is None else f" if where_{number}(row):")
        parts, present = [], []
        if index.key is not None:
            lines.append(f"  computed = v if isinstance(v := key_{number}(row), tuple) else (v,)")
            parts, present = ["b''.join(map(encode_key, computed))"], ["None not in computed"]
        for at, (name, _) in enumerate(index.fields):
            lines.append(f"  v{at} = {field_of_row(name)}")
            present.append(f"v{at} is not None")
        for is_descending, group in groupby(enumerate(index.fields), lambda each: each[1][1]):
            parts.append(f"{'descending' * is_descending}({_encoded(f'v{at}' for at, _ in group)})")
        entry = f"entries[{number}] = {prefix!r} + {_bounded(' + '.join(parts))}"
        entry += _with_amounts(index, len(prefix)) if index.totals is not None else " + key" * (not index.is_unique)
        lines.append(f"  if {' and '.join(present)}: {entry}" if index.omits_none else f"  {entry}")
    lines += [f" entries += element_encoders[{at}](row, key)" for at in range(len(element_encoders))]
    return define("\n".join([*lines, " return entries"]), _names(indexes) | {"element_encoders": element_encoders})


def _with_amounts(index: _Index, prefix_bytes: int) -> str:
    """Return the code for the rest of an entry with totals, which follows its `encoded` values."""
    amounts = "".join(f"{field_of_row(name)}, " for name in index.totals or ())
    if not index.sorted_by:
        return f" + {GROUP_END!r} + key + entry_suffix({prefix_bytes + len(GROUP_END)} + len(encoded), ({amounts}))"
    order = _encoded(f"v{at}" for at in range(len(index.fields))[-index.sorted_by :])
    return f" + key + entry_suffix({prefix_bytes} + len(encoded) - len({order}), ({amounts}))"


def _encoded(values: Iterable[str]) -> str:
    return f"encode_values(({', '.join(values)},))"


def _bounded(encoded: str) -> str:
    return f"(encoded if len(encoded := {encoded}) <= {KEY_BYTES_MAX} else bounded(encoded))"


def _names(indexes: Sequence[_Index]) -> dict[str, object]:
    functions = bounded, descending, encode_key, encode_values, entry_suffix
    names: dict[str, object] = {each.__name__: each for each in functions}
    for number, index in enumerate(indexes):
        names |= {f"where_{number}": index.where, f"key_{number}": index.key}
    return names
