"""A simulation of jobs and schedules: the real queue, workers and planning of due times, with faults between them.

    clients, two schedulers, three workers ──► lost, late and repeated requests; lost replies ──► the queue
    two partitions ──► late messages that change one tenant's limits ──────────────────────────┘

Workers are killed, frozen, cut off and stopped. The queue crashes, and recovers from a snapshot and its log. A frozen
worker sends nothing, and its jobs can't be stopped until it wakes.

Promise:    every job ends within its tries, with one recorded result; `at_once` holds except for frozen workers;
            `rate` holds; each lease keeps its tenant's latest limits; every due time fires once; a recovered
            queue has the state that it had.
Not given:  faults of the log and of elections, which other simulations inject for all machines.
Checked by: tests/testing/canaries/test_jobs.py
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.client import AwaitJobs
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import (
    AttemptOutcome,
    Enqueue,
    JobState,
    JobView,
    LaneLimits,
    LeasedJob,
    Poll,
)
from ropewalk.coordination.jobs.schedules import Schedule, plan
from ropewalk.coordination.jobs.standing_polls import StandingPoll, StandingReply
from ropewalk.coordination.jobs.worker import JobKind, Worker, WorkerContext
from ropewalk.core.chain import Position
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Batch, Received, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, invariant
from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import background_tasks, is_set_within
from ropewalk.http.clients.client import ServiceClient
from ropewalk.testing.simulation.harness import Activity, Harness, Process
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.virtual_time import virtual_loop

_S: Final = 10**9
_LEASE_S: Final = 6.0
_SETTLE_S: Final = 1_200
_JOBS: Final = 30
_MAIL: Final = messages.QueueSettings("mail", tries=3, at_once=2, rate=4, rate_period_ns=10 * _S)
_ON_A_PLAN: Final = "cy"
_PLANS: Final = (LaneLimits(), LaneLimits(0), LaneLimits(1), LaneLimits(4, (9, _S)), LaneLimits(None, (2, 20 * _S)))
# Its jobs are forgotten at once, so that their ids can't hide a time that fires twice.
_REPORT: Final = messages.QueueSettings("report", kept_ns=0)
_MINUTELY: Final = Schedule(
    messages.ScheduleSettings("minutely", "* * * * *", "UTC", missed="all", overlap="allow"),
    lambda id_, _: Enqueue(id_, "report", b"{}"),
)


def run_jobs(seed: int) -> Passed | Violation:
    """Run and check one simulation of jobs and schedules."""
    return _Jobs(seed).run()


class _Queue:
    """The queue's partition: a machine, its snapshot, and the records since then."""

    def __init__(self, run: _Jobs) -> None:
        self._run, self._machine = run, JobMachine("jobs", OrderedStore())
        self._snapshot = self._machine.save().parts
        self._log: list[Batch] = []
        self._wakes_at_ns: int | None = None
        self._has_changed = asyncio.Event()
        self.is_up = True
        self.has_become_ready = asyncio.Event()
        self.ends = Counter[str]()

    def apply(self, *commands: messages.Command, mail: Sequence[Received] = ()) -> list[messages.Reply]:
        """Apply a record, and return its replies."""
        self._run.counts["records"] += 1
        requests = [Request(NO_ID, msgspec.msgpack.encode(each)) for each in commands]
        position = Position(self._run.counts["records"])
        self._log.append(Batch(position, virtual_loop().now_ns(), requests, mail, JobMachine.version))
        outcome = self._machine.apply(self._log[-1])
        self._wakes_at_ns = outcome.wakes_at_ns
        self._has_changed.set()
        for event in outcome.events:
            self._run.note(f"{event.kind} {event.subject}")
            if event.subject.startswith(messages.READY):
                self.has_become_ready.set()
                self.has_become_ready = asyncio.Event()
            else:
                self.ends[event.subject.removeprefix(messages.ENDED)] += 1
        if self._run.random.random() < 0.03:
            self._machine.check()
            self._snapshot, self._log = self._machine.save().parts, []
        return [msgspec.msgpack.decode(each, type=messages.Reply) for each in outcome.replies[len(mail) :]]

    def read(self, query: messages.Query, kind: Any) -> Any:
        """Answer a query."""
        return msgspec.msgpack.decode(self._machine.read(msgspec.msgpack.encode(query)), type=kind)

    async def fire_timers(self) -> None:
        """Apply an empty record whenever the machine asks for one."""
        while True:
            self._has_changed.clear()
            due_s = (
                None if self._wakes_at_ns is None else max(0.001, (self._wakes_at_ns - virtual_loop().now_ns()) / _S)
            )
            if not await is_set_within(self._has_changed, due_s if self.is_up else 0.1) and self.is_up:
                self.apply()

    async def crash(self, down_s: float) -> None:
        """Lose the machine, and recover it after `down_s` seconds."""
        self.is_up, digest = False, self._machine.digest()
        await asyncio.sleep(down_s)
        self._machine = JobMachine("jobs", OrderedStore())
        self._machine.load(self._snapshot)
        for batch in self._log:
            self._machine.apply(batch)
        invariant(self._machine.digest() == digest, "a recovered queue has the state that it had")
        self.is_up = True


