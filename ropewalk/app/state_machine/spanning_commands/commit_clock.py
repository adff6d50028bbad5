"""Makes the times of commands agree with the order of their commits.

Records have a hybrid logical clock (Kulkarni and others, "Logical physical clocks", 2014): all mail has its record's
time, and the record that takes it is no earlier. That is enough for a command that commits in the record of its run.
One that has waited can't always run again, since a run with another `uuid4()` or time may need other locks:

    the run                                             then
    has not used the time                               it commits with the record's time
    is older than the command's tolerance               it runs again, with four times the tolerance
    would write a row that has expired since            it runs again
    is earlier than a conflicting command's commit      it runs again; from the second time on, at a time far
                                                        enough ahead to get its locks first, and waits for that time
    otherwise                                           it commits with its own time

Promise:    a command's time is not before that of a command that it follows by a conflict, nor after its record's.
            If both publish events in different logs, the later one's have a higher `time_ns`.
Checked by: tests/app/state_machine/spanning_commands/test_time.py
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.state_machine.spanning_commands.speculation import SpeculativeView
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand
from ropewalk.app.state_machine.spanning_locks.lock_messages import (
    CLOCK,
    Commit,
    Grant,
    LockMessage,
    Mode,
    Release,
    Reset,
)
from ropewalk.app.state_machine.spanning_locks.lock_table import LockTable
from ropewalk.app.state_machine.spanning_locks.timestamp_cache import TimestampCache

_TOLERANCE_NS: Final = 250_000_000
"""The age up to which a command's first run may commit: enough for its locks in distant regions."""

_LEAD_MAX_NS: Final = 10 * 10**9


