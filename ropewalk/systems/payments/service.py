"""The payments service, for `open_node(payments, …)` in a program or `ropewalk up payments`.

Checked by: tests/systems/payments/routes/test_ledger.py, test_ach.py, test_instant.py
"""

import gc
from functools import cache, partial
from typing import Final

from ropewalk import Service
from ropewalk.coordination.uniqueness import with_unique
from ropewalk.core import Machine, PartitionId
from ropewalk.errors import Rejected
from ropewalk.events.webhooks import with_webhooks
from ropewalk.http import with_derived_feed
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.activity.messages import ACTIVITY_KINDS, encode_query
from ropewalk.systems.payments.chains.service import with_chains
from ropewalk.systems.payments.instant.responses import INSTANT_KINDS, POSTING_STATUS, RECALL_PENDING
from ropewalk.systems.payments.iso20022.schemas import Schemas
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.panel import PRIVATE, show
from ropewalk.systems.payments.processing.clearing_house import DELIVERY
from ropewalk.systems.payments.processing.cross_shard_files import SUBMITTED
from ropewalk.systems.payments.processing.limits import RETENTION_DAYS_MAX, RETENTION_DAYS_MIN
from ropewalk.systems.payments.processing.rejected_entries import REJECTED
from ropewalk.systems.payments.routes.ach import ACH_OPERATIONS
from ropewalk.systems.payments.routes.ach_files import file_operations
from ropewalk.systems.payments.routes.controls import CONTROL_OPERATIONS
from ropewalk.systems.payments.routes.deliveries import DELIVERY_OPERATIONS
from ropewalk.systems.payments.routes.instant import instant_operations
from ropewalk.systems.payments.routes.ledger import LEDGER_OPERATIONS
from ropewalk.systems.payments.routes.ownership import BANK
from ropewalk.systems.payments.routes.statements import STATEMENT_OPERATIONS
from ropewalk.systems.payments.shards.coordinator import DECIDED
from ropewalk.systems.payments.shards.participant import RESOLVED
from ropewalk.systems.payments.warmup import warm_up_payments

_INTERNAL: Final = frozenset({DECIDED, RESOLVED})
"""Internal event kinds, which callers use to wait for both halves of a cross-shard transfer."""

_KINDS: Final = frozenset({*_INTERNAL, *ACTIVITY_KINDS, *INSTANT_KINDS, DELIVERY, REJECTED, SUBMITTED})


@cache
def _load_compiled_code() -> None:
    """Compile or load what the ledger runs, for all partitions of this process."""
    warm_up_payments()
    # Compiled code and its types are tens of thousands of objects that never die: to look through them at each full
    # collection stops everything for 60 ms.
    gc.collect()
    gc.freeze()


def _machine(shelf: SegmentStore, place: PartitionId, *, retention_days: int | None = None) -> Machine:
    _load_compiled_code()
    return PaymentsMachine(shelf, place=place, retention_days=retention_days)


def ledger_with(*, shards: int = 1) -> Service:
    """Return payments without HTTP routes or companion services, for services that only move money."""
    return Service("payments", _machine, partitions=shards)


def payments_with(
    schemas: Schemas | None = None, *, shards: int = 1, holds_repeats: bool = False, retention_days: int | None = None
) -> Service:
    """Return the payments service with `shards` shards, chains and webhooks.

    ISO 20022 messages are validated against `schemas`, if given. With `holds_repeats`, an ACH file that duplicates a
    recent batch is held for an operator even if its sender allows the repeat. With `retention_days`, ACH files are
    deleted so long after their last entry has settled or was returned, and the XML of instant payments so long after
    it arrived.
    """
    if retention_days is not None and retention_days not in range(RETENTION_DAYS_MIN, RETENTION_DAYS_MAX + 1):
        raise Rejected(
            f"Invalid retention_days {retention_days!r}. Use {RETENTION_DAYS_MIN} to {RETENTION_DAYS_MAX:,}."
        )
    machine = partial(_machine, retention_days=retention_days)
    operations = (
        *ACH_OPERATIONS,
        *file_operations(holds_repeats=holds_repeats),
        *DELIVERY_OPERATIONS,
        *STATEMENT_OPERATIONS,
        *CONTROL_OPERATIONS,
        *instant_operations(schemas),
        *LEDGER_OPERATIONS,
    )
    payments = Service("payments", machine, partitions=shards, operations=operations, panel=show, private=PRIVATE)
    service = with_chains(payments)
    if shards > 1:
        service = with_unique(service)
    service = with_derived_feed(service, "activity", kinds=ACTIVITY_KINDS, encode=encode_query, owner=BANK)
    return with_webhooks(service, kinds=_KINDS, internal=_INTERNAL | {RECALL_PENDING, POSTING_STATUS})


payments: Final = payments_with()
"""The default payments service, with one shard."""