class _Host:
    """One life of a worker's process. It is the worker's client of the queue, and runs its jobs."""

    def __init__(self, run: _Jobs, name: str) -> None:
        self._run, self.name = run, name
        self.thaws_s, self.reconnects_s, self.is_dead = 0.0, 0.0, False
        self.must_stop = asyncio.Event()

    async def work(self) -> None:
        """Run a worker until it is stopped, or killed by cancellation."""
        kinds = [JobKind(settings, self._handle) for settings in (_MAIL, _REPORT)]
        context = WorkerContext("", cast(ServiceClient, self))
        worker = Worker(context, kinds, concurrency=3, lease_s=_LEASE_S, name=self.name)
        worker.name = self.name
        try:
            async with background_tasks(
                worker.poll_for_ever(), worker.await_jobs_for_ever(), worker.stand_for_ever([context.client])
            ):
                await self.must_stop.wait()
                await worker.drain(2.0)
            await worker.leave()
        finally:
            self.is_dead = True
            await worker.drain(0.0)

    async def ask(self, _: object, asked: Poll | AwaitJobs | StandingPoll, **__: object) -> object:
        """Call one of the endpoints for workers."""
        await self._thaw()
        if self.reconnects_s > self._run.now_s():
            raise NotAccepted("No node can be reached.")
        queue = self._run.queue
        try:
            if isinstance(asked, Poll):
                return await self._run.send(asked)
            if isinstance(asked, StandingPoll):
                return await self._stand(asked)
            await asyncio.sleep(0.01)
            is_ready = queue.read(messages.HasReadyJobs(asked.queues), bool)
            is_ready = is_ready or await is_set_within(queue.has_become_ready, asked.wait_s)
            await asyncio.sleep(self._run.random.uniform(0.001, 0.2))
            return is_ready
        finally:
            await self._thaw()

    async def _stand(self, standing: StandingPoll) -> StandingReply:
        """Write a standing poll soon after a job has arrived, so that it races with the worker's other polls."""
        received_s = self._run.now_s()
        if not await is_set_within(self._run.queue.has_become_ready, standing.wait_s):
            return StandingReply()
        waited_s = self._run.now_s() - received_s
        polled = await self._run.send(msgspec.structs.replace(standing.poll, is_standing=True))
        return StandingReply(cast(messages.Polled, polled).jobs, waited_s)

    async def _thaw(self) -> None:
        while not self.is_dead and self.thaws_s > self._run.now_s():
            await asyncio.sleep(self.thaws_s - self._run.now_s() + 0.001)

    async def _handle(self, _: WorkerContext, job: LeasedJob) -> bytes:
        run, per = self._run, job.arguments
        run.note(f"{self.name} starts attempt {job.attempt} of {job.id}")
        run.running.append((per, self))
        if job.queue == _MAIL.name:
            run.starts[job.id, job.attempt] += 1
        if job.queue == _MAIL.name and per != _ON_A_PLAN.encode():
            at_once = sum(each == per and not host.is_dead and not host.thaws_s for each, host in run.running)
            run.most_at_once = max(run.most_at_once, at_once)
        try:
            await asyncio.sleep(run.random.choice((0.01, 1.0, 4.0, 2 * _LEASE_S)))
            await self._thaw()
        except asyncio.CancelledError:
            if self.is_dead or self.thaws_s <= run.now_s():
                raise
            await self._thaw()
        finally:
            run.running.remove((per, self))
        if run.strikes(0.2):
            raise OSError("The provider is down.")
        return f"{self.name}/{job.attempt}".encode()


