"""The state machine of one site, which applies local commands and changes from other sites.

    command   ──► apply ──► a change, numbered here    ──► event ──► other sites
    arrival   ──► changes of others, after their causes ──► event ──► further sites

`apply` runs only at the site that received the command. Only its writes are replicated, so all sites converge
whatever each had seen at the time.

Pure:       no I/O, clock or randomness.
Promise:    a change is applied once, and after every change that its site had applied before it; concurrent changes
            don't overwrite each other.
Checked by: tests/replication/sites/test_machine.py
"""

from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from types import GenericAlias
from typing import Any, Final, Union, cast

import msgspec

from ropewalk.core.codec import checksum, decode_value, encode_value
from ropewalk.core.effects import Publish
from ropewalk.core.keyed import (
    Applied,
    Entry,
    KeyedMachine,
)
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.core.keyed_state.value_store import MemoryValues
from ropewalk.core.limits import VALUE_NESTING_MAX
from ropewalk.core.machine import Batch, Event, Outcome, Received
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.round_trip import UNWRITABLE, check_value_nesting
from ropewalk.core.schema_fingerprint import module_of
from ropewalk.core.site_messages import CHANGE_BYTES_MAX, ENVELOPE, REFUSED, Refusal, Seen, too_large
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Rejected
from ropewalk.replication.sites import changes
from ropewalk.replication.sites.changes import Adoption, Arrival, Known
from ropewalk.replication.sites.versions import (
    CONFLICT,
    KNOWN,
    LAST_OWN,
    MERGED,
    OWN,
    PIECE,
    REVOKED,
    Merge,
    Values,
    Version,
    Versions,
    as_merged,
    is_conflict,
    joined,
    merge_by,
    names_of,
    needs_merge,
    newest,
    rule_in,
    rule_with,
    unseen_of,
    value_of,
    with_version,
)

Apply = Callable[[Mapping[str, Any], Entry[Any]], Applied[Any]]

_Envelope = Seen | Arrival | changes.Piece | changes.Cleanup | Adoption | changes.Merging | changes.Revoked

_FROM_SITES: Final = Arrival, Adoption, changes.Merging, changes.Piece, changes.Cleanup, changes.Revoked
_ENVELOPED: Final = frozenset((Seen, *_FROM_SITES))
_WRITES: Final = b"one head a batch"
"""A salt for the fingerprint of writes, to distinguish it from that of older releases.

Their digests covered all values, and one head per change.
"""

_IN_VERSIONS: Final = b"\x91" * 2
"""The levels around a value, which is stored in a version inside a list."""

_KEYS_AT_ONCE: Final = 1_000
"""How many keys to read at a time from a table on disk."""

_NO_VERSIONS: Final = encode_value(())

_ENVELOPES: Final[msgspec.msgpack.Decoder[_Envelope]] = msgspec.msgpack.Decoder(_Envelope)


