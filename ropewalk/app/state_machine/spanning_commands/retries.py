"""How a retry meets its stored reply after a deploy has changed its function's routing rule.

A reply is stored at its command's home. Each partition keeps earlier rules for as long as request ids. If any rule
sends a call to another partition, the call locks its request id there before it commits:

    home    ask, with the rule that led here ─┐                 ┌─► return that reply, or else commit
    other                                     └─► store it ─────┘ grant, with the stored reply and all known rules

So a leader with old code learns of the new rule before that is used, and asks back from then on.

A `VALIDATED` rule is stored with a checksum of its argument's validators. Unless those are built in, it covers the
whole installation, since any helper or library may have changed them. Code with another checksum can't compute that
rule's key, and so asks all partitions.

Promise:    equal calls with one request id take effect once, whichever partitions they are sent to.
Not given:  `key_reused` for another call with that id, if its home is another partition.
            Noticing that a validator reads other settings under one release name, or differs from that of 0.9.0.
            The stored reply, if only an earlier validator can compute the call's key. The retry gets `key_reused`.
Checked by: tests/app/state_machine/spanning_commands/test_routing.py
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache
from itertools import chain
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.contracts import is_migrated_step
from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.database.key_placement.routing import BATCH_KEY, VALIDATED, RoutingRule, hinted_rule, possible_rules
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import ROUTES, SCHEMA, decode_schema
from ropewalk.app.database.transactions import key_ring
from ropewalk.core.partitioning import PartitionId, count_of, partition_of

_DEPLOY_NS: Final = 3_600 * 10**9
"""How much longer than request ids a rule is kept. Other leaders use it until a rolling deploy has ended."""

_REFRESH_NS: Final = 60 * 10**9
"""How often the last use of a rule is stored again."""

_ANYWHERE: Final = RoutingRule(kind="anywhere")
"""The rule of a call whose arguments don't explain its partition."""

_RuleUses = list[tuple[RoutingRule, int]]


class _Routes(msgspec.Struct, array_like=True):
    """The rule of each command in the leader's code, and its other rules with the times of their last use."""

    current: dict[str, RoutingRule] = {}
    others: dict[str, _RuleUses] = {}


class _Inquiry(msgspec.Struct, frozen=True, array_like=True):
    """The key in the `Ask` for a request id."""

    request_id: bytes
    name: str
    rule: RoutingRule


class _Finding(msgspec.Struct, frozen=True, array_like=True):
    """The value in the `Grant` for a request id. `entry` is from the reply store, and needs the `stored_keys`."""

    entry: bytes | None
    rules: _RuleUses
    stored_keys: dict[bytes, bytes] = {}


def request_id_in(inquiry: bytes) -> bytes:
    """Return the request id that an inquiry locks."""
    return msgspec.msgpack.decode(inquiry, type=_Inquiry).request_id


