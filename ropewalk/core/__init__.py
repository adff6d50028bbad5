"""The pure kernel: records, the chain, state machines, deduplication and mailboxes.

Pure:       no module of this package uses I/O, a clock or randomness.
"""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.core import refusals
    from ropewalk.core.attention import STALLED_S, Finding, ReportingMachine
    from ropewalk.core.chain import Head, Link, Position, follow
    from ropewalk.core.codec import Checksum, checksum, decode_value, encode_message, encode_value, read_back
    from ropewalk.core.companions import Call
    from ropewalk.core.derived_feed import DerivedEvents, DeriveEvents
    from ropewalk.core.effects import LATER, At, Effect, Publish, Replied, Respond, Send
    from ropewalk.core.event_feed import NumberedEvent
    from ropewalk.core.keyed import Applied, Entry
    from ropewalk.core.keyed_state.key_scan import Ordered
    from ropewalk.core.keyed_state.state import InMemory, items_with_prefix, keys_after, pinned
    from ropewalk.core.limits import (
        BATCH_BYTES_MAX,
        COMMAND_BYTES_MAX,
        DEADLINE_DEFAULT_S,
        DEADLINE_MAX_S,
        OUTBOX_BYTES_MAX,
        OUTBOX_MESSAGES_MAX,
        PARTITIONS_MAX,
        SESSION_REQUESTS,
    )
    from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
    from ropewalk.core.machine import (
        NO_ID,
        Batch,
        Causes,
        Event,
        Growing,
        Machine,
        Message,
        Outcome,
        Purgeable,
        Received,
        Request,
        Restore,
        Saved,
    )
    from ropewalk.core.mailbox import Retention
    from ropewalk.core.pagination import (
        FIRST_PAGE,
        ROWS_DEFAULT,
        ROWS_MAX,
        Page,
        Paged,
        joined_by,
        limit_description,
        next_after,
        page_of,
        page_type,
    )
    from ropewalk.core.partitioning import PartitionId, log_name, partition_of
    from ropewalk.core.refusals import Refused
    from ropewalk.core.restores import deadline_time_ns
    from ropewalk.core.timestamps import EPOCH, utc
    from ropewalk.core.vector_clock import VectorClock
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "BATCH_BYTES_MAX",
    "COMMAND_BYTES_MAX",
    "DEADLINE_DEFAULT_S",
    "DEADLINE_MAX_S",
    "EPOCH",
    "FIRST_PAGE",
    "LATER",
    "NO_ID",
    "OUTBOX_BYTES_MAX",
    "OUTBOX_MESSAGES_MAX",
    "PARTITIONS_MAX",
    "ROWS_DEFAULT",
    "ROWS_MAX",
    "SESSION_REQUESTS",
    "STALLED_S",
    "Applied",
    "At",
    "Batch",
    "Call",
    "Causes",
    "Checksum",
    "DeriveEvents",
    "DerivedEvents",
    "Effect",
    "Entry",
    "Event",
    "Finding",
    "Growing",
    "Head",
    "InMemory",
    "Link",
    "Machine",
    "Message",
    "NumberedEvent",
    "Ordered",
    "OrderedStore",
    "Outcome",
    "Page",
    "Paged",
    "PartitionId",
    "Position",
    "Publish",
    "Purgeable",
    "Received",
    "Refused",
    "Replied",
    "ReportingMachine",
    "Request",
    "Respond",
    "Restore",
    "Retention",
    "Saved",
    "Send",
    "StoreSizes",
    "VectorClock",
    "checksum",
    "deadline_time_ns",
    "decode_value",
    "encode_message",
    "encode_value",
    "follow",
    "items_with_prefix",
    "joined_by",
    "keys_after",
    "limit_description",
    "log_name",
    "next_after",
    "page_of",
    "page_type",
    "partition_of",
    "pinned",
    "read_back",
    "refusals",
    "utc",
]
