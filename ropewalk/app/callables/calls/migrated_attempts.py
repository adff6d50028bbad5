"""Attempts of jobs and steps that repeat a keyed command after a migration has changed its arguments.

    on a node     the call's stamp says `is_migrated`, so the leader returns whichever reply its key has
    in a worker   the call names the worker's lease. The node checks that, and marks the stamp itself

Promise:    a request gets that mark only from a caller that may `work`, and only for a key of a job that is running.
Not given:  the mark for a call to another app's server, which doesn't have the lease.
Checked by: tests/app/database/evolution/test_interrupted_jobs.py
"""

import re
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
        self._first: tuple[str, bytes] | None = None
        """The command and arguments that have used the key. Any other use is a mistake, and gets `key_reused`."""

    def __call__(self, function: Function[Any, Any], call: Call, options: Options) -> Call:
        """Return a keyed call, marked if it may repeat one that an earlier attempt has made with other arguments."""
        if options.key != self._claim.key or options.caller is not None or not isinstance(function, Command):
            return call
        self._first = self._first or (call.name, call.arguments)
        if self._first != (call.name, call.arguments) or not self._is_migrated(function):
            return call
        if not getattr(function._backend(), "is_remote", False):
            return _marked(function, call)
        return with_lease(call, self._claim) if function.code is self._code else call


def has_missed_migration(stamp: bytes, code: AppCode, names: Collection[str]) -> bool:
    """Return True if a job's or run's arguments are from before a migration of one of these classes or functions."""
    number = decoded(stamp).app.number if stamp else 0
    return any(each.number > number for each in code.chain.concerning(set(names)))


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
    """Return True for `this_step().key` of the claim's job, and for the key of a step of its run."""
    if re.fullmatch(f"{re.escape(claim.job)}(#[0-9]+)?", claim.key):
        return True
    step_key = claim.key.split("\n", 3)[-1] if claim.key.startswith(STEP_KEYS) else claim.key
    return (run := run_of_job(claim.job)) is not None and step_key.startswith(f"{run}/")
