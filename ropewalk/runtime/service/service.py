"""The definition of a service: its name, machine, message types and partitioning.

    counters = Service.keyed("counters", commands=Add | Reset, value=int, apply=apply, key=lambda c: c.counter)

The same object is run inside a program, served over HTTP, simulated with faults and measured.

Checked by: tests/runtime/node/test_node.py
"""

import re
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from ropewalk.core.callers import Permission
from ropewalk.core.codec import VERSION_MAX
from ropewalk.core.keyed import Applied, Entry, Failed, KeyedMachine
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.core.machine import Machine
from ropewalk.core.partitioning import PartitionId, log_name, partition_of
from ropewalk.core.transaction_parts import failed_part
from ropewalk.errors import Failed as ProgramFailed
from ropewalk.errors import Rejected, RopewalkError, abridged, invalid
from ropewalk.runtime.service.arguments import as_text, check_whole
from ropewalk.runtime.service.definitions import check_functions, check_types
from ropewalk.runtime.service.handles import ServiceHandle, Types
from ropewalk.runtime.service.operations import Operation, check_needs
from ropewalk.runtime.service.panels import Show
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.ports.segment_store import SegmentStore, open_store

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

V = TypeVar("V")
C = TypeVar("C")
Q = TypeVar("Q")


class NoKey(Rejected):
    """A message has no key from which to determine its partition."""


async def _nothing(_: ServiceHandle, __: ServiceHandle) -> None:
    """Do nothing. This is the default task of a companion that only handles incoming messages."""


class Companion(msgspec.Struct, frozen=True):
    """A helper service with its own logs, which runs on the same nodes as its parent service.

    `follow(node, own)` gets the handles of the parent and the companion, and runs as long as the node does. It reads
    the events of `node`, and stores its cursor in `own`. In a cluster, only the leader of the companion's first
    partition runs it. `on_every_node` is called alike, but on all nodes, and is cancelled while they still serve.
    """

    service: Service
    follow: Callable[[Any, Any], Coroutine[Any, Any, None]] = _nothing
    on_every_node: Callable[[Any, Any], Coroutine[Any, Any, None]] | None = None


