"""Partition ids, and the mapping from keys to partitions.

A key's partition is its stable hash modulo their number, so every process, client and machine computes the same one
without a lookup. An app that was split while it ran has a `PartitionMap` instead, which refines that rule.

Promise:    the partition of a key never changes while the number of partitions does not.
Checked by: tests/core/test_partitioning.py
"""

import hashlib
import re
from functools import cached_property, lru_cache
from typing import Final

import msgspec

from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.errors import Rejected, not_text

_KEYS_REMEMBERED: Final = 65_536
_LOG_NAME: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]*)/(0|[1-9][0-9]{0,8})")


_PINNED: Final = 0


class HashShare(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The hashes that leave `residue` when divided by `modulus`. With the modulus 0, it is that one hash.

    `parent` is the partition that had them before, if a split has moved them.
    """

    residue: int
    modulus: int
    parent: int | None = None


class PartitionMap(msgspec.Struct, frozen=True, array_like=True, dict=True, cache_hash=True):
    """The share of each partition. Keys move only to new partitions, so their number is the map's version."""

    shares: tuple[HashShare, ...]

    @property
    def partitions(self) -> int:
        """The number of partitions."""
        return len(self.shares)

    def owner_of(self, hashed: int) -> int:
        """Return the partition of a key's `hash_of`."""
        for modulus, owners in self._owners:
            if (owner := owners.get(hashed % modulus if modulus else hashed)) is not None:
                return owner
        raise AssertionError("the shares cover all hashes")

    def parent_of(self, partition: int) -> int | None:
        """Return the partition from which one was split, or None if the service was created with it."""
        return self.shares[partition].parent

    def children_of(self, partition: int, before: PartitionMap) -> list[int]:
        """Return the partitions that were split from one since an earlier map."""
        return [each for each in range(before.partitions, self.partitions) if self.shares[each].parent == partition]

    def is_pinned(self, partition: int) -> bool:
        """Return True if a partition has a single key."""
        return self.shares[partition].modulus == _PINNED

    def grown(self, partitions: int) -> PartitionMap:
        """Return the map after the largest shares are divided. A multiple gives equal ones. Raises Rejected."""
        self._check_growth(partitions)
        parts = {number: 1 for number in range(self.partitions) if not self.is_pinned(number)}
        for _ in range(partitions - self.partitions):
            parts[min(parts, key=lambda each: parts[each] * self.shares[each].modulus)] += 1
        kept, added = list(self.shares), []
        for number, count in parts.items():
            old = kept[number]
            kept[number] = HashShare(old.residue, old.modulus * count, old.parent)
            added += [HashShare(old.residue + old.modulus * n, old.modulus * count, number) for n in range(1, count)]
        return PartitionMap((*kept, *sorted(added)))

    def with_pinned(self, key: str) -> PartitionMap:
        """Return the map with a new partition for one key. Raises Rejected."""
        self._check_growth(self.partitions + 1)
        if self.is_pinned(owner := self.owner_of(hash_of(key))):
            raise Rejected(f"This key already has partition {owner} to itself.")
        return PartitionMap((*self.shares, HashShare(hash_of(key), _PINNED, owner)))

    def _check_growth(self, partitions: int) -> None:
        if not self.partitions < partitions <= PARTITIONS_MAX:
            raise Rejected(
                f"The number of partitions is {self.partitions}, and can't become {partitions}. It can only grow, up "
                f"to {PARTITIONS_MAX}."
            )

    @cached_property
    def _owners(self) -> list[tuple[int, dict[int, int]]]:
        """The partitions by modulus and residue. Single hashes come first."""
        owners: dict[int, dict[int, int]] = {}
        for number, share in enumerate(self.shares):
            owners.setdefault(share.modulus, {})[share.residue] = number
        return sorted(owners.items())


Partitioning = int | PartitionMap
"""A service's map, or its number of partitions if it has none."""


class Topology(msgspec.Struct, frozen=True):
    """One partition's view of its service: see `core.machine.Resharding`.

    `logs` includes the partitions that a split is still filling, each of which `is_dormant`. This partition's events
    follow the first `parent_events` of its `parent`, which is known once it has got its keys.
    """

    partitioning: Partitioning
    logs: int
    is_dormant: bool = False
    is_splitting: bool = False
    parent_events: int = 0
    parent: int | None = None


class PartitionId(msgspec.Struct, frozen=True):
    """The id of a partition: number `partition` of a service's `partitions`.

    If a service has grown without moving its keys, they are spread over only the first `homes` partitions.
    """

    service: str
    partition: int = 0
    partitions: int = 1
    homes: int = 0

    @property
    def log_name(self) -> str:
        """The name of this partition's log, in tokens and in messages."""
        return log_name(self.service, self.partition)

    @property
    def partitioning(self) -> Partitioning:
        """The rule for the partitions of keys."""
        return self.homes or self.partitions

    def partition_of(self, key: str) -> int:
        """Return the number of the partition that owns a key."""
        return partition_of(key, self.partitioning)

    def log_of(self, key: str) -> str:
        """Return the log name of the partition that owns a key."""
        return log_name(self.service, self.partition_of(key))


class _MappedId(PartitionId, frozen=True, kw_only=True):
    map: PartitionMap

    @property
    def partitioning(self) -> Partitioning:
        return self.map


def place_in(service: str, partition: int, partitioning: Partitioning) -> PartitionId:
    """Return a partition's id under a map or a number of partitions."""
    if isinstance(partitioning, int):
        return PartitionId(service, partition, partitioning)
    return _MappedId(service, partition, partitioning.partitions, map=partitioning)


def count_of(partitioning: Partitioning) -> int:
    """Return the number of partitions."""
    return partitioning if isinstance(partitioning, int) else partitioning.partitions


def map_of(partitioning: Partitioning) -> PartitionMap:
    """Return a partitioning as a map."""
    if isinstance(partitioning, int):
        return PartitionMap(tuple(HashShare(each, partitioning) for each in range(partitioning)))
    return partitioning


def log_name(service: str, partition: int) -> str:
    """Return the name of a partition's log: `service/partition`."""
    return f"{service}/{partition}"


@lru_cache(1_024)
def parse_log_name(name: str) -> tuple[str, int] | None:
    """Parse a log name into its service and partition number, or return None if it is invalid."""
    match = _LOG_NAME.fullmatch(name)
    return None if match is None else (match[1], int(match[2]))


def partition_of(key: str, partitions: Partitioning) -> int:
    """Return a key's partition number, from a hash that is stable across processes and releases.

    Raises Rejected if the key can't be encoded.
    """
    return 0 if partitions == 1 else _hashed(key, partitions)


@lru_cache(_KEYS_REMEMBERED)
def _hashed(key: str, partitions: Partitioning) -> int:
    return partition_of_hash(hash_of(key), partitions)


def partition_of_hash(hashed: int, partitioning: Partitioning) -> int:
    """Return the partition of a key's `hash_of`."""
    return hashed % partitioning if isinstance(partitioning, int) else partitioning.owner_of(hashed)


def hash_of(key: str) -> int:
    """Return a key's 64-bit hash. Raises Rejected if the key can't be encoded."""
    try:
        encoded = key.encode()
    except UnicodeEncodeError as error:
        raise not_text(error) from error
    digest = hashlib.blake2b(encoded, digest_size=8).digest()
    return int.from_bytes(digest, "little")
