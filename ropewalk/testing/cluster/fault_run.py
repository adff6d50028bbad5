"""A run of a service on real nodes, with faults injected one at a time while clients send requests.

    clients ──► nodes ──► logs on NATS servers ──► replayed ──► clients' responses must follow from them
                  ▲
                faults

The prover joins the cluster as a node that leads nothing. It calls the partitions as other nodes do, so it sees the
positions of replies, and it reads the logs directly. They are checked as in a multi-partition simulation. It also
makes stale reads from each node over HTTP, which that node's own replica serves.

Promise:    a verdict for each promise of `ropewalk.testing.promises`. One that the run never put to the test is
            unknown.
Not given:  a repeatable run: real time and real processes differ each time.
Checked by: tests/cli/chaos/test_nodes.py
"""

import asyncio
from array import array
from bisect import bisect_right
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import cycle, islice
from random import Random
from typing import Any, Final, NamedTuple, Protocol, runtime_checkable
from urllib.parse import quote

import httpx
import msgspec

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import VERSION_MAX, Kind, decode_record, encode_value
from ropewalk.core.machine import Machine
from ropewalk.core.mailbox import Result
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Bug, Damaged, Failed, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.service.operations import BYTES, DEADLINE, TOKEN
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.log import Log
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale
from ropewalk.testing.checkers.history import (
    Acknowledged,
    Broken,
    ChecksClientHistory,
    History,
    LogReplay,
    Seen,
    Undecided,
)
from ropewalk.testing.checkers.log_interleaving import read_side_by_side
from ropewalk.testing.cluster.clients import Callers, Region, region_of
from ropewalk.testing.cluster.timeline import Harm, Timeline
from ropewalk.testing.promises import OF_SERVICES, Promise, State, states
from ropewalk.testing.simulation.command_generator import CommandGenerator, CommandOf, services_of
from ropewalk.testing.simulation.instrumentation import shown
from ropewalk.testing.simulation.subscribers import Subscribers, subscriptions_among
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.workload import Asked, Cut

CLIENTS: Final = 8

_BLOCK: Final = 500
_READERS: Final = 4

_AGES_S: Final = (0.2, 1.0, 5.0)
"""The staleness bounds that reads choose from."""

_ANSWER_S: Final = 30.0
_GIVE_UP_S: Final = 120.0
_FOLLOW_S: Final = 1.0
_REST_S: Final = 2.0
_RESTS_MAX: Final = 30
_CUTS_MAX: Final = 1_000
_READ_RECORDS: Final = 1_000
_TRIM_RECORDS: Final = 1_000
"""The number of records after which the prover lets a log be trimmed."""


class _Pace(NamedTuple):
    """Pacing in seconds: the longest pause of writers and of readers, and the quiet time before a fault."""

    client_s: float
    reader_s: float
    rest_s: float


_REAL: Final = _Pace(0.0, 0.04, 2.0)
_SIMULATED: Final = _Pace(0.2, 0.1, 0.2)
"""The pacing for simulations. Clients must pause, or virtual time would not advance."""


class FaultListener(Protocol):
    """A callback for the start of a fault."""

    def __call__(self, kind: str, what: str, region: str = "") -> None:
        """Receive a fault's kind, its description, and the region that it cuts off, if any."""
        ...


class SharedEngine(Engine, Protocol):
    """An engine whose logs several processes have open."""

    switchboard: RpcTransport


class Nodes(Protocol):
    """The nodes into which faults are injected."""

    @property
    def urls(self) -> Sequence[str]:
        """The HTTP address of each node."""
        ...

    async def harm(self, told: FaultListener) -> None:
        """Cause one fault, and return when all nodes have recovered. Raises NotAccepted if they don't."""
        ...

    async def are_equal(self) -> bool:
        """Return whether all replicas are equal. Raises NotAccepted if they can't be compared."""
        ...


class Workload(Protocol):
    """The requests and checks for a fault run: the subset of `ropewalk.testing.workload` that it needs."""

    def opening(self) -> Sequence[Asked]:
        """Return the setup requests, which run once before all others."""
        ...

    def requests(self, random: Random) -> Iterator[Asked]:
        """Yield an endless stream of generated commands."""
        ...

    def query(self, asked: Asked) -> bytes:
        """Return a query that reads what a request changed."""
        ...

    def check(self, cut: Cut) -> None:
        """Raise Bug if an invariant across partitions is violated."""
        ...


