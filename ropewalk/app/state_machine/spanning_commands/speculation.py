"""A command's view of all partitions, which never waits: it guesses the rows that its home has no lock for.

So one run finds all the locks that a command needs, and no exception has to pass through the app's code. The view
records each read, and the coordinator validates them under the locks. A wrong guess costs only another run.

Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from operator import countOf, itemgetter
from typing import Final

import msgspec

from ropewalk.app.database.key_placement.placement import Content, Keyspace, Placement, owner_of
from ropewalk.app.database.key_placement.view import Pairs, Scan, View
from ropewalk.app.database.limits import COMMAND_TIMEOUT_S, REMOTE_BYTES_MAX, REMOTE_READS_MAX
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.transactions.retry_permits import is_permit
from ropewalk.app.errors import Refuse, user_line
from ropewalk.app.state_machine.spanning_locks.convoys import Plan
from ropewalk.app.state_machine.spanning_locks.leases import Leases
from ropewalk.app.state_machine.spanning_locks.lock_messages import POOL, Mode
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.host.watchdog import limit_running

Replicas = Callable[[int], tuple[Placement, Readable] | None]
"""A function that returns this process's replica of a partition, however stale, or None."""

_RECENT_PAGES: Final = 16


class SpeculativeView(View, msgspec.Struct, kw_only=True):
    """The reads of one run, by owner. It `is_blind` if it has guessed without a replica.

    A blind guess is that the key is absent. That ends `table[key]`, so up to `stand_ins` guesses are another row.
    """

    leases: Leases
    replicas: Replicas
    holder: int = POOL
    stand_ins: int = 0
    plan: Plan | None = None
    extra_rows: int = 0
    """How many more rows than its limit a scan locks, for the other commands of its turn."""
    guesses: Mapping[int, Readable] | None = None
    guesses_used: int = 0
    guessed_pages: dict[tuple[int, Scan], Pairs] = {}
    """A cache that the runs of one record share."""
    misses: list[bytes] = []
    """The keys, and the starts of ranges, about which nothing was known."""
    has_limits: bool = True
    local_reads: dict[bytes, bytes | None] = {}
    remote_reads: dict[tuple[int, bytes], bytes | None] = {}
    scans: dict[tuple[int, Scan], Pairs] = {}
    last_used: dict[Scan, bytes] = {}
    """For a scan whose later rows have not mattered, the last key that has."""
    stale: Sequence[bytes] = ()
    """The keys in `keys_read` that the last validation has found changed."""
    is_blind: bool = False
    failure: Refuse | None = None
    _samples: dict[bytes, bytes] = {}
    _pages: dict[Scan, Pairs | None] = {}
    _empty_ranges: set[tuple[bytes, bytes]] = set()
    _lookups: set[object] = set()
    _rows: int = 0
    _bytes: int = 0

    def keys_read(self) -> Iterator[bytes]:
        """Yield the starts of the ranges that the run has read, and then its keys."""
        return chain((scan.start for _, scan in self.scans), self.local_reads, (key for _, key in self.remote_reads))

    def is_blind_to(self, owner: int, space: Keyspace) -> bool:
        """Return True if this process can read a partition's keys only under locks."""
        return owner != self.placement.own and self._replica(owner, space) is None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. A local row is read without further calls."""
        placement = self.placement
        is_row = key[:PREFIX_BYTES] in placement.by_first_value
        owner = owner_of(key[PREFIX_BYTES:], placement.partitioning) if is_row else self.owner(key)
        if owner != placement.own or self.plan:
            return self.get_in(owner, key)
        value = self.local_reads[key] = self.local.get(key)
        return value

    def get_in(self, owner: int, key: bytes) -> bytes | None:
        """Return the value of a key in one partition, or a guess."""
        planned = self.plan.get((owner, key[:PREFIX_BYTES]), {}).get(key) if self.plan else None
        if owner == self.placement.own:
            value = self.local_reads[key] = self.local.get(key) if planned is None else planned or None
        elif (owner, key) in self.remote_reads:
            value = self.remote_reads[owner, key]
        else:
            value = self._remote_value(owner, key) if planned is None else planned or None
            is_row = self.placement.space_of(key).content is Content.ROWS
            # A permit is read together with a marker or a row of the queue, which counts for both.
            if is_row or not is_permit(key):
                self._charge(None if is_row else key, len(key) + len(value or b""))
            self.remote_reads[owner, key] = value
        return value

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        """Return a page of one table or index. It counts as one lookup, however many partitions it reads."""
        space, own = self.placement.space_of(start), self.placement.own
        scan = Scan(start, stop or space.prefix + END, limit, reverse)
        if scan[:2] in self._empty_ranges:
            return []
        owners = self.placement.owners_of_range(space, start, scan.stop)
        parts = [self.page_in(owner, scan) for owner in owners]
        rows = parts[0] if len(parts) == 1 else sorted(chain(*parts), reverse=reverse)[:limit]
        if scan in self._pages:
            self._pages[scan] = None
            self.last_used.pop(scan, None)
            return rows
        self._pages[scan] = rows
        if not rows:
            self._empty_ranges.add(scan[:2])
        elif len(rows) == limit and len(parts) > 1:
            self.last_used[scan] = rows[-1][0]
        if len(owners) > 1 or owners[0] != own:
            local = dict(self.scans.get((own, scan), ()))
            self._charge(scan[:2], sum([len(key) + len(value) for key, value in rows if key not in local]))
        return rows

    def note_unread(self, page: Pairs, last: bytes) -> None:
        """Shorten a recent scan, unless other code has read it too or has merged it with the command's writes."""
        for scan, rows in islice(reversed(self._pages.items()), _RECENT_PAGES):
            if rows is page:
                self.last_used[scan] = last

    def page_in(self, owner: int, scan: Scan) -> Pairs:
        """Return a scan's rows in one partition, or a guess."""
        is_local = owner == self.placement.own
        if not is_local and (owner, scan) in self.scans:
            return self.scans[owner, scan]
        planned = self.plan.get((owner, scan.start[:PREFIX_BYTES])) if self.plan and not scan.row_key else None
        start, stop, limit = scan[:3]
        writes = {key: value for key, value in planned.items() if start <= key < stop} if planned else {}
        deleted = countOf(writes.values(), b"")
        if not is_local:
            rows = self._remote_rows(owner, scan, limit + deleted)
        elif writes and deleted <= self.extra_rows:
            if (name := (owner, scan.longer(self.extra_rows))) not in self.guessed_pages:
                self.guessed_pages[name] = name[1].read(self.local)
            rows = self.guessed_pages[name][: limit + deleted]
        else:
            rows = scan.longer(deleted).read(self.local)
        if writes:
            rows = sorted(filter(itemgetter(1), (dict(rows) | writes).items()), reverse=scan.reverse)[:limit]
        if scan.row_key and not is_local:
            self._charge(scan, sum([len(key) + len(value) for key, value in rows]))
        self.scans[owner, scan] = rows
        return rows

    def _remote_value(self, owner: int, key: bytes) -> bytes | None:
        for mode in (Mode.EXCLUSIVE, Mode.SHARED):
            if (lease := self.leases.by_key.get((self.holder, owner, mode, key))) and lease.grant is not None:
                if self.stand_ins and lease.rows and lease.space.content is Content.ROWS:
                    self._samples[lease.space.prefix] = lease.rows[0][1]
                return lease.rows[0][1] if lease.rows else None
        space = self.placement.space_of(key)
        if (replica := self._replica(owner, space)) is not None:
            with suppress(DamagedFile):
                there, store = replica
                value = store.get(there.prefix + key[len(space.prefix) :])
                return value and space.adopted(there.completed(value))
        self.is_blind = True
        if self.guesses and (guess := self.guesses[owner].get(key)):
            self.guesses_used += 1
            return guess
        self.misses.append(key)
        if self.stand_ins and space.prefix in self._samples:
            self.stand_ins -= 1
            return self._samples[space.prefix]
        return None

    def _remote_rows(self, owner: int, scan: Scan, limit: int) -> Pairs:
        rows: Pairs = []
        scan = scan.longer(self.extra_rows)
        while (lease := self.leases.by_key.get((self.holder, owner, Mode.SHARED, scan))) and lease.grant is not None:
            rows += lease.rows[: limit - len(rows)]
            if lease.rest is None or len(rows) == limit:
                return rows
            scan = lease.rest
        space, scan = self.placement.space_of(scan.start), scan.longer(limit - len(rows) - scan.limit)
        if (page := self.guessed_pages.get((owner, scan))) is not None:
            return rows + page
        if (replica := self._replica(owner, space)) is not None:
            with suppress(DamagedFile):
                there, store = replica
                page = [
                    (space.prefix + key[PREFIX_BYTES:], space.adopted(there.completed(value)))
                    for key, value in scan.under(there.prefix).read(store)
                ]
                self.guessed_pages[owner, scan] = page
                return rows + page
        self.is_blind = True
        guessed = scan.read(self.guesses[owner]) if self.guesses else []
        self.guesses_used += len(guessed)
        if not guessed:
            self.misses.append(scan.start)
        return rows + guessed

    def _replica(self, owner: int, space: Keyspace) -> tuple[Keyspace, Readable] | None:
        """Return a keyspace as a replica has it, and its store."""
        if (replica := self.replicas(owner)) is None or (there := replica[0].by_id.get(space.id)) is None:
            return None
        return None if there.table is not None and there.table.schema.backfill else (there, replica[1])

    def _charge(self, lookup: object, size: int) -> None:
        """Count a remote row, or else a `lookup` of a range or of another key."""
        if not (self._rows or self._lookups):
            self.spans = True
            # Guesses may contradict each other, and so cause an endless loop.
            if self.has_limits:
                limit_running(COMMAND_TIMEOUT_S)
        if lookup is None:
            self._rows += 1
        else:
            self._lookups.add(lookup)
        self._bytes += size
        if self.has_limits and (
            max(self._rows, len(self._lookups)) > REMOTE_READS_MAX or self._bytes > REMOTE_BYTES_MAX
        ):
            unit = "rows" if lookup is None else "lookups"
            limit = f"{REMOTE_BYTES_MAX} bytes" if self._bytes > REMOTE_BYTES_MAX else f"{REMOTE_READS_MAX} {unit}"
            detail = (
                f"This command needs more than the limit of {limit} from other partitions ({user_line()}). "
                "Do the work in parts: a command can enqueue itself for the next."
            )
            self.failure = Refuse("too_large", detail, 413)
            raise self.failure
