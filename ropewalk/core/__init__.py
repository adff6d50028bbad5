"""The pure kernel: records, the chain, state machines, deduplication and mailboxes.

Pure:       no module of this package uses I/O, a clock or randomness.
"""

lazy from ropewalk.core import refusals
lazy from ropewalk.core.attention import STALLED_S, Finding, ReportingMachine
lazy from ropewalk.core.chain import Position, follow
lazy from ropewalk.core.codec import Checksum, checksum, decode_value, encode_message, encode_value, read_back
lazy from ropewalk.core.companions import Call
lazy from ropewalk.core.derived_feed import DerivedEvents, DeriveEvents
lazy from ropewalk.core.effects import LATER, At, Effect, Publish, Replied, Respond, Send
lazy from ropewalk.core.event_feed import NumberedEvent
lazy from ropewalk.core.keyed import Applied, Entry
lazy from ropewalk.core.keyed_state.state import InMemory, items_with_prefix, keys_after, pinned
lazy from ropewalk.core.limits import (
    BATCH_BYTES_MAX,
    COMMAND_BYTES_MAX,
    DEADLINE_DEFAULT_S,
    DEADLINE_MAX_S,
    OUTBOX_BYTES_MAX,
    OUTBOX_MESSAGES_MAX,
    PARTITIONS_MAX,
)
lazy from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
lazy from ropewalk.core.machine import (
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
lazy from ropewalk.core.mailbox import Retention
lazy from ropewalk.core.pagination import (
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
lazy from ropewalk.core.partitioning import PartitionId, log_name, partition_of
lazy from ropewalk.core.refusals import Refused
lazy from ropewalk.core.restores import deadline_time_ns
lazy from ropewalk.core.timestamps import EPOCH, utc
lazy from ropewalk.core.vector_clock import VectorClock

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
    "InMemory",
    "Machine",
    "Message",
    "NumberedEvent",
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