@runtime_checkable
class RecordedWorkload(Protocol):
    """A workload for an app, whose logs hold the results of its commands, and may never stop growing.

    It makes no reads. `services` are those whose logs it checks. `undecided` and `notes` are part of the result.
    """

    services: Sequence[Service]
    promises: Collection[Promise]
    undecided: Collection[Promise]
    notes: Sequence[str]

    def answered(self, acknowledged: Acknowledged) -> None:
        """Receive a reply. Raises NotAccepted if it says that the request must be sent again."""
        ...

    def follow(self, log: str, payloads: Sequence[bytes]) -> None:
        """Receive a log's new records while the clients run."""
        ...

    async def is_idle(self, switchboard: RpcTransport) -> bool:
        """Return True if no background work is running or due."""
        ...

    def replay(self, log: str, payloads: Sequence[bytes], machine: Machine, history: History) -> LogReplay:
        """Return the replay that checks a log."""
        ...


class Shown(NamedTuple):
    """The HTTP form of a query: a GET for JSON if `body` is None, else a POST of bytes."""

    path: str
    body: bytes | None = None


@runtime_checkable
class ShownOverHttp(Protocol):
    """A workload whose queries can also be sent to nodes over HTTP."""

    def shown(self, asked: Asked, query: bytes) -> Shown | None:
        """Return the HTTP form of the query that reads a request's effect, or None."""
        ...


class Typed:
    """A workload of commands generated from a service's types, or by its author's function."""

    def __init__(self, service: Service, command_of: CommandOf | None = None) -> None:
        self._asking = CommandGenerator(service, command_of)
        self._logs = {place.log_name for place in service.places}
        self._keys: dict[bytes, str] = {}

    def opening(self) -> Sequence[Asked]:
        """Return no setup requests: the service starts empty."""
        return ()

    def requests(self, random: Random) -> Iterator[Asked]:
        """Yield an endless stream of generated commands."""
        while True:
            for ask in self._asking.draw(random, _BLOCK):
                self._keys[ask.request.command] = ask.key
                yield ask.log, ask.request

    def query(self, asked: Asked) -> bytes:
        """Return the query for the value under the command's key."""
        return encode_value(self._keys[asked[1].command])

    def shown(self, asked: Asked, _: bytes) -> Shown | None:
        """Return the HTTP path of the value under a command's key, or None for a companion service."""
        is_own = asked[0] in self._logs
        return Shown(f"/state/{quote(self._keys[asked[1].command], safe='')}") if is_own else None

    def check(self, _: Cut) -> None:
        """Do nothing: each machine checks its own invariants."""


class Progress(NamedTuple):
    """The progress of a run. `harm` describes the current fault."""

    seconds: float
    acknowledged: int
    harms: int
    harm: str = ""


class Ran(msgspec.Struct, frozen=True):
    """The result of a fault run: the verdict, the state of each promise, and client latencies.

    `regions` has the latencies per region, if clients were in several. `notes` say what the run has covered.
    """

    verdict: Passed | Violation
    promises: Mapping[Promise, State]
    timeline: Timeline
    waited_s: float
    regions: Sequence[Region] = ()
    nodes: int = 3
    notes: Sequence[str] = ()

    @property
    def undecided(self) -> Sequence[Promise]:
        """The promises whose state is unknown."""
        return [promise for promise, state in self.promises.items() if state is State.UNKNOWN]


