"""An app's partitions in virtual time, with real leaders and mailboxes, compared with a serial run as they commit.

Until the faults end, a leader may crash at any record, stop, or get a rival. Appends and deliveries are refused,
lost, late or repeated, links are cut, and clocks differ. The app may be split and deployed meanwhile.

Promise:    the same seed gives the same run.
Not given:  jobs and workflows: their messages are checked, but they don't run; weaker read levels; the fetching of
            a query's rows from another process.
Checked by: tests/app/state_machine/spanning_commands/test_faults.py, tests/testing/canaries/test_app_partitions.py
"""

import asyncio
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final, cast

import msgspec

from ropewalk.app.application import App
from ropewalk.app.callables.sealed_events import opened_event
from ropewalk.app.database import messages
from ropewalk.app.database.limits import CRASHES_MAX
from ropewalk.app.database.messages import Call, Results
from ropewalk.app.database.store.schema import WAITING
from ropewalk.app.database.transactions.queue import Revocation, derived_key
from ropewalk.app.node.spanning_queries.queries import QueryCoordinator
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_locks.lock_messages import MAIL_TAG
from ropewalk.app.state_machine.spanning_locks.lock_table import stored_locks
from ropewalk.app.state_machine.splits.protocol import COORDINATOR
from ropewalk.app.state_machine.splits.requests import begin_call
from ropewalk.app.state_machine.splits.resharder import SPLIT_TAG
from ropewalk.core.chain import Head, Position
from ropewalk.core.codec import VERSION_MAX, decode_record
from ropewalk.core.machine import NO_ID, Event, Failure, Message, Request
from ropewalk.core.mailbox import Delivery, Evaluated
from ropewalk.core.partitioning import PartitionId, Partitioning, count_of
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.ports.read_levels import STRONG
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.checkers.serializability import SerialRun
from ropewalk.testing.simulation.app_recording import COMMITTED, Recording, recording_machine
from ropewalk.testing.simulation.faults import CALM, Fate, FaultyTransport, draw_ways
from ropewalk.testing.simulation.harness import Harness
from ropewalk.testing.simulation.partition import SimulatedPartition, Site, SiteLog
from ropewalk.testing.virtual_time import virtual_loop

PATIENCE_S: Final = 30.0
"""How long a call may take without faults, and how long locks may outlast the last call."""

_POLL_S: Final = 0.0537
_SKEW_NS: Final = 10**9
_DOWN_S: Final = (0.01, 0.01, 0.1, 1.5)
_RESULTS: Final = msgspec.msgpack.Decoder(Results)


