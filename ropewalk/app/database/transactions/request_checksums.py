"""The checksum by which a partition recognizes a request's retry. The log has it in place of the command.

A reader of the log could test guesses of a secret argument against a plain checksum. So an app with `Encoded` fields
stores an HMAC, under a key from the partition's `key_ring`. It doesn't name its key, so a retry tries them all.

The id of enqueued work derives from such an HMAC of its arguments. A restore must give it the same id, so each
partition chooses one key for ids, and keeps it through new leaders, splits and changes of the user's key.

Promise:    this form is stored. A partition keeps each key that it has used, also through splits and restores.
Checked by: tests/app/test_request_checksums.py, test_secret_digests.py
"""

import hmac
from collections.abc import Mapping, Sequence
from typing import Final

from ropewalk.app.database.evolution.stamps import AppCode
from ropewalk.app.database.rows.serialization.encodings import Encoded
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import ID_KEY, KEY_RING
from ropewalk.app.database.transactions import key_ring
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core.codec import checksum

PLAIN: Final = b""
"""The key of an app without secrets, and of all checksums up to release 0.11."""

_BYTES: Final = 16


def checksum_under(key: bytes, command: bytes) -> bytes:
    """Return a command's checksum under a key."""
    return hmac.digest(key, command, "sha256")[:_BYTES] if key else checksum(command)


def key_for_new_requests(store: Readable, code: AppCode) -> bytes:
    """Return the newest stored key that has never been in the clear, or `PLAIN`."""
    if not code.encoding_classes:
        return PLAIN
    keys = key_ring.checksum_keys(key_ring.stored_keys(store), code.encodings)
    return max(((migration, key) for migration, key in keys if migration >= 0), default=(0, PLAIN))[1]


def chosen_id_key(store: Readable) -> dict[bytes, bytes]:
    """Return the write that chooses a partition's key for ids, if it needs one and can have one."""
    if _id_key_row(store):
        return {}
    names = [name for name, row in key_ring.stored_keys(store).items() if key_ring.may_seal(row)]
    return {ID_KEY: min(names).removeprefix(KEY_RING)} if names else {}


def key_for_ids(transaction: Transaction, code: AppCode) -> bytes:
    """Return the key for the ids of the work that a command enqueues, or `PLAIN`."""
    if not code.encoding_classes:
        return PLAIN
    store = transaction.store if transaction.view is None else transaction.view.local
    if not (row := _id_key_row(store)):
        return PLAIN
    for _, key in key_ring.checksum_keys(row, code.encodings):
        return key
    return key_for_new_requests(store, code)


def _id_key_row(store: Readable) -> dict[bytes, bytes]:
    id_ = store.get(ID_KEY)
    row = store.get(KEY_RING + id_) if id_ else None
    return {KEY_RING + id_: row} if id_ and row and key_ring.may_seal(row) else {}


def keys_for_retries(stored_keys: Mapping[bytes, bytes], known: Sequence[Encoded]) -> tuple[list[bytes], bool]:
    """Return the keys that a stored checksum may have, and True if this code can't open a further one."""
    keys = [key for _, key in key_ring.checksum_keys(stored_keys, known)]
    return [*keys, PLAIN], len(keys) < len(stored_keys)
