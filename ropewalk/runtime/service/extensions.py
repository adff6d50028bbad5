"""The extension point of a service: a feature attaches operations, companions, and values under its own keys.

    QUOTA: ExtensionKey[int] = ExtensionKey("shop.quota", default=0)

    shop = extend(shop, QUOTA.to(100), operations=quota_operations, companions=[Companion(usage, count)])
    QUOTA.of(shop)      # 100

A feature defines its keys itself, so `Service` needs no field for it. The keys in this module are the hooks: those
that the node, its server or other features read.

Promise:    a key that is also a field of `Service` has that field's value, whichever of the two was set.
Checked by: tests/runtime/service/test_extensions.py
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Final, NamedTuple, cast

import msgspec

from ropewalk.errors import invalid
from ropewalk.runtime.service.handles import ReadDecided
from ropewalk.runtime.service.operations import Operation
from ropewalk.runtime.service.service import Companion, Service

_FIELDS: Final = frozenset({"sagas", "plan"})
"""The extension keys that are stored in `Service` fields of the same name, since the constructor takes them."""


class Extension(NamedTuple):
    """An extension key's name and its value, as returned by `ExtensionKey.to`."""

    name: str
    value: object


class ExtensionKey[T]:
    """A typed key under which a feature attaches a value to services.

    Prefix its name with your package's name.
    """

    def __init__(self, name: str, *, default: T) -> None:
        self.name = name
        self.default = default

    def to(self, value: T) -> Extension:
        """Return the argument of `extend` that sets this key to `value`."""
        return Extension(self.name, value)

    def of(self, service: Service) -> T:
        """Return a service's value for this key, or the default."""
        if self.name in _FIELDS:
            return cast(T, getattr(service, self.name))
        return cast(T, service.extensions.get(self.name, self.default))


def extend(
    service: Service,
    *extensions: Extension,
    operations: Iterable[Operation] = (),
    companions: Iterable[Companion] = (),
) -> Service:
    """Return the service with these keys set, and with `operations` and `companions` after its own."""
    fields: dict[str, object] = {}
    values = dict(service.extensions)
    for extension in extensions:
        if not isinstance(extension, Extension):
            raise invalid("extension", extension, "a key with its value, such as KEY.to(value)")
        (fields if extension.name in _FIELDS else values)[extension.name] = extension.value
    if operations:
        fields["operations"] = [*service.operations, *operations]
    if companions:
        fields["followers"] = [*service.followers, *companions]
    return msgspec.structs.replace(service, extensions=values, **fields)


PLAN: Final = ExtensionKey[Callable[[Any], msgspec.Struct | None]]("plan", default=lambda _: None)
"""A function that returns a command to write before a caller's command, or None."""

READ_DECIDED: Final = ExtensionKey[ReadDecided | None]("read_decided", default=None)
"""The function for Strong reads of transaction participants. It is set on their coordinator."""

SERVERS: Final = ExtensionKey[Mapping[str, Callable[[Any], AbstractAsyncContextManager[str]]]]("served", default={})
"""Extra servers to run while a node serves only this service over HTTP.

Each is called with the node, and yields its address.
"""

WORKER_SERVERS: Final = ExtensionKey[frozenset[str]]("ropewalk.worker_servers", default=frozenset())
"""The names of the `SERVERS` that every worker of a node may open. Any other makes `--workers` an error."""

ACCESS_OPERATIONS: Final = ExtensionKey[Callable[[Any], Iterable[Operation]]](
    "ropewalk.access_operations", default=lambda _: ()
)
"""A function that returns a service's routes below `/access`, given the `AccessFolder`.

They exist only under access control, and are not in the OpenAPI document.
"""

NOTE_BACKUP: Final = ExtensionKey[Callable[[Any, Any], Awaitable[None]] | None]("note_backup", default=None)
"""A function that is awaited with the node and the request before a full backup is served over HTTP."""

BACKUP_BLOBS: Final = ExtensionKey[Callable[[Any], AbstractContextManager[Any]] | None](
    "ropewalk.backup_blobs", default=None
)
"""A function of the node that yields the service's `BackupBlobs`, and deletes none of them until its block ends.

A restore puts them into the folder `blobs` of the engine's folder.
"""

BACKUP_OMITS: Final = ExtensionKey[tuple[str, ...]]("ropewalk.backup_omits", default=())
"""What a service needs besides its backup, such as a key file. `ropewalk backup` and `restore` name it."""

CALLED_WORKERS: Final = ExtensionKey[Sequence[int]]("ropewalk.called_workers", default=())
"""The workers over which the calls of a single partition are to be spread, if its leader is not the best place."""

IS_APP: Final = ExtensionKey[bool]("ropewalk.is_app", default=False)
"""True for an `App`, whose backup can be read without its code."""

SITE: Final = ExtensionKey[str]("site", default="")
"""This site's name, if the service runs at several: see `ropewalk.replication.sites`."""

AT_SITE: Final = ExtensionKey[Callable[..., Service] | None]("at_site", default=None)
"""The function that configures a multi-site service for one site."""


class Definition(NamedTuple):
    """A service as its module defines it, and the site at which a node runs it, if any."""

    service: Service
    site: str = ""
    peers: tuple[str, ...] = ()


DEFINITIONS: Final = ExtensionKey[Sequence[Definition]]("ropewalk.definitions", default=())
"""The user's services that options have made this one from. The determinism check imports them again."""

ON_EVERY_NODE: Final = ExtensionKey[bool]("ropewalk.on_every_node", default=False)
"""True for a service whose partitions each node of a cluster keeps, however many nodes there are."""