class AppSimulation(Harness):
    """One run. A subclass has the clients.

    The partitions in `down` get no new leader. The writer of record number `crash_at` crashes. Commands guess remote
    rows from replicas only if it `has_replicas`. `replies` are the serial run's, by request id.
    """

    awaits_events = False
    """True in a subclass that runs the app's subscriptions, and opens the gates at which timers wait for them."""

    def __init__(self, app: App, partitions: int, seed: int, *, is_calm: bool = False) -> None:
        super().__init__(seed, is_calm=is_calm)
        self.app, self.serial = app, SerialRun(app.code)
        self.has_replicas, self.crash_at = seed % 2 == 0, 0
        self.skew_max_ns = 0 if is_calm else _SKEW_NS
        self._skews_ns: dict[SegmentStore, int] = {}
        self._deployed: dict[int, App] = {}
        self.down: set[int] = set()
        self.replies: dict[bytes, bytes] = {}
        self.failures: list[Failure] = []
        self.blamed: set[bytes] = set()
        """The queue keys of the commands that became dead letters because their leaders kept crashing."""
        self._terms = Counter[int]()
        self._commits = 0
        self.recording = Recording(lambda: self._commits)
        self._machine_type = recording_machine(self.recording, seed)
        self._crash_rate = self.random.choice((0.0, 0.01, 0.03))
        self.odds = msgspec.structs.replace(self.odds, read_damaged=0.0, snapshot_damaged=0.0)
        odds = CALM if is_calm else draw_ways(self.random, rough=(0.0, 0.03, 0.1), delays_max_s=(0.002, 0.02))
        self.links = FaultyTransport(self, Random(self.random.random()), odds, spawn=self.spawn)
        self.partitioning: Partitioning = partitions
        """The map by which clients route. It may be out of date."""
        # A slow sweep lets many calls meet the keys that have moved.
        self.copied_per_step, self.swept_per_step = 16, 1
        self.partitions: list[SimulatedPartition] = []
        self._numbers: dict[str, int] = {}
        self._heads: list[Head] = []
        for number in range(partitions):
            self._add(PartitionId(app.name, number, partitions))
        self._unchecked = deque[tuple[Sequence[Request], Results]]()
        self._violation: Exception | None = None
        self._logs: list[SiteLog] = []

    async def start(self) -> None:
        """Start a leader in each partition."""
        for partition in self.partitions:
            self.tasks.create_task(self._supervise(partition))
        while not all(partition.has_led for partition in self.partitions):
            await asyncio.sleep(_POLL_S)

    def _add(self, place: PartitionId) -> SimulatedPartition:
        partition = SimulatedPartition(
            place, self._machine, self, on_append=partial(self._note_append, place.partition)
        )
        partition.is_shared, self._numbers[place.log_name] = True, place.partition
        self.partitions.append(partition)
        self._heads.append(Head())
        return partition

    async def begin_split(self, *, partitions: int = 0, key: str | None = None) -> None:
        """Start the new partitions of a split, and begin it once any earlier one has ended."""
        for number in range(len(self.partitions), partitions or len(self.partitions) + 1):
            place = msgspec.structs.replace(self.partitions[0].place, partition=number)
            self.tasks.create_task(self._supervise(self._add(place)))
        command = msgspec.msgpack.encode(begin_call(partitions=partitions, key=key))
        while all(each.topology.logs < len(self.partitions) for each in self._machines_of(COORDINATOR)):
            with suppress(NotAccepted, OutcomeUnknown):
                await self.leader(COORDINATOR).submit([Request(NO_ID, command)])
            await asyncio.sleep(_POLL_S)

    def deploy(self, number: int, app: App) -> None:
        """Restart a partition with other code."""
        self.note(f"partition {number} gets new code")
        self._deployed[number] = app
        self.crash(number)

    def _machines_of(self, number: int) -> list[AppMachine]:
        return [cast(AppMachine, each.partition.machine) for each in self.partitions[number].leaders]

    def _check_accepted(self, reply: bytes) -> None:
        if messages.is_reroute(reply):
            known = [each.topology.partitioning for each in self._machines_of(COORDINATOR)]
            self.partitioning = max([self.partitioning, *known], key=count_of)
        messages.check_accepted(reply)

    def leader(self, number: int) -> LocalPartition:
        """Return a process that believes it leads a partition. Raises NotAccepted if there is none."""
        if (leader := self.partitions[number].any_leader()) is None:
            raise NotAccepted(f"No process leads partition {number}.")
        return leader

    def home_of(self, call: Call) -> int:
        """Return the partition that runs a call."""
        function = self.app.code.commands.get(call.name) or self.app.code.queries.get(call.name)
        return 0 if function is None else function.home_of(call, self.partitioning)

    async def submit(self, calls: Sequence[tuple[bytes, Call]], *, deadline_s: float) -> list[bytes]:
        """Make one attempt of commands with one home, each with its request id. Return their checked replies."""
        requests = [Request(id_, msgspec.msgpack.encode(call)) for id_, call in calls]
        try:
            answers = await self.leader(self.home_of(calls[0][1])).submit(requests, deadline_s=deadline_s)
        finally:
            self.check_records()
        for (id_, call), reply in zip(calls, answers.replies, strict=True):
            self._check_accepted(reply or b"")
            if reply is None or reply.rstrip(messages.BLANKS) != self.replies.get(id_, b""):
                raise Broken(f"a caller gets the reply of its committed command [{call.name}: {reply!r}]")
        return [self.replies[id_] for id_, _ in calls]

    async def query(self, call: Call, *, deadline_s: float) -> bytes:
        """Make one attempt of a Strong query, and return its checked reply."""
        follows, first = self._commits, len(self.recording.queries)
        home = self.leader(self.home_of(call))
        try:
            reply = (await home.read(messages.encode_query(call, None), level=STRONG, deadline_s=deadline_s)).answer
        except Failed:
            reply = b""
        except NotAccepted:
            if not self.is_calm or home in self.partitions[home.identity.partition].leaders:
                raise
            # The query has outlived its process. A real caller would have lost its connection, and retried.
            return await self.query(call, deadline_s=deadline_s)
        self._check_accepted(reply)
        self.check_records()
        answered = messages.unstamped(call), reply
        runs = [each for each in self.recording.queries[first:] if (each.call, each.reply) == answered]
        self.serial.check_query([msgspec.structs.replace(each, follows=follows) for each in runs])
        return reply

    async def deliver(self, delivery: Delivery) -> int:
        """Deliver messages without faults. Those for the job queue and the workflows' journal are only accepted."""
        if (number := self._numbers.get(delivery.receiver)) is None:
            return delivery.first + len(delivery.letters) - 1
        return await self.leader(number).deliver(delivery)

    # Leaders and faults.

    def crash(self, number: int) -> None:
        """Kill the leaders of a partition."""
        self.counts["crashes"] += 1
        self.note(f"partition {number} crashes")
        for site in self.partitions[number].sites:
            if site.process is not None and not site.process.cancelling():
                site.process.cancel()

    def end_faults(self) -> None:
        """Make logs and links reliable. The leaders stay, since new ones would release forgotten locks."""
        self.is_calm, self.skew_max_ns = True, 0
        self.note("the faults end")
        self.odds = self.links.odds = CALM
        self.links.cut.clear()
        for log in self._logs:
            log.odds = CALM

    def _machine(self, shelf: SegmentStore, place: PartitionId) -> AppMachine:
        app = self._deployed.get(place.partition, self.app)
        store, loop, skew_ns = app._machine(shelf, place).store, virtual_loop(), self._skews_ns.get(shelf, 0)
        machine = self._machine_type(app.code, store, place, now_ns=lambda: loop.now_ns() + skew_ns)
        machine.replica_of, machine.is_only_replica = self._replica_of, False
        machine.awaits_events = self.awaits_events

        def pace() -> None:
            is_sweeping = machine.resharder.state.sweep is not None
            machine.resharder.keys_per_step = self.swept_per_step if is_sweeping else self.copied_per_step

        machine.on_topology = pace
        return machine

    def _replica_of(self, number: int) -> object:
        leaders = self.partitions[number].leaders
        return leaders[0].partition.machine if leaders and self.has_replicas else None

    async def _supervise(self, partition: SimulatedPartition) -> None:
        while True:
            idle = [site for site in partition.sites if site.process is None or site.process.done()]
            is_needed = len(idle) == len(partition.sites) and partition.place.partition not in self.down
            if is_needed or (idle and self.strikes(self._crash_rate / 2)):
                site = self.random.choice(idle)
                site.process = self.tasks.create_task(self._lead(partition, site))
            if self.strikes(self._crash_rate):
                self.links.cut.add(link := (partition.place.log_name, self.random.choice(list(self._numbers))))
                self.counts["cut_off"] += 1
                virtual_loop().call_later(self.random.choice(_DOWN_S), self.links.cut.discard, link)
            await asyncio.sleep(_POLL_S)

    async def _lead(self, partition: SimulatedPartition, site: Site) -> None:
        await asyncio.sleep(self.random.choice(_DOWN_S) if partition.has_led and not self.is_calm else 0)
        skew_ns = self.skew_max_ns and self.random.randint(-self.skew_max_ns, self.skew_max_ns)
        self._skews_ns[site.shelf] = skew_ns
        self._terms[partition.place.partition] += 1
        self._logs.append(log := partition.network(site, self.odds))
        with suppress(NotAccepted, OutcomeUnknown):
            async with partition.leading(site, log, skew_ns=skew_ns, transport=self.links) as leader:
                leader.run_query = QueryCoordinator(leader, self.leader)
                with partition.serving(site, leader, log):
                    while leader.leads and not self.strikes(self._crash_rate / 2):
                        await asyncio.sleep(_POLL_S)
                    await leader.stop()

    def _note_append(self, number: int, position: Position, payload: bytes) -> None:
        stored = decode_record(position, payload, machine_version_max=VERSION_MAX)
        self.counts["records"] += 1
        if stored.link.follows == self._heads[number]:
            self._heads[number] = Head(position, stored.link.checksum)
            for note in stored.record.notes:
                if isinstance(note, Evaluated) and note.results:
                    self._unchecked.append((stored.record.requests, results := _RESULTS.decode(note.results)))
                    self._commits += sum(each.kind == COMMITTED for each in results.events)
        else:
            self.counts["skipped"] += 1
        if self.counts["records"] == self.crash_at or self.strikes(self._crash_rate):
            # Before or after the leader has answered its callers and sent its messages.
            virtual_loop().call_later(self.random.choice((0, 2 * self.odds.delay_max_s)), self.crash, number)

    # Checks.

    def check_records(self) -> None:
        """Add the commands of the new records to the serial run. Raises Broken if they differ from it."""
        if self._violation is not None:
            raise self._violation
        try:
            while self._unchecked:
                self._check_results(*self._unchecked.popleft())
        except (Broken, Rejected) as error:
            # Other callers go on for a moment, and would report its consequences.
            self._violation = error
            raise

    def _check_results(self, requests: Sequence[Request], results: Results) -> None:
        events, sent = list[Event](), list[Message]()
        for run in [self.recording.commands[int(each.subject)] for each in results.events if each.kind == COMMITTED]:
            transaction = self.serial.commit(run)
            self.note(f"#{len(self.serial.story) - 1} at {run.time_ns % 10**12 / 1e9:.4f}  {self.serial.story[-1]}")
            events += transaction.events
            # A record keeps a message's fields, but not its class, such as `PlainJob`.
            sent += (Message(*msgspec.structs.astuple(each)) for each in transaction.sent)
            if run.is_blamed:
                if self._terms[run.place.partition] <= CRASHES_MAX:
                    raise Broken(f"a command is blamed only after {CRASHES_MAX} crashes [{run.call.name}]")
                self.blamed.add(run.timer)
            if run.cause:
                if (id_ := requests[run.cause - 1].id) in self.replies:
                    raise Broken(f"a request takes effect once [{run.call.name}]")
                self.replies[id_] = run.reply
        self.failures += results.failures
        # The serial run keeps no permits for failed calls, so it revokes none.
        jobs = [each for each in results.sent if not each.command.startswith((MAIL_TAG, SPLIT_TAG, _REVOCATION))]
        self.counts["messages"] += len(results.sent)
        recorded = [each for each in results.events if each.kind != COMMITTED]
        if self._deployed or self.serial.code is not self.app.code:
            # A stamp names its release, and the serial run has only the later one.
            events, recorded = _without_stamps(events), _without_stamps(recorded)
        if (events, sent) != (recorded, jobs):
            raise Broken("a record has the events and jobs of its commands, and no others")

    @property
    def next_due_in_s(self) -> float | None:
        """The time until the serial run's first enqueued command is due, or None if there is none."""
        self.check_records()
        leaders = [leader for each in self.partitions for leader in each.leaders]
        due_ns = self.serial.first_due_ns([cast(AppMachine, each.partition.machine).store for each in leaders])
        return None if due_ns is None else (due_ns - virtual_loop().now_ns()) / 1e9

    async def settle(self) -> None:
        """Wait for a moment without locks, messages and due commands."""
        ends_s = self.now_s() + PATIENCE_S * (1 if len(self.partitions) == self.partitions[0].place.partitions else 3)
        while claim := self._unsettled():
            if self.now_s() > ends_s:
                raise Broken(claim)
            await asyncio.sleep(_POLL_S)

    def _unsettled(self) -> str:
        for number, partition in enumerate(self.partitions):
            leaders, name = partition.leaders, partition.place.log_name
            if len(leaders) != 1 or leaders[0].partition.applied != self._heads[number]:
                return f"a partition without faults comes to rest [{name}]"
            store = cast(AppMachine, leaders[0].partition.machine).store
            if self._machines_of(number)[0].topology.is_splitting:
                return f"a split ends [{name}]"
            if any(each.backfill or each.is_moving for each in self._machines_of(number)[0].schema.tables.values()):
                return f"a migration ends [{name}]"
            if any(stored_locks(store)):
                return f"no lock remains [{name}]"
            if store.get(WAITING) or leaders[0].partition.mailbox.waiting:
                return f"every command ends [{name}]"
        return "an enqueued command runs when it is due" if (self.next_due_in_s or 0) < -_SKEW_NS / 1e9 else ""

    async def check(self) -> None:
        """Compare the stored data with the serial run's."""
        self.check_records()
        self.serial.check_stores(
            [cast(AppMachine, each.leaders[0].partition.machine).store for each in self.partitions]
        )
        fates = self.links.fates
        self.counts.update({fate.name.lower(): fates[fate] for fate in Fate if fate is not Fate.ANSWERED})


_REVOCATION: Final = msgspec.msgpack.encode(Revocation(derived_key(1, b""), b""))[:9]
"""The beginning of a revocation: an array's length, and its tag."""


def _without_stamps(events: Sequence[Event]) -> list[Event]:
    return [Event(each.kind, each.subject, opened_event(each, ()).data) for each in events]