class RuleHistory:
    """One leader's routing rules. `entry_of` returns its reply store's entry for a request id, as of this record."""

    entry_of: Callable[[bytes], bytes | None]
    _store: Overlay

    def __init__(
        self,
        applied: Readable,
        commands: Mapping[str, Command[Any, Any]],
        place: PartitionId,
        installation_checksum: Callable[[], bytes],
    ) -> None:
        self._installation_checksum = cache(installation_checksum)
        stored = applied.get(ROUTES)
        self._routes = _Routes() if stored is None else msgspec.msgpack.decode(stored, type=_Routes)
        self._commands, self._own, self._partitions = commands, place.partition, place.partitioning
        self.keys_elsewhere: dict[bytes, bytes] = {}
        """The keys that have come with the last result of `entry_in`."""
        self._time_ns = self._kept_since_ns = self._checked_ns = 0
        # Release 0.3.0 stored no rules, and required `partition_by`. If that is gone, it was any of the parameters.
        earlier = decode_schema(applied.get(SCHEMA)).commands if stored is None else {}
        self._unhinted = [each for name, each in commands.items() if name in earlier and each.partition_by is None]

    def begin_record(self, store: Overlay, *, time_ns: int, period_ns: int) -> None:
        """Store the code's rules if they are new, and forget those that no stored reply can be from."""
        self._store, self._time_ns, self._kept_since_ns = store, time_ns, time_ns - period_ns - _DEPLOY_NS
        if self._checked_ns and abs(time_ns - self._checked_ns) < _REFRESH_NS:
            return
        self._checked_ns, before = time_ns, self._routes
        self._routes = _Routes(
            {name: self._with_checksum(name, each.routing_rule) for name, each in self._commands.items()}
        )
        for name, uses in before.others.items():
            self._merge(name, uses)
        for name, rule in before.current.items():
            self._merge(name, [(rule, time_ns)])
        while self._unhinted:
            command = self._unhinted.pop()
            for name, parameter in command.signature.parameters.items():
                self._merge(command.name, [(hinted_rule(name, command.codecs[name], parameter.default), time_ns)])
        if self._routes != before:
            store.writes[ROUTES] = msgspec.msgpack.encode(self._routes)

    def other_homes(self, call: Call) -> Collection[int]:
        """Return the other partitions that may have a call's reply."""
        if (rule := self._routes.current.get(call.name)) is None or call.partition_key == BATCH_KEY:
            return ()
        if call.stamp and is_migrated_step(call.stamp):
            # The argument that has selected the first attempt's partition may be gone, or have another value.
            return [each for each in range(count_of(self._partitions)) if each != self._own]
        if call.name not in self._routes.others and rule.kind != VALIDATED:
            home = partition_of(rule.key_of(call.arguments), self._partitions)
            return () if home == self._own else (home,)
        return sorted({home for each, _ in self._uses(call.name) for home in self._homes(each, call)} - {self._own})

    def inquiry(self, call: Call, request_id: bytes) -> bytes:
        """Return the key with which a call asks its other homes."""
        known = (rule for rule, _ in self._uses(call.name))
        guessed = (
            each for each in possible_rules(call.arguments) if call.partition_key in ("", each.key_of(call.arguments))
        )
        rule = next((each for each in chain(known, guessed) if self._homes(each, call) == (self._own,)), _ANYWHERE)
        return msgspec.msgpack.encode(_Inquiry(request_id, call.name, rule))

    def answer(self, inquiry: bytes) -> bytes:
        """Store the rule in another home's inquiry, and return the value for its grant."""
        asked = msgspec.msgpack.decode(inquiry, type=_Inquiry)
        self._learn(asked.name, [(asked.rule, self._time_ns)])
        entry = self.entry_of(asked.request_id)
        keys = key_ring.stored_keys(self._store) if entry else {}
        return msgspec.msgpack.encode(_Finding(entry, self._uses(asked.name), keys))

    def entry_in(self, answer: bytes, name: str) -> bytes | None:
        """Store the rules in another home's answer, and return its entry for the request id."""
        finding = msgspec.msgpack.decode(answer, type=_Finding)
        self._learn(name, finding.rules)
        self.keys_elsewhere = finding.stored_keys
        return finding.entry

    def _uses(self, name: str) -> _RuleUses:
        current = self._routes.current.get(name)
        return [*([] if current is None else [(current, self._time_ns)]), *self._routes.others.get(name, ())]

    def _with_checksum(self, name: str, rule: RoutingRule) -> RoutingRule:
        """Put the checksum in `field_names`, which is where a stored `VALIDATED` rule has it."""
        if rule.kind != VALIDATED:
            return rule
        return msgspec.structs.replace(rule, field_names=(self._checksum_of(name, rule.parameter),))

    def _checksum_of(self, name: str, parameter: str) -> str:
        if (codec := self._commands[name].codecs.get(parameter)) is None:
            return ""
        installation = self._installation_checksum() if codec.has_editable_validators else b""
        return codec.validators_checksum + installation.hex()

    def _homes(self, rule: RoutingRule, call: Call) -> Collection[int]:
        if rule.kind == VALIDATED:
            # A rule of 0.9.0 has no checksum. An upgrade alone must not make every call ask all partitions.
            if rule.field_names and rule.field_names[0] != self._checksum_of(call.name, rule.parameter):
                return range(count_of(self._partitions))
            key = self._commands[call.name].validated_key(call.arguments, rule)
        else:
            key = None if rule == _ANYWHERE else rule.key_of(call.arguments)
        if key is not None:
            return (partition_of(key, self._partitions),)
        # Arguments that this code can't read are refused.
        return (self._own,) if rule is self._routes.current[call.name] else range(count_of(self._partitions))

    def _learn(self, name: str, uses: _RuleUses) -> None:
        if self._merge(name, uses):
            self._store.writes[ROUTES] = msgspec.msgpack.encode(self._routes)

    def _merge(self, name: str, uses: Iterable[tuple[RoutingRule, int]]) -> bool:
        known, current = dict(self._routes.others.get(name, ())), self._routes.current.get(name)
        newer = {
            rule: used_ns
            for rule, used_ns in uses
            if rule != current and used_ns > known.get(rule, self._kept_since_ns) + _REFRESH_NS
        }
        if newer:
            self._routes.others[name] = list((known | newer).items())
        return bool(newer)
