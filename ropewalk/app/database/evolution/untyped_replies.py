"""The classes that a reply has inside `Any`. Its JSON doesn't show them, so no migration can reach them.

Such a reply begins with a checksum of each class's name, in tabs and spaces, which nodes of every release pass on.
A whole stamp would be many times as long as the reply.

Promise:    this form is stored.
Checked by: tests/app/database/evolution/test_untidy_values.py
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ropewalk.app.database.evolution.chain import Migration, Unconvertible
from ropewalk.app.database.evolution.shapes import ANY, Catalog, actual_type, names_in
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.models.forms import TAG
from ropewalk.app.database.rows.serialization.records import class_of_tag
from ropewalk.core.codec import checksum

_BITS: Final = 16
_CACHED_MAX: Final = 64
_CLASS_TAGS: Final = re.compile(rf'"{re.escape(TAG)}":"([^":]+:[^"]+)"')


class ReplyPrefixes:
    """The prefixes of the replies of one return type."""

    def __init__(self, codec: Codec) -> None:
        self._codec, self._by_type = codec, {ANY: b""}

    def of(self, result: object) -> bytes:
        """Return a result's prefix, which is empty unless it has instances inside `Any`."""
        if (prefix := self._by_type.get(actual := actual_type(result))) is None:
            catalog = Catalog()
            with suppress(*INVALID):
                for tag in {*_CLASS_TAGS.findall(self._codec.exact.dump(result).decode())}:
                    catalog.of_class(class_of_tag(tag))
            prefix = b"".join(map(_blanks_of, sorted(names_in(catalog.shapes))))
            if len(self._by_type) < _CACHED_MAX:
                self._by_type[actual] = prefix
        return prefix


def prefix_in(json: bytes) -> bytes:
    """Return the prefix of a reply's JSON."""
    return json[: len(json) - len(json.lstrip())]


def check_prefix(prefix: bytes, missed: Iterable[Migration]) -> None:
    """Raise Unconvertible if a reply with a prefix has missed a migration of one of those classes."""
    for each in missed:
        if any(prefix.startswith(_blanks_of(each.target), at) for at in range(0, len(prefix), _BITS)):
            raise Unconvertible(f"Migration {each.number} can't reach the {each.target} that it has inside `Any`.")


def _blanks_of(name: str) -> bytes:
    number = int.from_bytes(checksum(name.encode()))
    return bytes(b"\t "[number >> at & 1] for at in range(_BITS))