class SiteMachine(KeyedMachine[Any, Any, Any]):
    """A keyed machine whose state holds the current versions of each value.

    `service` and `site` identify it. With `merge`, concurrent versions are read as one value. The log records whether
    there is a merge function, so one can be added later. Other arguments are those of `KeyedMachine`.
    """

    def __init__(
        self,
        name: str,
        *,
        service: str,
        site: str,
        merge: Merge | None,
        value: Any,
        apply: Apply,
        check: Callable[[Mapping[str, Any]], None] = lambda _: None,
        failed: Callable[[Mapping[str, Any], Entry[Any], str], Applied[Any] | None] | None = None,
        shown: Apply | None = None,
        table: MutableMapping[str, bytes] | None = None,
        settings: bytes = b"",
        place: PartitionId | None = None,
        **others: Any,
    ) -> None:
        self._service = service
        self._partition = 0 if place is None else place.partition
        self._site = site
        self.merge = merge
        self._clock_of: Known | None = None
        self._is_clock_known = False
        self._clock = VectorClock()
        self._change = msgspec.msgpack.Decoder(
            cast("type[changes.Change[Any]]", GenericAlias(changes.Change, (value,)))
        )

        def instead(_: Mapping[str, Any], entry: Entry[Any], error: str) -> Applied[Any] | None:
            if failed is None or isinstance(entry.command, _FROM_SITES):
                return None
            own, seen = self._opened(entry)
            answered = failed(self._seen_by_apply, own, error)
            return None if answered is None else _with_seen(answered, seen)

        self._value = msgspec.msgpack.Decoder(value)
        self._whole = msgspec.msgpack.Decoder(cast("type[changes.State[Any]]", GenericAlias(changes.State, (value,))))
        versions = GenericAlias(tuple, (GenericAlias(Version, (value,)), ...))
        self._versions: msgspec.msgpack.Decoder[Versions] = msgspec.msgpack.Decoder(cast("type[Versions]", versions))
        self._has_function = merge is not None and merge is not newest
        super().__init__(
            name,
            value=Union[versions, Known, bytes],  # noqa: UP007 - made of a type that is known only now
            apply=self._at_site(apply),
            check=lambda state: check(self._values_of(state)),
            failed=None if failed is None else instead,
            shown=shown and self._at_site(shown),
            table=table,
            settings=rule_with(merge, settings),
            place=place,
            **others,
        )
        self._decode_request = self._decoded
        if self.shape.writes:
            self.shape = msgspec.structs.replace(self.shape, writes=checksum(self.shape.writes, _WRITES))
        self._begin(b"", 0)

    rewind: Any = None
    """Disabled: sites order versions by time, so time can't be set back."""

    keep: Any = None
    """Disabled: splitting a partition would require all sites to split at the same moment."""

    @property
    def clock(self) -> VectorClock:
        """A consistency token that covers every change applied at this site."""
        if not self._is_clock_known:
            # A state on disk gives another object each time, and every answer has a token.
            known, self._is_clock_known = self._state.get(KNOWN), True
            if known is not None and known != self._clock_of:
                self._clock_of, self._clock = known, changes.token_of(self._service, known.clock())
        return self._clock

    @property
    def values(self) -> Mapping[str, Any]:
        """Return the state as the service's own functions see it."""
        return self._values_of(self._state)

    def missing(self, token: Mapping[str, int]) -> Sequence[str]:
        """Return the sites whose changes `token` includes but this site has not yet applied."""
        wanted = changes.clock_in(self._service, token, partition=self._partition)
        if not wanted:
            return []
        known = self._state.get(KNOWN)
        clock = {} if known is None else known.clock()
        return sorted({changes.site_of(site) for site, number in wanted.items() if number > clock.get(site, 0)})

    def vet(self, command: bytes) -> None:
        """Raise Rejected unless the command is valid for this machine."""
        if command[:1] == ENVELOPE:
            try:
                told = _ENVELOPES.decode(command[1:])
                if isinstance(told, Arrival):
                    for change in told.changes:
                        self._change.decode(change)
                if isinstance(told, Arrival | Adoption | changes.Merging):
                    for _, value in told.merged or ():
                        self._versions.decode(value or _NO_VERSIONS)
                if not isinstance(told, Seen):
                    return
            except (ValueError, RecursionError) as error:
                raise Rejected(f"{self.name} can't read what another site sent: {error}") from error
            command = told.command
        super().vet(command)

    def read(self, query: bytes) -> bytes:
        """Answer a query from a caller or from another site."""
        if query == changes.ASK_KNOWN:
            return encode_value(self._state.get(KNOWN))
        if query == changes.ASK_REVOKED:
            kept = keys_after(self._state, REVOKED, limit=changes.REVOKED_MAX)
            return encode_value([self._state[key] for key in kept if key.startswith(REVOKED)])
        if query == changes.ASK_PIECES:
            wholes = {key.removeprefix(PIECE).partition(":")[0] for key in _keys_with(self._state, PIECE)}
            return encode_value([bytes.fromhex(whole) for whole in sorted(wholes)])
        if query.startswith(changes.ASK_VERSIONS):
            key = query.removeprefix(changes.ASK_VERSIONS).decode()
            return encode_value(() if key[:1] == OWN else self._state.get(key, ()))
        if query.startswith(changes.ASK_MERGED):
            return encode_value(self._merged_for(query.removeprefix(changes.ASK_MERGED)))
        if query.startswith(changes.ASK_UNMERGED):
            return encode_value(self._unmerged(query.removeprefix(changes.ASK_UNMERGED).decode()))
        if query.startswith(changes.ASK_STATE):
            return self._lacked_by(msgspec.msgpack.decode(query.removeprefix(changes.ASK_STATE), type=dict[str, int]))
        if query.startswith(changes.ASK_CONFLICTS):
            after = CONFLICT + query.removeprefix(changes.ASK_CONFLICTS).decode()
            marks = keys_after(self._state, after, limit=changes.CONFLICTS_MAX) if self.merge is None else ()
            return encode_value([mark.removeprefix(CONFLICT) for mark in marks if mark.startswith(CONFLICT)])
        return super().read(query)

    def keys(self, *, after: str | None, limit: int) -> Iterator[Sequence[str]]:
        """List the keys that have a value, yielding between steps."""
        values = self._values_of(self._state)
        found = [""] if after is None and "" in values else []
        after = max(after or "", LAST_OWN)
        while True:
            page: Sequence[str] = ()
            for page in super().keys(after=after, limit=limit):  # noqa: B007 - the last one counts
                yield found
            found += [key for key in page if key in values]
            if len(page) < limit or len(found) >= limit:
                yield found[:limit]
                return
            after = page[-1]

    def apply(self, batch: Batch) -> Outcome:
        """Apply a batch of local commands and changes from other sites."""
        self._is_clock_known = False
        self._begin(batch.settings, batch.time_ns, batch.messages)
        return super().apply(msgspec.structs.replace(batch, settings=self._rule.settings))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        super().load(parts)
        self._is_clock_known = False

    def _begin(self, settings: bytes, time_ns: int, messages: Sequence[Received] = ()) -> None:
        """Set up the state for a batch: its time, and the merge rule of the program that wrote it."""
        self._time_ns, self._messages = time_ns, messages
        self._rule = rule_in(settings)
        self._merge_by = merge_by(self._rule, self.merge)
        self._seen_by_apply: Values[Any] = Values(self._state, self._merge_by)
        self._go_on_from(self._state.get(KNOWN) or Known(self._name_at(time_ns)))

    def _go_on_from(self, known: Known) -> None:
        """Continue numbering and hash-chaining this site's changes from its latest one in `known`."""
        self._known_before, self._given_at = known, known.own
        self._last, self._clock_now = known.head(known.own), known.clock()

    def _known_now(self) -> Known:
        """Return the replication state, including the changes made so far in this batch."""
        known, last = self._known_before, self._last
        return known if known.head(known.own) == last else known.with_own(last)

    def _answer_all(self, batch: Batch) -> None:
        super()._answer_all(batch)
        known = self._known_now()
        if known is not self._known_before:
            values = self._value_store
            # It has immutable parts only, so it need not be read back.
            encoded, kept = (encode_value(known), known) if values.is_plain else values.checked(KNOWN, known)
            values.put_all([(KNOWN, encoded, kept)])

    def _do(self, applied: Applied[Any]) -> bytes:
        """Store a command's result. The writes of a local command become this site's next change."""
        try:
            writes = applied.writes
        except AttributeError as error:
            self._explain_result(applied, error)
            raise
        if not writes:
            return super()._do(applied)
        if type(applied) is _FromSites:
            reply = super()._do(applied)
            if KNOWN in writes:
                self._go_on_from(cast(Known, writes[KNOWN]))
            return reply
        seen = applied.seen if type(applied) is _Seeing else None
        values = self._value_store
        plain = self._plainly(writes) if values.is_plain and seen is None else None
        resolved, refusal = ({}, None) if plain is not None else self._resolved(writes, seen)
        if refusal is not None:
            return super()._do(refusal)
        own, last, time_ns, clock = self._given_at, self._last, self._time_ns, self._clock_now
        number = last.number + 1
        travels: dict[str, Any] = dict(writes) if plain is None else plain[0]
        change = encode_value(changes.Change(own, number, time_ns, last.checksum, clock, travels))
        if len(change) > CHANGE_BYTES_MAX:
            return super()._do(self._refused(Refusal(change_bytes=len(change)), too_large(len(change))))
        if plain is None or applied.effects or type(values) is not MemoryValues:
            versions = {key: (Version(own, number, time_ns, value),) for key, value in writes.items()}
            written = len(values.written)
            reply = super()._do(Applied(applied.reply, {**versions, **resolved}, applied.effects))
            # The checksum of the change, which is in what is known of all sites, stands for all that it writes.
            values.omit_written(written)
        else:
            try:
                reply, put = encode_value(applied.reply), values.put_unencoded
            except UNWRITABLE as error:
                self._explain_result(applied, error)
                raise
            for key, value in plain[1]:
                put(key, (Version(own, number, time_ns, value),))
        # As `_keep_effects` does, which finds out first what kind of effect it is.
        self._events.append(Event(changes.CHANGED, f"{own}:{number}", change))
        self._published_by.append(-self._firing or len(self._replies) + 1)
        self._last, clock[own] = changes.Head(own, number, checksum(change)), number
        return reply

    def _plainly(self, writes: Mapping[str, Any]) -> tuple[dict[str, msgspec.Raw], list[tuple[str, Any]]] | None:
        """Encode and read back writes on a fast path, in a third of the time of `KeyedMachine._do`.

        Returns None if a key has several versions, or a value needs the slow path.
        """
        state, decode, is_exact = self._state, self._value.decode, self._is_exact
        travel: dict[str, msgspec.Raw] = {}
        values: list[tuple[str, Any]] = []
        try:
            for key, value in writes.items():
                if key[:1] == OWN or len(state.get(key, ())) > 1:
                    return None
                encoded = encode_value(value)
                if len(encoded) + len(_IN_VERSIONS) > VALUE_NESTING_MAX:
                    check_value_nesting(_IN_VERSIONS + encoded, self._value)
                travel[key] = msgspec.Raw(encoded)
                values.append((key, value if is_exact or value is None else decode(encoded)))
        except UNWRITABLE:
            return None
        return travel, values

    def _answered(self, query: bytes, state: Mapping[str, Any]) -> bytes:
        return super()._answered(query, self._values_of(state))

    def _decoded(self, command: bytes) -> Any:
        return _ENVELOPES.decode(command[1:]) if command[:1] == ENVELOPE else self._known.decode(command)

    def _values_of(self, state: Mapping[str, Any]) -> Values[Any]:
        return Values(state, self.merge)

    def _at_site(self, apply: Apply) -> Apply:
        """Wrap a service's `apply` so that it also handles the commands between sites."""

        def applied(state: Mapping[str, Any], entry: Entry[Any]) -> Applied[Any]:
            command = entry.command
            if type(command) not in _ENVELOPED:
                return apply(self._seen_by_apply, entry)
            match command:
                case Seen():
                    own, seen = self._opened(entry)
                    return _with_seen(apply(self._seen_by_apply, own), seen)
                case Arrival():
                    return self._merged(state, self._arrived(state, self._known_now(), command), command)
                case Adoption():
                    return self._merged(state, self._adopted(state, self._known_now(), command), command)
                case changes.Merging():
                    merged, taken = _given(state, command)
                    return _FromSites(None, {**taken, **self._merged_again(state, merged or ())})
                case changes.Cleanup(wholes):
                    pieces = [key for whole in wholes for key in _keys_with(state, _pieces(whole))]
                    return _FromSites(None, dict.fromkeys(pieces))
                case changes.Revoked(authority, listed):
                    return _FromSites(None, {REVOKED + authority.hex(): listed})
            piece: changes.Piece = command
            return _FromSites(None, {_piece(piece.state, piece.number): piece.content})

        # The machine takes the rules to be those of this module.
        applied.__module__ = module_of(apply)
        return applied

    def _opened(self, entry: Entry[Any]) -> tuple[Entry[Any], Sequence[str] | None]:
        """Unwrap a `Seen` entry, and return the plain entry with the versions that its caller has seen."""
        command = entry.command
        if not isinstance(command, Seen):
            return entry, None
        return msgspec.structs.replace(entry, command=self._known.decode(command.command)), command.versions

    def _name_at(self, time_ns: int) -> str:
        """Return the name that this site's changes carry, if its first change is made at `time_ns`."""
        return changes.own_name(self._site, time_ns, self._partition)

    def _resolved(
        self, writes: Mapping[str, Any], seen: Sequence[str] | None
    ) -> tuple[Mapping[str, Any], Applied[Any] | None]:
        """Return the writes that clear the conflicts a command resolves, and a refusal or None.

        The command is refused if it would replace versions that its caller has not seen.
        """
        state, merge = self._state, self._merge_by
        resolved: dict[str, Any] = {}
        conflicts: list[str] = []
        unseen: list[str] = []
        for key in writes:
            if key[:1] == OWN:
                raise ValueError(f"Invalid key {key!r}. Use one that does not begin with a null character.")
            present: Versions = state.get(key, ())
            if len(present) < 2 and seen is None:
                continue
            if unseen_of(key, present, seen, merge):
                unseen.append(key)
            if is_conflict(present, None):
                conflicts.append(key)
                resolved[CONFLICT + key] = None
                if MERGED + key in state:
                    resolved[MERGED + key] = None
        if not unseen:
            return resolved, None
        # The next try has to name all of them, also those that this one has named.
        problem = f"Several sites have changed {unseen[0]!r}, and nobody has decided between their versions."
        named = {*unseen, *conflicts} if merge is None else unseen
        return resolved, self._refused(Refusal(tuple(sorted(named))), problem)

    def _refused(self, refusal: Refusal, problem: str) -> Applied[Any]:
        """Return the refusal of a command that its caller must change.

        A timer or message has no such caller, so it raises `problem` instead and is dead-lettered.
        """
        # What has no reply yet is being applied. A timer that is tried again is a message without a sender.
        message = next(iter(self._messages[len(self._replies) :]), None)
        if self._firing or (message is not None and (message.sender or self._rule.keeps_timers)):
            raise ValueError(problem)
        return Applied(msgspec.Raw(REFUSED + encode_value(refusal)))

    def _arrived(self, state: Mapping[str, Any], known: Known, arrival: Arrival) -> Applied[Any]:
        """Apply the new changes, stopping at the first whose causes are missing.

        With seals, apply all or none.
        """
        heads = {each.site: each for each in known.heads}
        kept: dict[str, Any] = {}
        events: list[Publish] = []
        problem = ""
        for encoded in arrival.changes:
            change = self._change.decode(encoded)
            problem = changes.problem_with(change, encoded, heads)
            if problem:
                break
            if change.number <= heads.get(change.site, changes.NO_HEAD).number:
                continue
            for key, value in change.writes.items():
                present: Versions = kept[key] if key in kept else state.get(key, ())
                version = Version(change.site, change.number, change.time_ns, value)
                kept[key] = versions = with_version(present, version, seen=change.seen)
                kept.update(self._mark(key, present, versions))
            heads[change.site] = changes.Head(change.site, change.number, checksum(encoded))
            events.append(_event(change.site, change.number, encoded))
        applied = len(events)
        if arrival.seals and problem:
            return _FromSites(changes.Arrived(0, problem))
        if arrival.seals and events:
            events.append(Publish(changes.SEALED, "", arrival.seals))
        known = known.with_heads(heads.values())
        kept[KNOWN] = known if problem else known.with_feed(arrival.feed, arrival.through)
        return _FromSites(changes.Arrived(applied, problem), kept, events)

    def _merged(self, state: Mapping[str, Any], applied: Applied[Any], command: Arrival | Adoption) -> Applied[Any]:
        """Add `merge` results to the writes of replicated changes or state. Refuse all if one result is missing."""
        merged, taken = _given(state, command)
        writes = cast("Mapping[str, Versions]", applied.writes)
        kept = {**writes, **taken}
        if merged is None or not self._rule.has_function:
            return _FromSites(applied.reply, kept, applied.effects)
        given = dict(merged)
        for key, versions in writes.items():
            if key[:1] == OWN:
                continue
            if not needs_merge(versions):
                if MERGED + key in state:
                    kept[MERGED + key] = None
            elif given.get(key) != b"":
                value = self._versions.decode(given[key]) if key in given else ()
                if not value or value[0].site != names_of(versions):
                    return _FromSites(None, taken)
                kept[MERGED + key] = value
        return _FromSites(applied.reply, kept, applied.effects)

    def _merged_again(self, state: Mapping[str, Any], merged: Sequence[changes.Merged]) -> Mapping[str, Any]:
        """Return writes for the merged values whose source versions are still current."""
        values = {key: self._versions.decode(value) for key, value in merged if value}
        return {MERGED + key: value for key, value in values.items() if value[0].site == names_of(state.get(key, ()))}

    def _merged_for(self, command: bytes) -> Sequence[changes.Merged]:
        """Compute the `merge` results that an encoded `Arrival` or `Adoption` command needs."""
        told = _ENVELOPES.decode(command)
        arrives = self._arrived if isinstance(told, Arrival) else self._adopted
        known = self._state.get(KNOWN) or Known("")
        writes = cast("Mapping[str, Versions]", arrives(self._state, known, cast(Any, told)).writes)
        return [(key, self._merged_of(each)) for key, each in writes.items() if key[:1] != OWN and needs_merge(each)]

    def _unmerged(self, after: str) -> tuple[Sequence[changes.Merged], str]:
        """Return the merged values that are missing or outdated, and the last key examined."""
        marks = keys_after(self._state, CONFLICT + after, limit=changes.CONFLICTS_MAX) if self._has_function else ()
        keys = [mark.removeprefix(CONFLICT) for mark in marks if mark.startswith(CONFLICT)]
        if not keys:
            return (), ""
        merged = [(key, self._merged_of(self._state[key])) for key in keys if needs_merge(self._state[key])]
        kept = {key: self._state.get(MERGED + key, ()) for key in keys}
        return [(key, value) for key, value in merged if value and value != encode_value(kept[key])], keys[-1]

    def _merged_of(self, versions: Versions) -> bytes:
        """Merge versions and encode the result, or return empty bytes if the service's function fails."""
        try:
            return encode_value(as_merged(versions, value_of(versions, self.merge)))
        except Exception:  # noqa: BLE001 - who reads the key is told
            return b""

    def _mark(self, key: str, before: Versions, after: Versions) -> Mapping[str, Any]:
        """Return the write that sets or clears a key's conflict marker.

        It does not depend on `merge`, because a service may get one later.
        """
        if is_conflict(after, None):
            return {CONFLICT + key: ()}
        return {CONFLICT + key: None} if is_conflict(before, None) else {}

    def _lacked_by(self, clock: Mapping[str, int]) -> bytes:
        """Return the encoded state, limited to keys with versions that a site with `clock` lacks."""
        lacked = [
            (key, versions)
            for key, versions in self._state.items()
            if key[:1] != OWN and any(each.number > clock.get(each.site, 0) for each in versions)
        ]
        return encode_value(changes.State(self._state[KNOWN].heads if KNOWN in self._state else (), lacked))

    def _adopted(self, state: Mapping[str, Any], known: Known, adoption: Adoption) -> Applied[Any]:
        """Join a peer's state with the local one, atomically."""
        kept, content = _taken(state, adoption.state, adoption.pieces)
        if content is None:
            return _FromSites(changes.Arrived(0, "A part of the state is missing. It has to be sent again."), kept)
        there = self._whole.decode(content)
        heads = {each.site: each for each in known.heads}
        for head in there.heads:
            if head.number == heads.get(head.site, head).number and heads.get(head.site, head) != head:
                return _FromSites(changes.Arrived(0, changes.forked(changes.site_of(head.site), head.number)), kept)
        here, clock = known.clock(), {each.site: each.number for each in there.heads}
        for key, theirs in there.values:
            present: Versions = state.get(key, ())
            kept[key] = versions = joined(present, theirs, here, clock)
            kept.update(self._mark(key, present, versions))
        newer = [each for each in there.heads if each.number > here.get(each.site, 0)]
        known = known.with_heads(newer).with_feed(adoption.feed, adoption.through)
        kept[KNOWN] = msgspec.structs.replace(known, base=tuple(known.clock().items())) if newer else known
        return _FromSites(changes.Arrived(len(there.values)), kept)


