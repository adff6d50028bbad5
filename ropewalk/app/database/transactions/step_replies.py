"""The replies to the commands that jobs and steps call under their own keys, stored until their work has finished.

A partition forgets a key after a day, but an attempt can be repeated at any time: after an outage, or from a dead
letter. A purge removes replies even sooner. So such a request names its `Run`, and its record also stores its reply:

    e  request id      the run, and the reply store's entry

The run travels in the call's seed.
`node.background.reply_sweep` deletes the replies of finished runs.

Promise:    a command that a run calls under its own key takes effect once, however late an attempt repeats it.
Not given:  that after the key has expired, if a deploy has given the call another home.
Pure:       no I/O, clock or randomness.
Checked by: tests/app/node/effects/test_step_replies.py
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from ropewalk.app.database.messages import RESULT, Call, StampedCall
from ropewalk.app.database.store.overlay import Readable, scan
from ropewalk.app.database.store.schema import STEP_REPLIES, STEP_REPLIES_END
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core.machine import NO_ID
from ropewalk.core.reply_store import PURGED, any_reply_in, is_purged

SWEEP_REPLIES: Final = "ropewalk.sweep_replies"

_MARK: Final = b"\xc1run"

_PAGE_ROWS: Final = 500
_PAGE_BYTES: Final = 1_048_576
"""A step of a sweep ends at either limit, so that other calls wait for about a millisecond."""


class Run(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A job or a workflow's run of an `app`. Without an `incarnation`, it is any run with this id.

    The commands of one that `has_secret` may get it in their arguments: see `calls.secret_copies`. That isn't stored.
    """

    app: str
    id: str
    incarnation: int | None = None
    is_workflow: bool = False
    has_secret: bool = False


class _Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    run: Run
    entry: bytes


class SweepStep(msgspec.Struct, frozen=True):
    """An order for the page of replies from the request id `start` on: delete those of the `finished` runs.

    Those of the `ended` runs lose their text, and keep their keys for a retry.
    """

    start: bytes = b""
    finished: frozenset[Run] = frozenset()
    ended: frozenset[Run] = frozenset()


class SweptPage(msgspec.Struct, frozen=True):
    """The runs of the replies that a step has left, and the `start` of the next page, if there is one."""

    runs: list[Run]
    next: bytes | None


_RUNS: Final = msgspec.msgpack.Decoder(Run)
_ROWS: Final = msgspec.msgpack.Decoder(_Row)


def with_run(call: Call, run: Run, request_id: bytes) -> Call:
    """Return a call that names its run. A schedule's call keeps its seed, which is the id of its job."""
    if getattr(call, "seed", b""):
        return call
    seed = _MARK + msgspec.msgpack.encode(run) + request_id
    return StampedCall(call.name, call.arguments, call.partition_key, seed, call.stamp)


def run_in(seed: bytes) -> Run | None:
    """Return the run that `with_run` has put into a seed, or None for another seed."""
    return _RUNS.decode(seed[len(_MARK) : -len(NO_ID)]) if seed.startswith(_MARK) else None


def stored_entry(store: Readable, request_id: bytes, run: Run) -> bytes | None:
    """Return the entry of a request that has taken effect for this run. A later run may have the same keys."""
    stored = store.get(STEP_REPLIES + request_id)
    if not stored or (row := _ROWS.decode(stored)).run != run:
        return None
    # A refusal has had no effect, so its command runs again once its key has expired.
    return None if _is_refusal(row.entry) else row.entry


def _is_refusal(entry: bytes) -> bool:
    return not (is_purged(entry) or any_reply_in(entry).startswith(RESULT))


def kept_entry(store: Readable, request_id: bytes) -> bytes | None:
    """Return the entry of a request whose key is still in use, but whose reply a purge has removed."""
    stored = store.get(STEP_REPLIES + request_id)
    return _ROWS.decode(stored).entry if stored else None


def row_of(request_id: bytes, run: Run, entry: bytes) -> tuple[bytes, bytes]:
    """Return the key and the value that store a reply."""
    return STEP_REPLIES + request_id, msgspec.msgpack.encode(_Row(run, entry))


def has_text(stored: bytes) -> bool:
    """Return True unless a purge has removed the reply from a stored row."""
    return not is_purged(_ROWS.decode(stored).entry)


def has_replies(store: Readable) -> bool:
    """Return True if a sweep has anything to look at."""
    return bool(store.page(STEP_REPLIES, STEP_REPLIES_END, limit=1))


def sweep_replies(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run the command `SWEEP_REPLIES` for a `SweepStep`, and return a `SweptPage`."""
    step, store = msgspec.json.decode(json, type=SweepStep), transaction.store
    writes: dict[bytes, bytes] = {}
    runs: list[Run] = []
    size, following = 0, None
    for count, (request_id, stored) in enumerate(_rows_from(store, step.start)):
        if count == _PAGE_ROWS or size > _PAGE_BYTES:
            following = request_id
            break
        size += len(stored)
        row = _ROWS.decode(stored)
        if row.run in step.finished:
            writes[STEP_REPLIES + request_id] = b""
            continue
        runs.append(row.run)
        if row.run in step.ended and row.entry != PURGED:
            # Without its text, a refusal would pass for a command that has taken effect.
            key, purged = row_of(request_id, row.run, PURGED)
            writes[key] = b"" if _is_refusal(row.entry) else purged
    store.update(writes)
    return msgspec.json.encode(SweptPage([*dict.fromkeys(runs)], following))


def _rows_from(store: Readable, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    for key, value in scan(store, STEP_REPLIES + start, STEP_REPLIES_END):
        yield key.removeprefix(STEP_REPLIES), value
