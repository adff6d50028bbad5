"""The check that a site loses no field of the values that a site with another program sends.

Between sites with equal types, an unknown field is one that both have removed. So every refusal ends with an upgrade.

Pure:       no I/O, clock or randomness.
Not given:  a check of peers that send no fingerprint, as earlier releases may.
Checked by: tests/replication/sites/test_value_schema.py
"""

from collections.abc import Iterable
from types import GenericAlias
from typing import Any, Final, cast

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.unknown_fields import has_unknown
from ropewalk.core.round_trip import UNREADABLE
from ropewalk.core.schema_fingerprint import field_names_of, fields_of
from ropewalk.errors import Rejected
from ropewalk.replication.sites.changes import Change

_ADVICE: Final = "Nothing is lost. Deploy the same program at both sites, and replication resumes."


class ValueSchema:
    """The type of a site's values. It sends its peers `fields`, or without a JSON schema `field_names`."""

    def __init__(self, site: str, value: object) -> None:
        self.fields = fields_of(value)
        self.field_names = b"" if self.fields else field_names_of(value)
        self._site = site
        self._changes = msgspec.msgpack.Decoder(cast("type[Change[Any]]", GenericAlias(Change, (value,))))

    def check_changes(self, peer: str, fields: bytes, changes: Iterable[bytes]) -> None:
        """Raise Rejected if a peer has other `fields`, and this program would drop one from its changes."""
        if self._differs(fields) and any(map(self._has_unknown, changes)):
            raise Rejected(f"{peer} sends values with fields that the program at {self._site} lacks. {_ADVICE}")

    def check_state(self, peer: str, fields: bytes) -> None:
        """Raise Rejected if a peer has other `fields`. A whole state is too large to examine at every retry."""
        if self._differs(fields):
            raise Rejected(f"{peer} and {self._site} need a state transfer, but their value types differ. {_ADVICE}")

    def _differs(self, fields: bytes) -> bool:
        return fields not in (b"", self.fields, self.field_names)

    def _has_unknown(self, change: bytes) -> bool:
        try:
            read = encode_value(self._changes.decode(change))
            return read != change and has_unknown(*map(msgspec.msgpack.decode, (change, read)))
        except UNREADABLE:
            # The machine refuses it, and names the cause.
            return False
