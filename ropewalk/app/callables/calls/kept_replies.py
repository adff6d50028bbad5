"""The replies to the commands that a job or step calls under `this_step().key`, kept as that work's receipts.

A later attempt gets such a reply from its receipts, and doesn't send the command again. An app that runs with the
job's own also stores the reply itself (`transactions.step_replies`), which covers an attempt that dies.

Promise:    a command that has answered an attempt takes effect once, however late its job or step is retried.
Not given:  that for a remote app that has forgotten the key, if the attempt got no reply, or its process died.
Checked by: tests/app/node/effects/test_late_retries.py
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from ropewalk.app.callables.calls.arguments import Arguments
from ropewalk.app.callables.calls.contracts import is_migrated_step
from ropewalk.app.callables.calls.results import ResultCodec
from ropewalk.app.callables.calls.secret_copies import opened_digest, sealed_digest
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import AppCode
from ropewalk.app.database.messages import KEY_REUSED, RESULT, RESULT_OUTDATED, Call, LeasedCall, value_in
from ropewalk.app.database.rows.serialization.encodings import SECRET_USE, SecretUse
from ropewalk.app.database.transactions.step_replies import Run
from ropewalk.coordination.jobs.receipts import Receipts
from ropewalk.coordination.jobs.shard_marks import unmarked
from ropewalk.core import json_layouts
from ropewalk.core.codec import checksum

if TYPE_CHECKING:
    from ropewalk.coordination.workflows.flow import StepIdentity


class _Receipt(msgspec.Struct, frozen=True, array_like=True):
    """A command's result with its stamp. Only the `digest` of its arguments is kept, since they may be secret."""

    command: str
    digest: bytes
    result: bytes
    stamp: bytes
    token: str


class KeptReply(NamedTuple):
    """The place for the reply to one keyed `call`: the receipt with this `name`. A reply comes with its token."""

    receipts: Receipts
    name: bytes
    call: Call
    arguments: Arguments
    results: ResultCodec
    run: Run | None
    code: AppCode | None
    """The app of the job or step, if it has one."""

    def keep(self, reply: bytes, token: str = "") -> tuple[bytes, str]:
        """Store a reply, and return it. A refusal has had no effect, so its command may run again."""
        if reply.startswith(RESULT):
            result = self.results.stamped(value_in(reply), use=SecretUse(True))
            digest = next(self._digests())
            if self.code is not None:
                digest = sealed_digest(self.code, SECRET_USE.get(), digest)
            receipt = _Receipt(self.call.name, digest, result.value, result.stamp, token)
            self.receipts.add(self.name, msgspec.msgpack.encode(receipt))
        return reply, token

    def find(self) -> tuple[bytes, str] | None:
        """Return the reply that the partition would give if it had the key, or None without a receipt."""
        if (stored := self.receipts.get(self.name)) is None:
            return None
        receipt = msgspec.msgpack.decode(stored, type=_Receipt)
        is_migrated = isinstance(self.call, LeasedCall) or is_migrated_step(self.call.stamp)
        digest = receipt.digest if self.code is None else opened_digest(self.code, receipt.digest)
        if receipt.command != self.call.name or not (is_migrated or not digest or digest in self._digests()):
            return KEY_REUSED, ""
        try:
            return RESULT + self.results.current(receipt.result, receipt.stamp), receipt.token
        except Unconvertible:
            return RESULT_OUTDATED, ""

    def _digests(self) -> Iterator[bytes]:
        """Yield the checksum of the arguments, and then those of the equal forms that earlier code may have sent."""
        json, layout = self.arguments.repeatable(self.call.arguments), self.arguments.layout
        yield checksum(json if self.arguments.is_canonical(json) else json_layouts.canonical(json, layout))
        yield from map(checksum, json_layouts.spellings(json, layout))


def run_of(app: str, step: StepIdentity | None, use: SecretUse | None) -> Run | None:
    """Return the job or run of an app that a step belongs to."""
    if step is None:
        return None
    has_secret = use is not None and use.is_used
    return Run(app, unmarked(step.run), step.incarnation, bool(step.step), has_secret=has_secret)