class _FromSites(Applied[Any], frozen=True, gc=False):
    """The result of a command from another site. Its writes don't count as changes of this site."""


class _Seeing(Applied[Any], frozen=True, gc=False):
    """A command's result, with the names of the value versions that its caller has `seen`."""

    seen: Sequence[str] = ()


def _with_seen(applied: Applied[Any], seen: Sequence[str] | None) -> Applied[Any]:
    return applied if seen is None else _Seeing(applied.reply, applied.writes, applied.effects, seen)


def _given(
    state: Mapping[str, Any], command: Arrival | Adoption | changes.Merging
) -> tuple[Sequence[changes.Merged] | None, Mapping[str, None]]:
    """Return the `merge` results that a command carries, and the writes that delete their stored chunks."""
    if command.merged_in is None:
        return command.merged, {}
    taken, content = _taken(state, command.merged_in.whole, command.merged_in.count)
    return () if content is None else decode_value(content, tuple[changes.Merged, ...]), taken


def _taken(state: Mapping[str, Any], whole: bytes, pieces: int) -> tuple[dict[str, Any], bytes | None]:
    """Return the writes that delete a transfer's chunks, and its content, or None if a chunk is missing."""
    names = [_piece(whole, number) for number in range(pieces)]
    taken: dict[str, Any] = dict.fromkeys(name for name in names if name in state)
    content = b"".join([state[name] for name in taken])
    return taken, content if checksum(content) == whole else None


def _piece(whole: bytes, number: int) -> str:
    return f"{_pieces(whole)}{number:08}"


def _pieces(whole: bytes) -> str:
    """Return the key prefix of the chunks of the transfer with checksum `whole`."""
    return f"{PIECE}{whole.hex()}:"


def _keys_with(state: Mapping[str, Any], beginning: str) -> Sequence[str]:
    """Return the keys with the prefix `beginning`, in order."""
    if isinstance(state, dict):
        # To put all keys in order takes longer than to look at each.
        return sorted([key for key in state if key.startswith(beginning)])
    found: list[str] = []
    page: Sequence[str] = [beginning]
    while page:
        page = [key for key in keys_after(state, page[-1], limit=_KEYS_AT_ONCE) if key.startswith(beginning)]
        found += page
    return found


def _event(site: str, number: int, change: bytes) -> Publish:
    return Publish(changes.CHANGED, f"{site}:{number}", msgspec.Raw(change))