async def run_on_nodes(
    service: Service,
    workload: Workload,
    engine: SharedEngine,
    nodes: Nodes,
    *,
    seed: int,
    seconds: float,
    stopped: asyncio.Event,
    on_progress: Callable[[Progress], None],
    is_simulated: bool = False,
    callers: Sequence[Callers] = (),
    rate: int | None = None,
) -> Ran:
    """Send requests for `seconds`, or until `stopped`, while injecting faults; then check the promises.

    All clients use the engine's RPC transport unless `callers` are given, for example in several regions. Together
    they write at most about `rate` times a second. Simulated nodes run in virtual time, which does not support
    threads.
    """
    asking = callers or [Callers(engine.switchboard, nodes.urls)]
    run = _Run(service, workload, engine, nodes, Random(seed), asking, is_simulated=is_simulated, rate=rate)
    broken: Promise | None = None
    verdict: Passed | Violation
    try:
        await run.ask(seconds, stopped, on_progress)
        verdict = await run.judge(seed)
    except Broken as error:
        broken, verdict = error.promise, Violation(seed, str(error), [])
    except Bug as error:
        broken, verdict = Promise.RULES, Violation(seed, str(error), [])
    finally:
        for each in asking:
            await each.close()
    among, notes = (run.app.promises, run.app.notes) if run.app else (OF_SERVICES, ())
    promises = states(broken=broken, undecided={*run.undecided, *(run.app.undecided if run.app else ())}, among=among)
    regions = [region_of(each, run.timeline.harms) for each in callers if each.region]
    return Ran(verdict, promises, run.timeline, run.waited_s, regions, len(nodes.urls), notes)


async def _cancel_if(stopped: asyncio.Event, task: asyncio.Task[None]) -> None:
    """Cancel a task when the run is stopped."""
    await stopped.wait()
    task.cancel()


async def _here[T](function: Callable[..., T], *args: object, **options: object) -> T:
    """Call a function directly, as a stand-in for `asyncio.to_thread` in simulations."""
    return function(*args, **options)


class _Acknowledged:
    """A timeline of the highest log position acknowledged to clients."""

    def __init__(self) -> None:
        self._times_s = array("d")
        self._positions = array("q")

    def add(self, time_s: float, position: Position) -> None:
        """Record an acknowledgement."""
        if position > self.last:
            self._times_s.append(time_s)
            self._positions.append(position)

    @property
    def last(self) -> Position:
        return Position(self._positions[-1]) if self._positions else START

    def at(self, time_s: float) -> Position:
        """Return the highest position acknowledged by `time_s`."""
        count = bisect_right(self._times_s, time_s)
        return Position(self._positions[count - 1]) if count else START


