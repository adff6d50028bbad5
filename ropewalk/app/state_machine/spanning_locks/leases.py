"""The home's half of the protocol: its waiting commands, and the locks that it holds or has asked for.

    event                                               action
    a command needs a lock that the home lacks          ask, with the command's age
    an older command needs one that was asked for       reprioritize
    a command's last lock is granted, or one is denied  the command is ready
    no command uses a lock                              release it
    a lock is wounded, and no older command uses it     release it; its users ask again when they are ready

A lease is the home's record of a lock. It never expires. The home's commands share their leases, because they commit
one after another. A command that the others keep invalidating becomes a holder of its own: see also `convoys`.

Pure:       no I/O, clock or randomness.
Promise:    the oldest command gets all its locks, and every lock is released.
Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

from collections import defaultdict, deque
from heapq import heappop, heappush
from typing import Any, Final

import msgspec

from ropewalk.app.database.key_placement.placement import Content, Keyspace
from ropewalk.app.database.key_placement.view import Pairs, Scan
from ropewalk.app.state_machine.spanning_locks.lock_messages import (
    POOL,
    Age,
    Ask,
    Grant,
    Mode,
    Outgoing,
    Release,
    Reprioritize,
)
from ropewalk.app.state_machine.spanning_locks.range_index import RangeIndex
from ropewalk.core.machine import NO_ID

STALLED_NS: Final = 10**9
"""How long a command waits before it yields wounded locks to younger ones, in case a partition is down.

It doubles each time, so that a slow network can't starve the command.
"""

_IDS_BITS: Final = 24
"""A lock's id is its record's position and this many bits, which no record can use up."""

_RELEASES_MAX: Final = 100_000
"""Unused locks that one record releases: about a megabyte of messages."""

LeaseKey = tuple[int, int, Mode, bytes | Scan]
"""A holder, an owner, a mode, and a key or a scan with the home's prefix."""


class Lease(msgspec.Struct, eq=False):
    """A lock that the home has asked for. Once it has a `grant`, `rows` are the current keys and values."""

    id: int
    key: LeaseKey
    space: Keyspace
    age: Age
    users: dict[WaitingCommand, None] = {}
    grant: Grant | None = None
    rows: Pairs = []
    rest: Scan | None = None
    """The part of its scan's range that the grant doesn't cover."""


class WaitingCommand(msgspec.Struct, eq=False):
    """A command that has not ended, with its last `attempt`. The commands of a `lane` commit in order."""

    age: Age
    priority: Age
    """The age with which it asks for locks and keeps them: its own, or its turn's."""
    lane: deque[WaitingCommand]
    name: str = ""
    request_id: bytes = NO_ID
    inquiry: bytes = b""
    """The key of the locks on its request id, if it has other homes: see `retries`."""
    holder: int = POOL
    leases: dict[Lease, None] = {}
    missing: int = 0
    """The number of its leases that are not granted."""
    predicted: int = 0
    """The number of locks that it has asked for before its first run: see `lock_predictor`."""
    attempt: Any = None
    runs: int = 0
    conflicts: int = 0
    outdated: int = 0
    lead_ns: int | None = None
    """How often its run was too old, and how far ahead it ran after a later commit: see `commit_clock`."""
    seed: int = 0
    denial: str = ""
    since_ns: int = 0
    patience_ns: int = STALLED_NS
    looks_ahead: bool = False
    """True if it runs again before its turn, to find the locks that a blind run has missed."""
    changed: set[bytes] = set()
    """The keys and the starts of ranges in its last conflict."""
    is_held: bool = False
    """True while it waits for earlier commands of its convoy."""
    has_stalled: bool = False
    """True from its eviction from a convoy until it has the locks that it waited for."""
    is_ready: bool = False
    has_ended: bool = False
    contention: dict[tuple[str, str], None] = {}

    @property
    def reason(self) -> str:
        """What the command waits for, for its caller."""
        lease = next((each for each in self.leases if each.grant is None), None)
        if lease is None:
            return f"{self.name} was waiting for earlier commands that span partitions"
        return (
            f"{self.name} was waiting for a lock on {lease.space.name} in partition {lease.key[1]}. That partition, "
            "or the one that holds the lock, is down or overloaded: see /health"
        )


