"""The partition of a request for a command or query, from its routing argument and without the app's code.

Promise:    no request raises an error here; an invalid one gets any partition, or none.
Not given:  the right partition if a validator changes the argument. The receiver then forwards the call.
Checked by: tests/app/node/router/test_routes.py
"""

from array import array
from typing import Final
from urllib.parse import quote, unquote_to_bytes

import msgspec

from ropewalk.app.database.key_placement.routing import VALIDATED, RoutingRule
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.node.serving.url_arguments import ALL_AS_JSON
from ropewalk.core.partitioning import Partitioning, hash_of, partition_of_hash

UNKNOWN: Final = -1

_SLOT_BITS: Final = 18
_PARTITION_BITS: Final = 16

_JSON_NAMES: Final = (ALL_AS_JSON.encode(), quote(ALL_AS_JSON).encode())


class PartitionCache:
    """The partitions of recent values, by Python's hash. A lookup reads one word, and a collision only misroutes."""

    def __init__(self) -> None:
        self._slots = array("q", [UNKNOWN]) * (1 << _SLOT_BITS)

    def get(self, hashed: int) -> int:
        """Return a value's partition, or UNKNOWN."""
        entry = self._slots[hashed & ((1 << _SLOT_BITS) - 1)]
        is_hit = entry != UNKNOWN and entry >> _PARTITION_BITS == hashed >> _PARTITION_BITS
        return entry & ((1 << _PARTITION_BITS) - 1) if is_hit else UNKNOWN

    def put(self, hashed: int, partition: int) -> None:
        """Remember a value's partition, in place of another's."""
        self._slots[hashed & ((1 << _SLOT_BITS) - 1)] = hashed >> _PARTITION_BITS << _PARTITION_BITS | partition


class FunctionRoute:
    """The route of one function. Routes with the same map and kind of rule can share a `cache` of partitions."""

    def __init__(self, rule: RoutingRule, partitioning: Partitioning, cache: PartitionCache) -> None:
        self._rule, self._partitioning, self._cache = rule, partitioning, cache
        self._name = quote(rule.parameter).encode()
        argument = msgspec.defstruct("Argument", [("value", str | int)], rename={"value": rule.parameter}, gc=False)
        self._decode = msgspec.json.Decoder(argument).decode if rule.parameter and not rule.field_names else None

    def partition_of_body(self, body: bytes) -> int:
        """Return the partition of a POST, or UNKNOWN."""
        if self._decode is None:
            return self._partition_of(body, None)
        try:
            value = self._decode(body).value  # type: ignore[attr-defined]
        except INVALID:
            return self._partition_of(body, None)
        partition = self._cache.get(hash(value))
        return self._partition_of(body, value) if partition < 0 else partition

    def partition_of_url(self, query_string: bytes) -> int:
        """Return the partition of a GET, or UNKNOWN."""
        for field in query_string.split(b"&"):
            name, _, value = field.partition(b"=")
            if name == self._name:
                if self._decode is None:
                    json = msgspec.Raw(_unquoted(value))
                    return self._partition_of(msgspec.json.encode({self._rule.parameter: json}), None)
                if (partition := self._cache.get(hash(value))) >= 0:
                    return partition
                text = _unquoted(value).decode("utf-8", "replace")
                return self._partition_of(msgspec.json.encode({self._rule.parameter: text}), value)
            if name in _JSON_NAMES:
                return self.partition_of_body(_unquoted(value))
        return self._partition_of(b"", None)

    def _partition_of(self, arguments: bytes, cache_key: object) -> int:
        key = self._rule.key_of(arguments or b"{}")
        if not key and self._rule.kind == VALIDATED:
            return UNKNOWN
        partition = partition_of_hash(hash_of(key), self._partitioning)
        if cache_key is not None:
            self._cache.put(hash(cache_key), partition)
        return partition


def _unquoted(value: bytes) -> bytes:
    return unquote_to_bytes(value.replace(b"+", b" "))