class _Jobs(Harness):
    faults = 12

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.running: list[tuple[bytes, _Host]] = []
        self.starts = Counter[tuple[str, int]]()
        self.most_at_once = 0
        self._workers: list[tuple[_Host, Process]] = []
        self._ids: list[str] = []
        self._lives = 0
        self._plans = [(0, LaneLimits())]
        """The limits that have reached the queue, each with its time."""

    async def start(self) -> None:
        self.queue = _Queue(self)
        self.queue.apply(messages.Define([_MAIL, _REPORT], [_MINUTELY.settings]))
        self._began_ns = virtual_loop().now_ns()
        for activity in (self.queue.fire_timers(), self._schedule(), self._schedule()):
            self.spawn(activity)
        for _ in range(3):
            self._start_worker()

    def _start_worker(self) -> None:
        self._lives += 1
        host = _Host(self, f"worker-{self._lives}")
        self._workers.append((host, Process(self, host.work)))
        self._workers[-1][1].start()

    async def send(self, command: messages.Command) -> messages.Reply:
        """Send a command over the faulty network. Raises OutcomeUnknown if no reply arrives."""
        await asyncio.sleep(self.random.uniform(0.001, 0.1))
        if self.strikes(0.1):
            self.counts["late"] += 1
            self.spawn(self._deliver_late(command))
        reply = self.queue.apply(command)[0] if self.queue.is_up and not self.strikes(0.05) else None
        await asyncio.sleep(self.random.uniform(0.001, 0.1))
        if reply is None or self.strikes(0.1):
            self.counts["unknown"] += 1
            await asyncio.sleep(0.5)
            raise OutcomeUnknown("No reply arrived.")
        return reply

    async def _deliver_late(self, command: messages.Command) -> None:
        await asyncio.sleep(self.random.uniform(0.1, 10))
        if self.queue.is_up:
            self.queue.apply(command)

    async def _schedule(self) -> None:
        """Fire the schedule. Two do so, as an old and a new leader may."""
        while True:
            [view] = self.queue.read(messages.ListSchedules(), list[messages.ScheduleView])
            fire = plan(_MINUTELY, view, now_ns=virtual_loop().now_ns())
            await asyncio.sleep(self.random.uniform(0.5, 8))
            if fire is not None:
                with suppress(OutcomeUnknown):
                    await self.send(fire)

    def clients(self) -> Iterable[Activity]:
        return [*map(self._enqueue, ("ada", "ben", _ON_A_PLAN)), *map(self._change_plans, ("app/0", "app/1"))]

    async def _change_plans(self, sender: str) -> None:
        """Send a partition's messages, each exactly once. The last one holds no job."""
        for limits in (*self.random.choices(_PLANS, k=6), LaneLimits(3)):
            await asyncio.sleep(self.random.uniform(0, 30))
            while not self.queue.is_up or self.strikes(0.2):
                await asyncio.sleep(self.random.uniform(0.1, 2))
            self.note(f"{sender} sets {limits}")
            command = msgspec.msgpack.encode(messages.LimitLane(_MAIL.name, _ON_A_PLAN, limits))
            self.queue.apply(mail=[Received(sender, command)])
            self._plans.append((virtual_loop().now_ns(), limits))

    async def _enqueue(self, per: str) -> None:
        for number in range(_JOBS):
            await asyncio.sleep(self.random.choice((0, 0, 1, 12)))
            due_ns = virtual_loop().now_ns() + self.random.choice((0, 0, 0, 20)) * _S
            job = Enqueue(f"{per}-{number}", "mail", per.encode(), per, self.random.randint(0, 1), due_ns)
            await retry(partial(self.send, job), pause_s=0.1)
            self.counts["acknowledged"] += 1
            self._ids.append(job.id)
            if self.random.random() < 0.15:
                with suppress(OutcomeUnknown):
                    await self.send(messages.CancelJobs([self.random.choice(self._ids[-6:])]))

    async def inject_fault(self) -> None:
        await asyncio.sleep(self.random.uniform(0, 15))
        index, seconds = self.random.randrange(3), self.random.choice((0.5, 2 * _LEASE_S))
        host, process = self._workers[index]
        match self.random.choice(("crash", "cut", "freeze", "kill", "stop")):
            case "crash":
                self.counts["crashes"] += 1
                self.note(f"the queue crashes, and is down for {seconds} s")
                await self.queue.crash(seconds)
                return
            case "cut":
                self.counts["cut_off"] += 1
                self.note(f"{host.name} is cut off for {seconds} s")
                host.reconnects_s = self.now_s() + seconds
                return
            case "freeze":
                self.note(f"{host.name} freezes for {seconds} s")
                host.thaws_s = self.now_s() + seconds
                return
            case "kill":
                host.is_dead = True
                process.crash(host.name)
            case _:
                self.note(f"{host.name} stops")
                host.must_stop.set()
        del self._workers[index]
        self._start_worker()

    async def settle(self) -> None:
        minutes = range(self._began_ns // _S // 60 + 1, virtual_loop().now_ns() // _S // 60 + 1)
        self._due = [_MINUTELY.job_at(minute * 60 * _S).id for minute in minutes]
        for _ in range(_SETTLE_S // 20):
            await asyncio.sleep(20)
            if all(self.queue.ends[id_] for id_ in [*self._ids, *self._due]):
                break
        for host, process in self._workers:
            host.is_dead = True
            process.task.cancel()

    async def check(self) -> None:
        attempts: dict[str, list[messages.Attempt]] = {}
        for id_ in self._ids:
            job: JobView = self.queue.read(messages.GetJob(id_), JobView | None)
            invariant(job is not None and job.state.has_ended, "every job ends", job=id_)
            invariant(job.failures <= _MAIL.tries, "a job has no more than its tries", job=id_)
            done = [f"{each.worker}/{each.number}" for each in job.attempts if each.outcome is AttemptOutcome.DONE]
            expected = [job.result.decode()] if job.state is JobState.DONE else []
            invariant(done == expected, "the result is that of the attempt that had the lease", job=id_)
            attempts.setdefault(job.per, []).extend(job.attempts)
        self._check_plans(attempts.pop(_ON_A_PLAN))
        for own in attempts.values():
            times_ns = sorted(each.began_ns for each in own)
            spans_ns = [last - first for first, last in zip(times_ns, times_ns[_MAIL.rate :], strict=False)]
            invariant(all(each >= _MAIL.rate_period_ns for each in spans_ns), "the rate holds in every period")
        invariant(self.most_at_once <= _MAIL.at_once, "at_once holds for workers that never froze")
        for id_ in self._due:
            invariant(self.queue.ends[id_] == 1, "a due time fires once", job=id_, times=self.queue.ends[id_])
        invariant(max(self.starts.values()) == 1, "an attempt starts once", most=self.starts.most_common(1))

    def _check_plans(self, attempts: Sequence[messages.Attempt]) -> None:
        for now_ns in [each.began_ns for each in attempts]:
            since_ns, limits = [plan for plan in self._plans if plan[0] <= now_ns][-1]
            at_once = _MAIL.at_once if limits.at_once is None else limits.at_once
            rate, period_ns = limits.rate or (_MAIL.rate, _MAIL.rate_period_ns)
            running = sum(each.began_ns <= now_ns < cast(int, each.ended_ns) for each in attempts)
            recent = sum(max(since_ns, now_ns - period_ns) < each.began_ns <= now_ns for each in attempts)
            holds = running <= at_once and recent <= rate
            invariant(holds, "a lease keeps its tenant's latest limits", limits=limits, counts=(running, recent))