class _Run:
    def __init__(
        self,
        service: Service,
        workload: Workload,
        engine: SharedEngine,
        nodes: Nodes,
        random: Random,
        callers: Sequence[Callers],
        *,
        is_simulated: bool,
        rate: int | None,
    ) -> None:
        self._callers = callers
        self.app = workload if isinstance(workload, RecordedWorkload) else None
        self._services = self.app.services if self.app else services_of(service)
        self._workload = workload
        self._engine = engine
        self._nodes = nodes
        self._random = random
        self._aside: Callable[..., Coroutine[Any, Any, Any]] = _here if is_simulated else asyncio.to_thread
        # On average a client waits for half of `client_s`.
        real = _REAL if rate is None else _REAL._replace(client_s=2 * CLIENTS / rate)
        self._pace = _SIMULATED if is_simulated else real
        self._newest: Asked | None = None
        self._places: Mapping[str, tuple[Service, PartitionId]] = {
            place.log_name: (each, place) for each in self._services for place in each.places
        }
        self._histories = {name: History() for name in self._places}
        self._last = {name: _Acknowledged() for name in self._places}
        self._storages: dict[str, Storage] = {}
        self._payloads: dict[str, list[bytes]] = {name: [] for name in self._places}
        self._unknown = 0
        self._stopped = asyncio.Event()
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._ended_s = self._now_s()
        self._answered_s = array("d")
        self._harms: list[Harm] = []
        self._harm = "", "", ""
        """The current fault's kind, its description, and the region that it cuts off."""
        self._is_back = False
        """True if a client has had a response since the last fault."""
        self.waited_s = 0.0
        self.undecided: set[Promise] = set()

    @property
    def timeline(self) -> Timeline:
        """The timeline of responses and faults."""
        seconds = self._ended_s - self._began_s
        return Timeline(seconds, self._answered_s[: bisect_right(self._answered_s, seconds)], self._harms)

    async def ask(self, seconds: float, stopped: asyncio.Event, on_progress: Callable[[Progress], None]) -> None:
        """Run the clients and readers, and inject faults meanwhile."""
        self._stopped = stopped
        for name, (service, place) in self._places.items():
            # From now on no node trims a log behind what this one has yet to read.
            self._storages[name] = await self._engine.open(service.name, place.partition)
        for asked in self._workload.opening():
            await self._ask(asked, self._callers[0])
        for each in self._callers:
            each.begin()
        self._answered_s = array("d")
        self._began_s = self._now_s()
        ends_s = self._began_s + seconds
        requests = self._workload.requests(self._random)

        async def client(callers: Callers) -> None:
            # A region that is lost comes back when the callers in the others were answered. So these go on asking.
            while (self._now_s() < ends_s or self._harm[2]) and not stopped.is_set():
                if self._pace.client_s:
                    await asyncio.sleep(self._random.random() * self._pace.client_s)
                asked = next(requests)
                await self._ask(asked, callers)
                self._newest = asked
                asked_s, count = self._now_s() - self._began_s, len(self._answered_s)
                on_progress(Progress(asked_s, count, len(self._harms), self._harm[1]))

        has_ended = asyncio.Event()

        async def harmer() -> None:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(self._pace.rest_s, seconds / 3)):
                        await has_ended.wait()
                if has_ended.is_set() or self._now_s() >= ends_s:
                    return
                await self._harm_once()

        async with open_tasks() as harming:
            harmed = harming.create_task(harmer())
            places = list(islice(cycle(self._callers), max(CLIENTS, _READERS)))
            readers = [self._read_for_ever(each) for each in places[: 0 if self.app else _READERS]]
            looking = [] if self._pace is _SIMULATED else [each.look_for_leaders() for each in self._callers]
            try:
                async with background_tasks(self._follow(), *readers, *looking), open_tasks() as tasks:
                    for each in places[:CLIENTS]:
                        tasks.create_task(client(each))
            finally:
                self._ended_s = self._now_s()
            # What the last node had to do is done when it is back, unless nobody waits for that.
            has_ended.set()
            async with background_tasks(_cancel_if(stopped, harmed)):
                await asyncio.wait([harmed])
        # The last fault may have gone on when clients had stopped asking.
        for asked in islice(requests, CLIENTS):
            if self._is_back or not self._harms:
                break
            await self._ask(asked, self._callers[0])

    async def _harm_once(self) -> None:
        """Inject one fault and record its times. Raises Broken if the nodes don't recover."""
        began_s = self._now_s()
        try:
            await self._nodes.harm(self._begin_harm)
        except NotAccepted as error:
            raise Broken(f"the nodes recover from a fault [{self._harm[1]}: {error}]", Promise.BACK) from error
        finally:
            kind, what, region = self._harm
            self._harms.append(Harm(kind, what, began_s - self._began_s, self._now_s() - self._began_s, region))
            self._harm = "", "", ""

    def _begin_harm(self, kind: str, what: str, region: str = "") -> None:
        self._harm, self._is_back = (kind, what, region), False

    async def _ask(self, asked: Asked, callers: Callers) -> None:
        """Retry a request until it gets a reply, and record that. Raises Broken if none arrives."""
        log, request = asked
        asked_s = self._now_s()
        while self._now_s() < asked_s + _GIVE_UP_S:
            if self._stopped.is_set():
                return
            try:
                answers = await callers.submit(log, request, deadline_s=_ANSWER_S)
                answered_s = self._now_s()
                told = Acknowledged(request, answers.replies[0], answers.position, asked_s, answered_s)
                if self.app:
                    self.app.answered(told)
            except NotAccepted as error:
                await asyncio.sleep(min(error.retry_after_s, 0.1))
            except OutcomeUnknown:
                self._unknown += 1
                if not any(request.id):
                    return
            except Failed as error:
                raise Broken(f"no command raises [{shown(request.command)}: {error}]") from error
            except Rejected:
                return
            else:
                self._histories[log].acknowledged.append(told)
                self._last[log].add(answered_s, answers.position)
                self._answered_s.append(answered_s - self._began_s)
                callers.answered(asked_s, answered_s)
                self._is_back |= not self._harm[0]
                self.waited_s = max(self.waited_s, answered_s - asked_s)
                return
        raise Broken(f"a request is answered while most nodes run [{log}, {_GIVE_UP_S:.0f} s]", Promise.BACK)

    async def _read_for_ever(self, callers: Callers) -> None:
        """Read the latest write in a loop. It runs apart from the writers, as a paused node responds late."""
        while True:
            await asyncio.sleep(self._random.random() * self._pace.reader_s)
            if self._newest is not None:
                await self._look(self._newest, callers)

    async def _look(self, asked: Asked, callers: Callers) -> None:
        """Read what was just written at a random level, from the leader or from any node's replica."""
        log, query = asked[0], self._workload.query(asked)
        last, age_s = self._last[log], self._random.choice(_AGES_S)
        there = self._workload.shown(asked, query) if isinstance(self._workload, ShownOverHttp) else None
        if callers.urls and there is not None and self._random.random() < 0.5:
            old = last.at(self._now_s() - age_s)
            await self._look_at_node(log, query, there, callers, age_s, old)
            return
        levels: list[tuple[ReadLevel, Position]] = [
            (STRONG, last.last),
            (AtLeast(VectorClock({log: last.last})), last.last),
            (Stale(age_s), last.at(self._now_s() - age_s)),
        ]
        level, after = self._random.choice(levels)
        try:
            read = await callers.read(log, query, level=level, deadline_s=_ANSWER_S)
        except NotAccepted, OutcomeUnknown:
            return
        self._histories[log].seen.append(Seen(query, read.answer, read.position, after))

    async def _look_at_node(
        self, log: str, query: bytes, there: Shown, callers: Callers, age_s: float, after: Position
    ) -> None:
        """Make a stale read, at most `age_s` old, from a random node over HTTP, and record it."""
        url, began_s = f"{self._random.choice(callers.urls)}{there.path}", self._now_s()
        method, headers = "GET", {DEADLINE: "1"}
        if there.body is not None:
            method, headers = "POST", headers | {"Content-Type": BYTES}
        try:
            found = await callers.send(
                method, url, content=there.body, params={"level": "stale", "max_age_s": age_s}, headers=headers
            )
        except httpx.TransportError:
            return
        if not found.is_success:
            return
        callers.reads_s.append(self._now_s() - began_s)
        if there.body is not None:
            position = VectorClock.parse(found.headers[TOKEN]).at(log)
            self._histories[log].seen.append(Seen(query, found.content, position, after))
            return
        told: Any = msgspec.json.decode(found.content)
        position = VectorClock.parse(told["token"]).at(log)
        answer = msgspec.json.encode(told["value"])
        self._histories[log].seen.append(Seen(query, answer, position, after, is_json=True))

    async def judge(self, seed: int) -> Passed:
        """Replay all logs and check the clients' history. Raises Broken, or Bug for a service's invariant."""
        acknowledged = sum(len(each.acknowledged) for each in self._histories.values())
        reads = sum(len(each.seen) for each in self._histories.values())
        if not acknowledged and not self._stopped.is_set():
            raise Broken("clients are answered", Promise.BACK)
        if not acknowledged:
            self.undecided |= {*Promise}
        if not reads:
            self.undecided.add(Promise.READS)
        if not (self._harms and self._is_back):
            self.undecided.add(Promise.BACK)
        is_at_rest, payloads = await self._read_to_rest(), self._payloads
        readings = {name: self._replay(name) for name in self._places}
        subscribers = Subscribers(_Subscriptions(self._services), {}, is_calm=True)
        letters = await self._aside(
            read_side_by_side, readings, self._random, published=subscribers.heard, check=self._workload.check
        )
        for name, reading in readings.items():
            reading.finish()
            if is_at_rest:
                letters.check_at_rest(name, reading.replica.mailbox)
            await self._check_clients(self._histories[name], reading)
        await self._check_replicas()
        return Passed(
            seed,
            [],
            acknowledged=acknowledged,
            reads=reads,
            unknown=self._unknown,
            crashes=sum(harm.kind == "kill" for harm in self._harms),
            records=sum(len(each) for each in payloads.values()),
            skipped=sum(len(payloads[name]) - reading.counted for name, reading in readings.items()),
            messages=letters.taken_in,
            again=letters.again,
        )

    def _replay(self, log: str) -> LogReplay:
        service, place = self._places[log]
        machine = service.machine(MemorySegmentStore(), place)
        if self.app:
            return self.app.replay(log, self._payloads[log], machine, self._histories[log])
        return LogReplay(self._payloads[log], machine, judge=None, history=self._histories[log])

    async def _check_clients(self, history: History, reading: LogReplay) -> None:
        """Check the clients' view of one object without the log, if the workload supports that."""
        if isinstance(self._workload, ChecksClientHistory):
            try:
                await self._aside(self._workload.check_clients, history.acknowledged, reading.written)
            except Undecided as error:
                self.undecided.add(error.promise)

    async def _check_replicas(self) -> None:
        try:
            are_equal = await self._nodes.are_equal()
        except NotAccepted:
            self.undecided.add(Promise.REPLICAS)
            return
        if not are_equal:
            raise Broken("all replicas of a partition have the same state", Promise.REPLICAS)

    async def _follow(self) -> None:
        """Read the logs while they grow, so that nodes may trim them as usual."""
        kept = dict.fromkeys(self._storages, 0)
        while True:
            await asyncio.sleep(_FOLLOW_S)
            for name, storage in self._storages.items():
                # What can't be read now must be readable when all faults are over.
                with suppress(RopewalkError):
                    read = await _read_on(storage.log, self._payloads[name])
                    if self.app and read:
                        self.app.follow(name, self._payloads[name][-read:])
                    kept[name] += read
                    if kept[name] >= _TRIM_RECORDS:
                        await storage.log.trim(through=Position(len(self._payloads[name])))
                        kept[name] = 0

    async def _read_to_rest(self) -> bool:
        """Read all logs until they stop growing. Return False if an app goes on working, as with retries of jobs.

        Read errors are retried: a log may be unreadable for some seconds after a fault that Ctrl-C interrupted.
        A service is also at rest if only empty records come, as they do for the Strong reads of idle subscriptions.
        """
        unread: RopewalkError | None = None
        is_idle, was_quiet = self.app is None, False
        for attempt in range(_RESTS_MAX + (_CUTS_MAX if self.app else 0)):
            news, unread = 0, None
            known = [(each, len(each)) for each in self._payloads.values()]
            for name, storage in self._storages.items():
                try:
                    news += await _read_on(storage.log, self._payloads[name])
                except (NotAccepted, OutcomeUnknown) as error:
                    unread = error
                except RopewalkError as error:
                    raise Broken(f"every record can be read again: {error}", Promise.KEPT) from error
            # Even without a pause, a pass that finds nothing new ends at a consistent cut.
            if not news and unread is None and (is_idle or attempt >= _RESTS_MAX):
                return attempt < _RESTS_MAX
            is_quiet = unread is None and all(_is_empty(new) for each, count in known for new in each[count:])
            if is_quiet and was_quiet and self.app is None:
                # The cut is the pass before: one of these records may have fired a timer whose message is in transit.
                for each, count in known:
                    del each[count:]
                return True
            was_quiet = is_quiet
            if attempt < _RESTS_MAX:
                is_idle = self.app is None or await self.app.is_idle(self._engine.switchboard)
                await asyncio.sleep(_REST_S)
        if unread is not None:
            raise Broken(f"every record can be read again: {unread}", Promise.KEPT) from unread
        raise Broken("a service that nobody asks comes to rest", Promise.BACK)


class _Subscriptions:
    """The subscriptions among a set of services."""

    def __init__(self, services: Sequence[Service]) -> None:
        self.subscriptions = subscriptions_among(services)


def _is_empty(payload: bytes) -> bool:
    """Return True for a record that has no command or message, and opens no term."""
    try:
        record = decode_record(START, payload, machine_version_max=VERSION_MAX).record
    except Damaged:
        return False
    return record.kind is Kind.BATCH and not record.requests and all(type(each) is Result for each in record.notes)


async def _read_on(log: Log, payloads: list[bytes]) -> int:
    """Append a log's unread records to `payloads`, and return how many there were."""
    before = len(payloads)
    while records := await log.read(after=Position(len(payloads)), limit=_READ_RECORDS):
        payloads += [each.payload for each in records]
    return len(payloads) - before
