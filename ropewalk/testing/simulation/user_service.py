"""Simulation testing of a user's service: its partitions and companions, under faults.

    commands ──► a simulation ──► the same records in another process ──► passed
                    └───────────────────┴─► a mistake ──► shrink the commands ──► the shortest story

Commands are generated before the run (`ropewalk.testing.simulation.command_generator`). The run makes all checks of a
multi-partition simulation, and instruments the service's own functions
(`ropewalk.testing.simulation.instrumentation`). If it finds nothing, a process with another hash seed applies the
same records.

Promise:    the same seed gives the same run and the same story, in any process with the same hash seed.
Not given:  companions with external effects (webhooks, read models) are not run.
Checked by: tests/testing/simulation/test_user_service.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from random import Random
from typing import Final

from ropewalk.coordination.sagas.messages import ListSagas, ListTasks
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.transactions.messages import ListTransactions
from ropewalk.coordination.transactions.strong_reads import coordinates
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.runtime.determinism.determinism_check import CAUSES, DeterminismChecker
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Broken, counting
from ropewalk.testing.simulation.command_generator import Ask, CommandGenerator, CommandOf, runs_sagas, services_of
from ropewalk.testing.simulation.instrumentation import Instrumentation, Line
from ropewalk.testing.simulation.multi_partition import Simulation
from ropewalk.testing.simulation.subscribers import subscriptions_among
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.workload import Asked, Course, Cut

COURSE: Final = Course(clients=4, requests_each=15)
RUNS_MAX: Final = 200
"""The most simulations run to shrink a failing story."""

_STORY_LINES: Final = 40
_PAUSE_S: Final = 1


def run_own(service: Service, seed: int, *, command_of: CommandOf | None = None) -> Passed | Violation:
    """Run and check a service's simulation for a seed. A failure comes with the shortest story found.

    Raises CannotGenerateCommand if no command can be generated.
    """
    asks = CommandGenerator(service, command_of).draw(Random(seed), COURSE.clients * COURSE.requests_each)
    verdict, watch = _play(service, asks, seed=seed, course=COURSE)
    if watch.finding is None:
        # The run failed without a mistake of the service that could be seen, or it holds.
        return verdict
    finding, lines, kind = watch.finding, watch.lines, watch.finding.kind

    def breaks(fewer: Sequence[Ask]) -> bool:
        nonlocal finding, lines
        course = Course(clients=1, requests_each=len(fewer), is_calm=True)
        _, again = _play(service, fewer, seed=seed, course=course)
        if again.finding is None or again.finding.kind != kind:
            return False
        finding, lines = again.finding, again.lines
        return True

    shortest(asks, breaks)
    return Violation(seed, finding.happened, verdict.trace, finding.expected, list(_story(lines)))


def shortest[T](asks: Sequence[T], breaks: Callable[[Sequence[T]], bool]) -> Sequence[T]:
    """Shrink a failing list of requests while it still `breaks`: halves first, single requests last."""
    if not breaks(asks):
        return asks
    size, runs = len(asks) // 2, 1
    while size and runs < RUNS_MAX:
        start = 0
        while start < len(asks) and runs < RUNS_MAX:
            fewer = [*asks[:start], *asks[start + size :]]
            runs += 1
            if fewer and breaks(fewer):
                asks = fewer
            else:
                start += size
        size //= 2
    return asks


def _play(
    service: Service, asks: Sequence[Ask], *, seed: int, course: Course
) -> tuple[Passed | Violation, Instrumentation]:
    """Run one simulation. Return its verdict, and the instrumentation with any mistake of the service."""
    watch = Instrumentation()
    simulation = Simulation(_Own(service, asks, watch), seed, course)
    verdict = simulation.run()
    if watch.finding is None and isinstance(verdict, Passed):
        _compare(service, simulation.logs, watch)
    return verdict, watch


def _compare(service: Service, logs: Mapping[str, Sequence[bytes]], watch: Instrumentation) -> None:
    """Replay the logs in a process with another hash seed, and record any difference as a bug."""
    opinion = DeterminismChecker(service)
    for each in services_of(service):
        for place in each.places:
            partition = Partition(each.machine(MemorySegmentStore(), place))
            # A replay here differs too if the service reads a clock. The other process says at which command.
            partition.results.accepts_others = True
            records = list(counting(logs[place.log_name]))
            for stored in records:
                partition.read_through = Position(stored.link.position - 1)
                partition.admit(stored)
                replies = partition.apply(stored)
                state = partition.digest() if stored is records[-1] else b""
                opinion.tell(place, stored, replies, state=state, outcome=partition.outcome)
    if difference := opinion.close():
        expected = "every process gets the same result from the same records"
        at = [line for line in watch.lines if line.log == difference.place.log_name]
        command = next((line.command for line in at if line.position == difference.position), difference.command)
        happened = f"{command} {difference.what}. Likely causes: {CAUSES}"
        watch.found("process", expected=expected, happened=happened)


class _Own:
    """The workload of generated commands for a user's service."""

    quiet_s = 5.0

    def __init__(self, service: Service, asks: Sequence[Ask], watch: Instrumentation) -> None:
        self._services = {each.name: each for each in services_of(service)}
        self._watch = watch
        self._asks = iter(asks)
        self._queries = [(ask.log, encode_value(ask.key)) for ask in asks]
        self._waits = {ask.request.id for ask in asks if ask.waits}
        self.subscriptions = subscriptions_among([*self._services.values()])
        self.places: Sequence[PartitionId] = [place for each in self._services.values() for place in each.places]

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return self._watch.over(self._services[place.service].machine(shelf, place), place)

    def opening(self) -> Sequence[Asked]:
        return []

    def request(self, _: Random) -> Asked:
        self._end_if_broken()
        ask = next(self._asks)
        return ask.log, ask.request

    def waits_after(self, request: Request) -> bool:
        self._end_if_broken()
        return request.id in self._waits

    def query(self, random: Random) -> tuple[str, bytes]:
        return random.choice(self._queries)

    def judge(self, _: PartitionId) -> None:
        return None

    def check(self, cut: Cut) -> None:
        self._end_if_broken()
        if cut.is_at_rest and all(wakes is None for wakes in self._watch.wakes.values()):
            places = [(service, place) for service in self._services.values() for place in service.places]
            still_open = [each for service, place in places for each in _still_open(cut, service, place.log_name)]
            if still_open:
                raise Broken(f"transactions and sagas end, or wait for somebody [{still_open}]")

    def _end_if_broken(self) -> None:
        if self._watch.finding is not None:
            raise Broken(self._watch.finding.happened)