class Service(msgspec.Struct, frozen=True):
    """The definition of a service that a node runs.

    - `machine` builds one partition's machine. `key` returns the key of a command or query.
    - `operations` are its HTTP operations, in addition to those of every typed service.
    - `followers` are its companions.
    - `has_holds` says that it can take part in transactions: its machine answers guarded queries (`core.keyed`).
    - `join` combines all partitions' responses to a query without a key (`runtime.service.scatter_gather`).
    - `shows_events` lets others subscribe to its events over HTTP.
    - `events_kept` says how long its events are retained on disk. The default is seven days. They also stay
      until its known readers have passed them: see `ropewalk.core.event_readers`.
    - `panel` produces its page in the console, and `private` names fields that no page shows.
    - `needs` has the permissions of its generated routes, by command or query type, or one for all of them. The
      default is `write` for commands, and `read` for queries and `/state`.
    - `extensions` are the values that features have attached: see `ropewalk.runtime.service.extensions`.

    `sagas` and `plan` hold the extensions of those names. A new feature gets no field.
    """

    name: str
    machine: Callable[[SegmentStore, PartitionId], Machine]
    types: Types | None = None
    key: Callable[..., str] = lambda _: ""
    partitions: int = 1
    operations: Sequence[Operation] = ()
    followers: Sequence[Companion] = ()
    has_holds: bool = False
    sagas: Sequence[Any] = ()
    plan: Callable[[Any], msgspec.Struct | None] = lambda _: None
    join: Callable[[Any, Sequence[Any]], object] | None = None
    events_kept: EventsKept | None = None
    panel: Show | None = None
    private: Collection[str] = ()
    shows_events: bool = True
    extensions: Mapping[str, object] = {}
    needs: Permission | Mapping[type, Permission] = {}

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not _NAME.fullmatch(self.name):
            raise Rejected(
                f"Invalid service name {abridged(self.name)}. Use up to 64 letters, digits, dots, dashes and "
                "underscores, beginning with a letter or a digit."
            )
        if type(self.partitions) is not int or not 1 <= self.partitions <= PARTITIONS_MAX:
            raise Rejected(f"{self.name} has {abridged(self.partitions)} partitions. Use 1 to {PARTITIONS_MAX}.")
        if not callable(self.machine):
            raise invalid("machine", self.machine, "a function from a SegmentStore and a PartitionId to a machine")
        if not isinstance(self.events_kept, EventsKept | None):
            raise invalid("events_kept", self.events_kept, "an EventsKept, or None")
        for needs in self.needs.values() if isinstance(self.needs, Mapping) else [self.needs]:
            check_needs(needs)
        check_functions(self.name, machine=self.machine, key=self.key, plan=self.plan, join=self.join)

    @staticmethod
    def keyed(
        name: str,
        *,
        commands: object,
        value: object,
        apply: Callable[[Mapping[str, V], Entry[C]], Applied[V]],
        key: Callable[..., str] | None = None,
        reply: object = object,
        queries: object | None = None,
        answer: Callable[[Mapping[str, V], Q], object] | None = None,
        join: Callable[[Q, Sequence[Any]], object] | None = None,
        check: Callable[[Mapping[str, V]], None] = lambda _: None,
        held_by: Callable[[V], Iterable[str]] | None = None,
        messages: object | None = None,
        partition_key: Callable[[str], str | None] = lambda key: key,
        version: int = 1,
        partitions: int = 1,
        on_disk: bool = False,
        cached: bool = False,
        failed: Failed[V, C] | None = None,
        settings: bytes = b"",
        operations: Sequence[Operation] = (),
        shown: Callable[[Mapping[str, V], Entry[C]], Applied[V]] | None = None,
        events_kept: EventsKept | None = None,
        vet: Callable[[C], None] = lambda _: None,
        exact: bool = False,
        group: Callable[[V], str | None] | None = None,
        rewound: Callable[[V, int], V] | None = None,
        holds_timers_from: int | None = None,
        needs: Permission | Mapping[type, Permission] | None = None,
    ) -> Service:
        """Create a service from a pure `apply` function: see `ropewalk.core.keyed`.

        - `key` returns a message's key. Without it, everything is in one partition.
        - `join(query, answers)` combines all partitions' responses to a query that lacks the field that `key` reads.
        - `partition_key` maps a state key to the key that selects its partition, or to None if all partitions have
          it.
        - `held_by` returns the ids of the transactions that hold part of a value.
        - `on_disk` stores the state only in an ordered store, and not also in a dict, for state that outgrows memory.
        - `cached`, with `on_disk` and `exact`, keeps recently used values decoded; mutable ones only after a write.
        - `settings` are recorded in the log, so that a replay knows the settings that each record was written with.
        - `failed` produces the result of a command that raises.
        - `operations` are additional HTTP operations.
        - `shown` applies the log for readers if the program lacks a part that `apply` needs.
        - `vet` raises Rejected for a caller's invalid command, before it is written.
        - `exact` promises that the values `apply` writes equal their decoded form, which saves decoding them.
        - `group` returns a value's group, so that `ropewalk.core.keyed_state.state.keys_in` can find a group without
          a full scan.
        - `rewound(value, by_ns)` moves a value's deadlines earlier, for `ropewalk rewind`. It is replayed like
          `apply`.
        - `holds_timers_from` is the first `version` whose timers wait until restored data is resumed.
        - `needs` sets permissions under access control: `{Reset: "operate"}`, or one for all generated routes.

        Raises Rejected if there are several partitions and no `key`, a function is async, or a type can't be stored.
        """
        if not isinstance(name, str):
            raise invalid("service name", name, "a text")
        if apply is None:
            raise invalid("apply", apply, "a function")
        check_functions(name, apply=apply, answer=answer, check=check, held_by=held_by, partition_key=partition_key)
        check_functions(name, failed=failed, shown=shown, vet=vet, group=group, rewound=rewound)
        check_types(name, commands=commands, value=value, reply=reply, queries=queries, messages=messages)
        check_whole("version", version, least=0, most=VERSION_MAX)
        if holds_timers_from is not None:
            check_whole("holds_timers_from", holds_timers_from, least=0, most=version)
        if cached and not (on_disk and exact):
            raise Rejected(f"{name} has `cached`, which needs `on_disk` and `exact`.")
        if settings and not isinstance(settings, bytes):
            raise invalid("settings", settings, "bytes")
        if isinstance(partitions, int) and partitions > 1 and key is None:
            raise Rejected(
                f"{name} has {partitions} partitions, so it needs `key`, which says what a command is about."
            )

        def machine(
            shelf: SegmentStore, place: PartitionId, *, kind: Callable[..., Machine] = KeyedMachine, **others: object
        ) -> Machine:
            if kind is KeyedMachine:
                # A site has several versions of a value in one place, which are in no group.
                others["group"] = group
                others["rewound"] = rewound
                others["cached"] = cached
                others["holds_timers_from"] = holds_timers_from
            return kind(
                name,
                commands=commands,
                value=value,
                apply=apply,
                queries=str if queries is None else queries,
                answer=answer,
                check=check,
                held_by=held_by,
                messages=messages,
                place=place,
                home=partition_key,
                key=key or (lambda _: ""),
                version=version,
                stores=partial(open_store, shelf),
                on_disk=on_disk,
                failed=failed or (failed_part if held_by is not None else None),
                settings=settings,
                reply=reply,
                shown=shown,
                vet=vet,
                exact=exact,
                **others,
            )

        types = Types(commands, value, reply, queries, messages)
        return Service(
            name,
            machine,
            types,
            key or (lambda _: ""),
            partitions,
            operations,
            has_holds=held_by is not None,
            join=join,
            events_kept=events_kept,
            needs=needs or {},
        )

    def partition_of(self, key: str) -> int:
        """Return the number of the partition that holds `key`."""
        return partition_of(key, self.partitions)

    def partition_about(self, message: object) -> int:
        """Return the partition of a command or query.

        Raises NoKey if it has no key, and Failed if `key` raises.
        """
        if self.partitions == 1:
            return 0
        lacks = "key"
        try:
            key: str | None = self.key(message)
            if type(key) is str:
                return self.partition_of(key)
            if key is not None:
                return self.partition_of(as_text(f"result of `key` of {self.name}:", key))
        except RopewalkError:
            raise
        except Exception as error:
            if not (isinstance(error, AttributeError) and error.obj is message):
                # Whatever the service's own `key` raises, or returns.
                what = f"`key` of {self.name} can't tell the partition of this {type(message).__name__}."
                raise ProgramFailed(
                    f"Internal error ({type(error).__name__}). {what} Nothing was changed."
                ) from error
            lacks = f"field {error.name!r}"
        raise NoKey(
            f"{type(message).__name__} has no {lacks}, which decides among the {self.partitions} "
            f"partitions of {self.name}."
        )

    def log_of(self, key: str) -> str:
        """Return the log name of the partition that holds `key`."""
        return log_name(self.name, self.partition_of(key))

    def together(self) -> Iterator[Service]:
        """Yield this service and all its companions, recursively."""
        yield self
        for each in self.followers:
            yield from each.service.together()

    @property
    def places(self) -> Sequence[PartitionId]:
        """The ids of the service's partitions, in order."""
        return [PartitionId(self.name, number, self.partitions) for number in range(self.partitions)]