HELD_TASK: Final = ExtensionKey[Callable[[Any], Coroutine[Any, Any, None]] | None]("ropewalk.held_task", default=None)
"""A task that each process of held data runs. It must have no effect outside, and return when the hold ends."""

FOLLOWS_WHILE_HELD: Final = ExtensionKey[bool]("ropewalk.follows_while_held", default=False)
"""True for a companion whose task also runs on held data, since reads need it.

Before the task sends anything outside, it must wait for `cluster.hold.released`.
"""

INTERNAL_EVENTS: Final = ExtensionKey[frozenset[str]]("ropewalk.internal_events", default=frozenset())
"""Event kinds that a feature uses internally. Webhooks send them only if requested by name."""

ACCESS_REFUSAL: Final = ExtensionKey[str]("ropewalk.access_refusal", default="")
"""The reason why a service, as it is configured, must not start under access control."""

MAY_BEGIN_EMPTY: Final = ExtensionKey[bool]("ropewalk.may_begin_empty", default=False)
"""True for a companion that older data and backups may lack, because an upgrade adds it.

Its parent's other logs must be able to rebuild it, or have sent it messages: then its loss is noticed.
"""

FALLBACK_OPERATIONS: Final = ExtensionKey[Sequence[Operation]]("ropewalk.fallback_operations", default=())
"""Default operations. A service's own operation with the same method and path replaces one."""

START_CHECK: Final = ExtensionKey[Callable[[Any, Any, Any], Awaitable[None]] | None](
    "ropewalk.start_check", default=None
)
"""A function that is awaited with a service's recovered partitions and the engine, before they take any request.

Its third argument has the other services' partitions that already run here. It raises Rejected to refuse the start.
"""

QUERY_RUNNER: Final = ExtensionKey[Callable[[Any, Any], Any] | None]("ropewalk.query_runner", default=None)
"""A factory of `LocalPartition.run_query`. It gets the replica, and a function that returns a partition by number."""

NEW_COMPANIONS: Final = ExtensionKey[Callable[[Any], Sequence[str]]]("ropewalk.new_companions", default=lambda _: ())
"""A function that tells from a service's recovered partitions which of its companions have never run.

Those may begin empty without a warning.
"""

BEFORE_SERVING: Final = ExtensionKey[Callable[[Any], Awaitable[None]] | None]("ropewalk.before_serving", default=None)
"""A function of the node, awaited once all partitions run, and before the node serves or runs jobs."""

BEFORE_START: Final = ExtensionKey[Callable[[Sequence[Service]], None]](
    "ropewalk.before_start", default=lambda _: None
)
"""A function that is called with all services and companions of a node, before any of them starts."""

WHILE_OPEN: Final = ExtensionKey[Callable[[Any], AbstractContextManager[object]] | None](
    "ropewalk.while_open", default=None
)
"""A function of the service's node, whose context manager is entered before any background task begins."""

LEADER_TASK: Final = ExtensionKey[Callable[[Any], Coroutine[Any, Any, None]] | None](
    "ropewalk.leader_task", default=None
)
"""A task that gets the service's node, and runs where its first partition is led. It is restarted after errors."""

ADDED_LEADER_TASKS: Final = ExtensionKey[tuple[Callable[[Any], Coroutine[Any, Any, None]], ...]](
    "ropewalk.added_leader_tasks", default=()
)
"""Tasks like `LEADER_TASK` that a node's options add. Each fails and restarts on its own."""

UPKEEP_TASK: Final = ExtensionKey[Callable[[Any], Coroutine[Any, Any, None]] | None](
    "ropewalk.upkeep_task", default=None
)
"""A task like `PROCESS_TASK` that has no effect outside the node's data, and so also runs while that is held."""

PROCESS_TASK: Final = ExtensionKey[Callable[[Any], Coroutine[Any, Any, None]] | None](
    "ropewalk.process_task", default=None
)
"""A task like `LEADER_TASK` that runs in each process, for the partitions that it leads."""

SHARDED_WITH: Final = ExtensionKey[str]("ropewalk.sharded_with", default="")
"""The app whose partition N runs where partition N + 1 of this companion does, once that has been opened."""

SHARD_OF: Final = ExtensionKey[Callable[[Any], int] | None]("ropewalk.shard_of", default=None)
"""Returns the partition of such a companion that a command or query names, or 0."""

AFTER_ARCHIVE: Final = ExtensionKey[Callable[[Any, int], Awaitable[None]] | None](
    "ropewalk.after_archive", default=None
)
"""A function of a partition's leader and a new position that the archive can restore. It is retried after errors."""

RELEASE_TIMERS: Final = ExtensionKey[Callable[[Any], Awaitable[bool]] | None]("ropewalk.release_timers", default=None)
"""A function of the node that ends the hold which a restore has written into its logs, and says if there was one."""

PurgeHook = Callable[[Any], Awaitable[None]]
"""A function that is awaited with the service's node, on every node. If it raises, the purge fails."""

BEFORE_PURGE: Final = ExtensionKey[tuple[PurgeHook, ...]]("ropewalk.before_purge", default=())
"""Hooks that run before a purge forgets events. A reader of those events can catch up here."""

DURING_PURGE: Final = ExtensionKey[tuple[PurgeHook, ...]]("ropewalk.during_purge", default=())
"""Hooks that delete more by commands, once a purge can no longer be refused and before the stores are rewritten."""

AFTER_PURGE: Final = ExtensionKey[tuple[PurgeHook, ...]]("ropewalk.after_purge", default=())
"""Hooks that remove deleted data from a service's own files, such as an index, once its partitions are purged."""