def _still_open(cut: Cut, service: Service, log: str) -> list[object]:
    """Return a partition's transactions or sagas that are unfinished and wait for no external task."""
    if coordinates(service):
        return list(cut.read(log, ListTransactions()))
    if not runs_sagas(service):
        return []
    asked = {task["id"] for task in cut.read(log, ListTasks())}
    running = [saga for state in (State.RUNNING, State.COMPENSATING) for saga in cut.read(log, ListSagas(state))]
    return [saga for saga in running if saga["id"] not in asked]


def _story(lines: Sequence[Line]) -> Iterator[str]:
    """Yield the applied commands and their replies in order, collapsing consecutive duplicates."""
    told: list[str] = []
    for before, line in zip([None, *lines], lines, strict=False):
        later_s = 0 if before is None else (line.time_ns - before.time_ns) // 10**9
        words = [f"{later_s} s later"] if later_s >= _PAUSE_S else []
        words += [line.cause] if line.cause else []
        words += [f"in {line.log}"] if len({each.log for each in lines}) > 1 else []
        what = f"{', '.join(words)}: {line.command}" if words else line.command
        told.append(f"{what}  →  {line.reply}" if line.reply else what)
    again = [(what, len(list(same))) for what, same in groupby(told)]
    if len(again) > _STORY_LINES:
        yield f"… after {len(again) - _STORY_LINES} other commands"
    for what, count in again[-_STORY_LINES:]:
        yield what if count == 1 else f"{what}  ({count} times)"