class CommitClock:
    """The times of one leader, from `time_ns` on. Mail is at least `tick_ns` later than the events before it."""

    def __init__(self, locks: LockTable, *, time_ns: int, tick_ns: int, run_numbers: Iterator[int]) -> None:
        self._locks, self._tick_ns, self._cache = locks, tick_ns, TimestampCache(time_ns)
        # The last leader, or the parent in a split, may have published at this very time.
        self._after_events_ns, self._run_numbers = time_ns + tick_ns, run_numbers
        self._used_ns: dict[int, int] = {}
        """The latest time of a commit under each of this home's locks."""
        self._quiet_reads: list[bytes] = []
        self._quiet_writes: list[bytes] = []
        self._quiet_ns = time_ns
        """The time of the commits whose keys are in these two lists, and not yet in the cache."""

    # Mail.

    def receive(self, sender: int, message: LockMessage, time_ns: int) -> int:
        """Note a message before the lock table takes it, and return the record's new time."""
        cache = self._cache
        if type(message) is Commit:
            cache.note(Mode.EXCLUSIVE, message.writes, message.change.time_ns)
            if message.counts:
                cache.note(Mode.INCREMENT, message.counts, message.change.time_ns)
            return max(time_ns, message.change.time_ns)
        if type(message) is Reset:
            cache.floor_ns = time_ns
        elif isinstance(message, Release) and message.time_ns:
            if (lock := self._locks.locks.get((sender, message.id))) is None:
                return max(time_ns, message.time_ns)
            if lock.stop is not None:
                cache.note_scan(lock.start, lock.stop, message.time_ns)
            elif lock.ask.mode is not Mode.INCREMENT:
                cache.note(Mode.SHARED, (lock.start,), message.time_ns)
        return time_ns

    def end_record(self, outgoing: Mapping[int, list[LockMessage]], time_ns: int, *, has_events: bool) -> None:
        """Add the times to a record's messages."""
        self._note_quiet_keys()
        cache = self._cache
        if has_events:
            self._after_events_ns = time_ns + self._tick_ns
        for receiver, messages in outgoing.items():
            for index, message in enumerate(messages):
                if type(message) is Release:
                    messages[index] = Release(message.id, self._used_ns.pop(message.id, 0))
                elif type(message) is Grant and (lock := self._locks.locks.get((receiver, message.id))):
                    if lock.stop is None:
                        messages[index] = replace(message, after_ns=cache.latest(lock.ask.mode, (lock.start,)))
                    else:
                        messages[index] = replace(message, after_ns=cache.latest_write(lock.start, lock.stop))
            messages.insert(0, Release(CLOCK, max(time_ns, self._after_events_ns)))
        cache.evict(time_ns)

    # One command.

    def run_id(self, time_ns: int) -> bytes:
        """Return the id of a run at a time. It orders the commands that are enqueued for the same due time."""
        return time_ns.to_bytes(8) + (next(self._run_numbers) % 2**32).to_bytes(4)

    def after(self, view: SpeculativeView, run: Transaction, time_ns: int) -> int:
        """Return the record's time after a run. Two runs that enqueue differ, so their conflicts order their ids."""
        return time_ns + self._tick_ns if run.enqueued and view.uses_time else time_ns

    def is_outdated(self, command: WaitingCommand, view: SpeculativeView, run: Transaction, time_ns: int) -> bool:
        """Return True if too much time has passed for a run to commit."""
        if not view.uses_time:
            return False
        if time_ns - run.time_ns > _TOLERANCE_NS * 4**command.outdated:
            command.outdated += 1
            return True
        return any(until_ns <= time_ns and run.store.writes.get(key) for key, until_ns in view.alive_until.items())

    def retry_at(self, command: WaitingCommand, view: SpeculativeView, run: Transaction, time_ns: int) -> int | None:
        """Return the time for a locked and valid run's successor, or None if no later commit conflicts with it."""
        if not view.uses_time or run.time_ns >= time_ns:
            return None
        self._note_quiet_keys()
        cache = self._cache
        after_ns = max(
            cache.latest(Mode.SHARED, [*view.local_reads, *(key for _, key in view.remote_reads)]),
            cache.latest(Mode.EXCLUSIVE, run.store.writes),
            cache.latest(Mode.INCREMENT, [key for _, key in view.added]),
            *(cache.latest_write(*scan.extent(rows)) for (_, scan), rows in view.scans.items()),
            *(lease.grant.after_ns for lease in command.leases if lease.grant is not None),
        )
        if after_ns <= run.time_ns:
            return None
        took_ns = time_ns - run.time_ns
        command.lead_ns = 0 if command.lead_ns is None else min(2 * (command.lead_ns + took_ns), _LEAD_MAX_NS)
        return time_ns + command.lead_ns

    def note_quiet_commit(self, reads: Iterable[bytes], writes: Iterable[bytes], time_ns: int) -> None:
        """Do as `note_commit` does for a run that has used only single keys. The cache gets a record's together.

        Raising its floor instead would make every command that waits for a lock, and reads the time, run again.
        """
        if time_ns != self._quiet_ns:
            self._note_quiet_keys()
            self._quiet_ns = time_ns
        self._quiet_reads += reads
        self._quiet_writes += writes

    def _note_quiet_keys(self) -> None:
        if self._quiet_reads or self._quiet_writes:
            self._cache.note(Mode.SHARED, self._quiet_reads, self._quiet_ns)
            self._cache.note(Mode.EXCLUSIVE, self._quiet_writes, self._quiet_ns)
            self._quiet_reads, self._quiet_writes = [], []

    def note_commit(self, view: SpeculativeView, run: Transaction, command: WaitingCommand | None = None) -> None:
        """Note a run's keys, also those of other partitions: the home's next command may share their locks."""
        cache, time_ns = self._cache, run.time_ns
        cache.note(Mode.SHARED, view.local_reads, time_ns)
        cache.note(Mode.EXCLUSIVE, run.store.writes, time_ns)
        if view.added:
            cache.note(Mode.INCREMENT, [key for _, key in view.added], time_ns)
        for (_, scan), rows in view.scans.items():
            cache.note_scan(*scan.extent(rows), time_ns)
        if command is not None:
            cache.note(Mode.SHARED, [key for _, key in view.remote_reads], time_ns)
            for lease in command.leases:
                if lease.key[1] != view.placement.own:
                    self._used_ns[lease.id] = max(time_ns, self._used_ns.get(lease.id, 0))
