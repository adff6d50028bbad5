"""The retention of request ids as operators see it: its settings, and the warning that the size limit shortens it.

Checked by: tests/runtime/service/test_request_id_retention.py
"""

from collections.abc import Iterable
from typing import Final

from ropewalk.core.limits import REQUEST_IDS_KEPT_S
from ropewalk.core.mailbox import UNLIMITED_BYTES, Retention
from ropewalk.core.partition import Partition
from ropewalk.errors import invalid
from ropewalk.runtime.service.arguments import check_whole

_NANOSECONDS: Final = 1_000_000_000
PERIOD_MAX_S: Final = 3_650 * 86_400
BYTES_MIN: Final = 1_048_576


def keep_request_ids(for_s: float = REQUEST_IDS_KEPT_S, bytes_max: int = UNLIMITED_BYTES) -> Retention:
    """Return the settings for `open_node(…, request_ids=…)`: how long each partition remembers request ids and their
    replies, and how much disk they may take. Raises Rejected if either is out of range.
    """
    if isinstance(for_s, bool) or not isinstance(for_s, int | float) or not 1 <= for_s <= PERIOD_MAX_S:
        raise invalid("for_s", for_s, "a number of seconds, from 1 to ten years")
    check_whole("bytes_max", bytes_max, least=BYTES_MIN, most=UNLIMITED_BYTES)
    return Retention(round(for_s * _NANOSECONDS), bytes_max)


def remembered_s(partition: Partition) -> float:
    """Return how far back a partition remembers request ids, or 0 while an earlier release's window applies."""
    retention, shortened_ns = partition.replies.retention, partition.replies.shortened_ns(partition.time_ns)
    return (retention.period_ns if shortened_ns is None else shortened_ns) / _NANOSECONDS if retention else 0.0


def retention_warnings(partitions: Iterable[tuple[str, Partition]]) -> list[str]:
    """Return a warning for each of these partitions, by log name, whose size limit has shortened the period."""
    return [
        f"{log_name} forgets request ids after less than {retention.period_ns / _NANOSECONDS:g} s, because their "
        f"replies exceed {retention.bytes_max / BYTES_MIN:g} MiB. A later retry takes effect again. Raise "
        "--request-ids-mib, or lower --request-ids-for."
        for log_name, partition in partitions
        if (retention := partition.replies.retention)
        and partition.replies.shortened_ns(partition.time_ns) is not None
    ]
