"""The note by which a partition's commands start their runs in its shard of the journal: see `workflows.shards`.

It is stored, so that a command which is repeated after a restart or a restore gives its runs the same ids.

Checked by: tests/app/callables/workflows/test_run_shards.py
"""

from typing import Final

from ropewalk.app.database.store.schema import RUN_SHARD
from ropewalk.app.database.transactions.seeds import has_new_ids
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core.codec import encode_message
from ropewalk.core.machine import Message
from ropewalk.core.partitioning import log_name

USE_RUN_SHARD: Final = "ropewalk.use_run_shard"


def run_shard_of(transaction: Transaction) -> int:
    """Return the partition of the app's journal for the runs that a command enqueues without a key."""
    # An id that comes again must find its run, also if a shard has opened or the app was split meanwhile.
    if transaction.place.partitions == 1 or not has_new_ids(transaction):
        return 0
    shard = transaction.place.partition + 1
    store = transaction.store if transaction.view is None else transaction.view.local
    # A new partition of an offline split has a copy of its parent's note.
    return shard if store.get(RUN_SHARD) == b"%d" % shard else 0


def use_run_shard(transaction: Transaction, _: bytes, __: bool) -> bytes:
    """Run the command `USE_RUN_SHARD`, once the partition's shard is open."""
    from ropewalk.coordination.workflows.messages import OpenShards

    shard = transaction.place.partition + 1
    if transaction.store.get(RUN_SHARD) != b"%d" % shard:
        transaction.store.writes[RUN_SHARD] = b"%d" % shard
        # An archive may restore this record without the one that has opened the shard.
        journal = log_name(f"{transaction.place.service}-workflows", 0)
        transaction.sent.append(Message(journal, encode_message(OpenShards(shard))))
    return b"null"