class Leases:
    """The leases and waiting commands of the partition `home`.

    `ranges` has the leases on ranges by owner, and `histories` those that read versions.
    """

    def __init__(self, home: int, outgoing: Outgoing) -> None:
        self._home, self._outgoing = home, outgoing
        self.by_key: dict[LeaseKey, Lease] = {}
        self.by_id: dict[int, Lease] = {}
        self.ranges: defaultdict[int, RangeIndex[Lease]] = defaultdict(RangeIndex)
        self.histories: dict[Lease, None] = {}
        self.commands = 0
        self.ready: list[tuple[Age, WaitingCommand]] = []
        self.unused: deque[Lease] = deque()
        self._releases_left = _RELEASES_MAX
        self.sleeping: dict[WaitingCommand, int] = {}
        """The commands that wait for the time of their run."""
        self._wounded: dict[Lease, Age] = {}
        self._last_id = self._last_tick = self.time_ns = 0

    def begin_record(self, position: int, time_ns: int) -> None:
        """Move ids and ages past those of all earlier records."""
        self._last_id, self.time_ns = max(self._last_id, position << _IDS_BITS), time_ns
        self._releases_left = _RELEASES_MAX
        self.observe(time_ns)

    def observe(self, tick: int) -> None:
        """Make new commands younger than a time, so that a home with a slow clock has no advantage."""
        self._last_tick = max(self._last_tick, tick)

    def begin(self, after: WaitingCommand | None = None) -> WaitingCommand:
        """Return a new command, which may have to commit after another."""
        self._last_tick += 1
        self.commands += 1
        age = self._last_tick, self._home
        command = WaitingCommand(age, age, deque() if after is None else after.lane)
        command.lane.append(command)
        return command

    def begin_reader(self) -> WaitingCommand:
        """Return a user of locks that never runs, and yields them to any command."""
        reader = self.begin()
        self.end(reader)
        reader.patience_ns = -1
        return reader

    def acquire(self, command: WaitingCommand, owner: int, mode: Mode, space: Keyspace, keys: bytes | Scan) -> Lease:
        """Add a lock to those that a command uses, and ask for it if necessary."""
        if (lease := self.by_key.get(key := (command.holder, owner, mode, keys))) is None:
            self._last_id += 1
            lease = self.by_key[key] = self.by_id[self._last_id] = Lease(self._last_id, key, space, command.priority)
            skipped = len(space.prefix)
            extent: Any = (
                (keys[skipped:],)
                if isinstance(keys, bytes)
                else (keys.start[skipped:], keys.stop[skipped:], keys.limit, keys.reverse, keys.row_key)
            )
            self._outgoing[owner].append(Ask(lease.id, command.holder, lease.age, mode, space.id, *extent))
            if space.content is Content.HISTORY and mode is Mode.SHARED:
                self.histories[lease] = None
            elif not isinstance(keys, bytes):
                self.ranges[owner].add(lease, keys.start, keys.stop)
        if lease not in command.leases:
            self.use(command, lease)
        return lease

    def use(self, command: WaitingCommand, lease: Lease) -> None:
        """Add a lock that was asked for to those that a command uses."""
        if lease.grant is None and command.priority < lease.age:
            lease.age = command.priority
            self._outgoing[lease.key[1]].append(Reprioritize(lease.id, lease.age))
        if lease not in command.leases:
            lease.users[command] = command.leases[lease] = None
            command.missing += lease.grant is None
            command.since_ns = self.time_ns

    def prioritize(self, command: WaitingCommand, priority: Age) -> None:
        """Give a command the age of an older one that waits for it."""
        command.priority = priority
        for lease in command.leases:
            self.use(command, lease)

    def grant(self, lease: Lease, grant: Grant) -> None:
        """Take a grant."""
        lease.grant, prefix, skipped = grant, lease.space.prefix, len(grant.prefix)
        lease.rows = [(prefix + key[skipped:], lease.space.adopted(value)) for key, value in grant.rows]
        if isinstance(scan := lease.key[3], Scan) and lease.rows:
            if grant.is_partial:
                lease.rest = scan.after(lease.rows)
            elif len(lease.rows) >= scan.limit:
                lease.rest = scan.after(lease.rows)._replace(limit=scan.limit)
        for command in lease.users:
            command.missing -= 1
            if grant.has_waited:
                command.contention[lease.space.name, "waits"] = None
            self.wake(command)

    def deny(self, lease: Lease, reason: str) -> None:
        """Take a denial, which ends the commands that need the lock."""
        for command in lease.users:
            command.denial = reason
        self.release(lease)

    def wound(self, lease: Lease, age: Age) -> None:
        """Note the age of a command that waits for a lock."""
        self._wounded[lease] = min(age, self._wounded.get(lease, age))

    def wake_due(self, time_ns: int) -> None:
        """Wake the commands whose time has come."""
        for command in [each for each, due_ns in self.sleeping.items() if due_ns <= time_ns]:
            del self.sleeping[command]
            self.wake(command)

    def look_ahead(self, first: WaitingCommand) -> None:
        """Let the commands behind the first of a lane run again now, so that they share its round trip."""
        for command in first.lane:
            if command is not first and command.attempt is not None:
                command.looks_ahead = True
                self.wake(command)

    def next_ready(self) -> WaitingCommand | None:
        """Return the oldest command that can go on, or None."""
        while self.ready:
            _, command = heappop(self.ready)
            command.is_ready = False
            if not command.has_ended:
                return command
        return None

    def isolate(self, command: WaitingCommand) -> None:
        """Make a command a holder of its own, whose locks also exclude its home's other commands."""
        self.leave_all(command)
        command.holder = self._last_id = self._last_id + 1

    def end(self, command: WaitingCommand) -> None:
        """End a command, whether it has committed or not."""
        self.leave_all(command)
        command.has_ended, command.attempt, lane = True, None, command.lane
        self.commands -= 1
        while lane and lane[0].has_ended:
            lane.popleft()
        if lane:
            self.wake(lane[0])

    def leave(self, command: WaitingCommand, lease: Lease) -> None:
        """Stop a command's use of a granted lock."""
        del lease.users[command], command.leases[lease]
        self.unused.append(lease)

    def leave_all(self, command: WaitingCommand) -> None:
        """Stop a command's use of its locks. Others can take them over until `release_idle`."""
        for lease in command.leases:
            del lease.users[command]
        self.unused += command.leases
        command.leases, command.missing = {}, 0

    def release_idle(self) -> None:
        """Release the locks that no command uses, and those that an older command waits for."""
        while self.unused and self._releases_left:
            if not (lease := self.unused.popleft()).users and lease.id in self.by_id:
                self._releases_left -= 1
                self.release(lease)
        stalled: dict[WaitingCommand, None] = {}
        for lease, age in list(self._wounded.items()):
            if all(age < each.priority or self._is_stalled(each) for each in lease.users):
                stalled |= {each: None for each in lease.users if each.priority < age}
                self.release(lease)
        for command in stalled:
            command.patience_ns *= 2

    def _is_stalled(self, command: WaitingCommand) -> bool:
        return not command.is_held and self.time_ns - command.since_ns > command.patience_ns

    def release(self, lease: Lease) -> None:
        """Release a lock, even if commands use it. They ask again when they validate their reads."""
        self._outgoing[lease.key[1]].append(Release(lease.id))
        del self.by_key[lease.key], self.by_id[lease.id]
        self._wounded.pop(lease, None)
        self.histories.pop(lease, None)
        if not isinstance(lease.key[3], bytes):
            self.ranges[lease.key[1]].discard(lease)
        for command in lease.users:
            del command.leases[lease]
            command.missing -= lease.grant is None
            self.wake(command)

    def wake(self, command: WaitingCommand) -> None:
        """Make a command ready, unless it waits for a lock or for an earlier command."""
        if command.has_ended or ((command.missing or command.is_held) and not command.denial):
            return
        if command.lane[0] is command or (command.looks_ahead and not (command.denial or command.conflicts)):
            self.schedule(command)

    def schedule(self, command: WaitingCommand) -> None:
        """Make a command ready."""
        if not command.is_ready:
            command.is_ready = True
            heappush(self.ready, (command.age, command))
