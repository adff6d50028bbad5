"""Attempts of jobs and steps that repeat a keyed command after a migration has changed its arguments.

    on a node     the call's stamp says `is_migrated`, so the leader returns whichever reply its key has
    in a worker   the call names the worker's lease. The node checks that, and marks the stamp itself

Promise:    a request gets that mark only from a caller that may `work`, and only for a key of a job that is running.
Not given:  the mark for a call to another app's server, which doesn't have the lease.
            Noticing that an earlier attempt has used the key for another command, unless it has left a receipt.
Checked by: tests/app/database/evolution/test_interrupted_jobs.py
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.app.callables.calls.contracts import as_text, from_text
from ropewalk.app.callables.calls.functions import Command, Function, Options, key_text
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import AppCode, decoded
from ropewalk.app.database.messages import Call, LeasedCall, StampedCall
from ropewalk.coordination.jobs.messages import GetJob, JobState, JobView
from ropewalk.coordination.jobs.shard_marks import unmarked
from ropewalk.coordination.workflows.messages import run_of_job
from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted
from ropewalk.runtime.service.handles import ServiceHandle

STEP_KEYS: Final = "step\0"
"""The beginning of the key of a command that is a step. `Step.call` follows."""


class KeyClaim(NamedTuple):
    """An idempotency key, and the leased attempt of a job or an activation that it belongs to."""

    key: str
    job: str
    attempt: int


class MigratedAttempt:
    """The `functions.KEYED_CALLS` of one attempt. `is_migrated` says whether a command's arguments may differ."""

    def __init__(self, code: AppCode, claim: KeyClaim, is_migrated: Callable[[Function[Any, Any]], bool]) -> None:
        self._code, self._claim, self._is_migrated = code, claim, is_migrated
        self._first: dict[str, tuple[str, bytes]] = {}
        """The command and arguments that have used each key. Any other use is a mistake, and gets `key_reused`."""

    def __call__(self, function: Function[Any, Any], call: Call, options: Options) -> Call:
        """Return a keyed call, marked if it may repeat one that an earlier attempt has made with other arguments."""
        key, use = options.key, (call.name, call.arguments)
        if options.caller is not None or not isinstance(function, Command):
            return call
        if not (isinstance(key, str) and _contains(key, self._claim.key)):
            return call
        if self._first.setdefault(key, use) != use or not self._is_migrated(function):
            return call
        if not getattr(function._backend(), "is_remote", False):
            return _marked(function, call)
        if function.code is not self._code:
            # That server doesn't have the lease, but a receipt can answer the call.
            return LeasedCall(call.name, call.arguments, call.partition_key)
        return with_lease(call, self._claim._replace(key=key))


def has_missed_migration(stamp: bytes, code: AppCode, names: Collection[str]) -> bool:
    """Return True if a job's or run's arguments are from before a migration of one of these classes or functions."""
    number = decoded(stamp).app.number if stamp else 0
    return any(each.number > number for each in code.chain.concerning(set(names)))


def may_be_migrated(function: Function[Any, Any], code: AppCode, stamp: bytes) -> bool:
    """Return True if a migration may have changed a function's arguments since work of `code` got its stamp."""
    if not function.code.chain.number:
        return False
    # The stamp says nothing about another app's migrations, so any of them may be newer.
    own_stamp = stamp if function.code is code else b""
    return has_missed_migration(own_stamp, function.code, function.arguments.declared.names)


def with_lease(call: Call, claim: KeyClaim) -> LeasedCall:
    """Return a worker's call that asks its node for the mark."""
    return LeasedCall(call.name, call.arguments, call.partition_key, as_text(msgspec.msgpack.encode(claim)))


async def checked_retry(
    node: ServiceHandle, function: Function[Any, Any], call: Call, lease: str, key: str | None, caller: Caller | None
) -> Call:
    """Return a request's call with the mark if its `lease` covers its key, and else unchanged.

    Raises NotAccepted if the lease has ended, since the call could run a second time without the mark.
    """
    from ropewalk.coordination.jobs import client

    claim = _claim_in(lease)
    is_worker = caller is None or caller.is_worker
    if claim is None or not (is_worker and key == key_text(claim.key) and _is_own_key(claim)):
        return call
    job: JobView | None = await client.read(node, GetJob(claim.job), JobView | None)
    if job is None or job.state is not JobState.RUNNING or job.attempts[-1].number != claim.attempt:
        raise NotAccepted(f"The lease of this attempt has ended, so it can't repeat its call of {function.name}.")
    return _marked(function, call)


def _marked(function: Function[Any, Any], call: Call) -> StampedCall:
    return StampedCall(call.name, call.arguments, call.partition_key, b"", function.contracts.as_migrated(call.stamp))


def _claim_in(lease: str) -> KeyClaim | None:
    with suppress(Unconvertible, msgspec.DecodeError, UnicodeError):
        return msgspec.msgpack.decode(from_text(lease), type=KeyClaim)
    return None


def _is_own_key(claim: KeyClaim) -> bool:
    """Return True if the key contains `this_step().key` of the claim's job, or of a step of its run."""
    if _contains(claim.key, job := unmarked(claim.job)):
        return True
    step_key = claim.key.split("\n", 3)[-1] if claim.key.startswith(STEP_KEYS) else claim.key
    return (run := run_of_job(job)) is not None and _contains(step_key, f"{run}/")


def _contains(key: str, part: str) -> bool:
    """Return True if a key contains a part, and doesn't continue its first or last word, as `pay:12` does `pay:1`."""
    start = key.find(part)
    while start >= 0:
        before, after = key[:start][-1:], key[start + len(part) :][:1]
        if not before.isalnum() and not (part[-1:].isalnum() and after.isalnum()):
            return True
        start = key.find(part, start + 1)
    return False
