"""The calls that a node forwards to a leader of another release: see `runtime.cluster.traffic`.

A call from a process without a replica, such as a web worker, gets its stamp here. A release that stays behind asks
for a migrated result in the old form, and converts it as it does a stored reply.

Promise:    the bytes by which a retry is recognized don't change.
Checked by: tests/app/state_machine/deploys/test_lead_on_traffic.py
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.contracts import OUTDATED_CALLER
from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.database.evolution.stamps import Stamp, packed
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.database.store.read_sets import join_reads, split_reads
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.database.transactions.step_replies import run_in
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.deploys.overlaps import Overlap
from ropewalk.errors import NotAccepted, described
from ropewalk.runtime.calls.placed_partition import PlacedPartition

LOG = logging.getLogger("ropewalk")


class AppForwarding:
    """The `Forwarding` of an app's code. `read_schema` returns the newest stored schema of its partitions."""

    def __init__(self, code: Registry, read_schema: Callable[[Sequence[PlacedPartition]], Awaitable[Schema]]) -> None:
        self._code = code
        self._read_schema = read_schema
        self.overlap: Overlap | None = None
        """The comparison with the old release, while this code stays behind it."""

    @property
    def stays_behind(self) -> bool:
        """True if the old release is to run all calls that it can."""
        return self.overlap is not None

    async def compare_with(self, partitions: Sequence[PlacedPartition]) -> None:
        """Read the leading release's schema. Raises NotAccepted if that needs a leader, and none answers."""
        if self._code.chain.number:
            overlap = Overlap(await self._read_schema(partitions), self._code)
            self.overlap = overlap if overlap.stays_behind else None

    def command(self, encoded: bytes) -> ForwardedAppCall | None:
        """Return a command's call, or None if it is to be forwarded as it is."""
        with suppress(msgspec.DecodeError, UnicodeError):
            call = messages.STAMPED_CALLS.decode(encoded)
            # A schedule's retry is recognized by its seed too, unless it has a stamp. Nobody reads its result.
            if call.name in self._code.commands and (not call.seed or run_in(call.seed)):
                return ForwardedAppCall(self._code.commands[call.name], call, self)
        return None

    def query(self, encoded: bytes) -> ForwardedAppCall | None:
        """Return a query's call, or None unless it is one of the app's own."""
        with suppress(msgspec.DecodeError, UnicodeError):
            call = messages.QUERY_CALLS.decode(encoded)
            if call.name in self._code.queries:
                return ForwardedAppCall(self._code.queries[call.name], call, self)
        return None


class ForwardedAppCall:
    """A `ForwardedCall` of a command or query."""

    def __init__(
        self, function: Function[Any, Any], call: messages.StampedCall | messages.QueryCall, forwarding: AppForwarding
    ) -> None:
        self._function = function
        self._forwarding = forwarding
        self._old_result: Stamp | None = None
        """The form in which the leader is asked for the result, unless that is the caller's own."""
        code = function.code
        self._call = replace(call, stamp=call.stamp or code.derived[function.contracts.for_leader])
        self._is_own = self._call.stamp.startswith(code.release)
        """False for a connected client with other types, for which the leader converts."""
        self.stamped = msgspec.msgpack.encode(self._call)

    def for_old_code(self, *, must_fit: bool = False) -> bytes | None:
        """Return the call for the old release, or None if its types rule that out."""
        overlap, name, code = self._forwarding.overlap, self._call.name, self._function.code
        if overlap is None or not self._is_own:
            return self.stamped
        if overlap.why_old_code_fails(name, converts_results=True):
            return None
        if self._has_undeclared_fields():
            return None
        if must_fit and overlap.why_old_code_may_fail(name):
            return None
        if not overlap.has_migrated_result(name):
            return self.stamped
        self._old_result = overlap.old[name].result
        contract = replace(code.derived[self._function.contracts.own], result=self._old_result)
        return msgspec.msgpack.encode(replace(self._call, stamp=code.release + packed(contract)))

    def _has_undeclared_fields(self) -> bool:
        """Return True if a command has data that no contract describes, and that the old code might drop."""
        function = self._function
        if isinstance(self._call, messages.QueryCall) or not (
            function.arguments.declared.classes or function.arguments.declared.has_any
        ):
            return False
        declared = function.arguments.declared.classes.values()
        with suppress(Refuse):
            return any(
                type(each) not in declared or getattr(each, "__pydantic_extra__", None)
                for each in all_rows([*function.arguments.decode(self._call.arguments).values()])
            )
        return False

    def from_old_code(self, answer: bytes) -> bytes | None:
        """Return the old release's answer for the caller, or None if it has declined the call."""
        reply, reads = split_reads(answer)
        if messages.awaits_deploy(reply) or (self._is_own and _is_outdated(reply)):
            return None
        if self._old_result is None or not reply.startswith(messages.RESULT):
            return answer
        try:
            converted = messages.RESULT + self._function.results.current(messages.value_in(reply), self._old_result)
        except Exception as error:  # noqa: BLE001 - whatever the app's `convert` and validators raise
            # A faulty migration must not make its release lead.
            LOG.warning("The old release's result of %s can't be converted: %s", self._call.name, described(error))
            converted = messages.RESULT_OUTDATED
            if isinstance(self._call, messages.QueryCall):
                converted = messages.later(f"A migration fails on the result of {self._call.name}. See the log.")
        return converted if reply is answer else join_reads(converted, reads)


def _is_outdated(reply: bytes) -> bool:
    try:
        messages.value_in(reply)
    except Refuse as refusal:
        return refusal.code == OUTDATED_CALLER
    except NotAccepted:
        pass
    return False
