"""The worker and the scheduler of `App.test`. They use the real queue.

Jobs run one at a time. Only async ones whose limits concern overlap run together, as many as the queue leases. They
begin in order on one event loop, so a test can count them. A workflow's run is a job too, which ends whenever the run
waits.
A job runs on an event loop in another thread while the test waits, without the test's lock, so it can call the app.

Checked by: tests/app/callables/jobs/test_jobs.py
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import product, takewhile
from typing import Any, Final, NamedTuple, cast

import msgspec

from ropewalk.app.callables.calls.functions import Backend, Options, request_id_for
from ropewalk.app.callables.calls.secret_copies import opened_data
from ropewalk.app.callables.calls.stand_ins import SimulatedFailure
from ropewalk.app.callables.frameworks.django_connections import sharing_transactions
from ropewalk.app.callables.jobs import Job, QueuedFunction, encode_refusal, outcome_in, step_result
from ropewalk.app.callables.registry import Registry
from ropewalk.app.callables.run_lists import ListCall, page_reply, query_of
from ropewalk.app.callables.workflows import Workflow, command_reply
from ropewalk.app.database.messages import KEY_REUSED, Call
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.background.command_jobs import command_call
from ropewalk.app.node.background.job_service import kinds_of, run_job
from ropewalk.app.node.background.steps import MISTAKES, definitions_of
from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.limits import JOB_LEASE_MAX_S
from ropewalk.coordination.jobs.messages import (
    AttemptOutcome,
    AttemptResult,
    Declined,
    FinalFailure,
    JobState,
    JobView,
    LeasedJob,
    Stamped,
)
from ropewalk.coordination.jobs.receipts import changed_receipts
from ropewalk.coordination.jobs.releases import ACTIVATION_FORM
from ropewalk.coordination.jobs.schedules import next_due_ns, plan
from ropewalk.coordination.jobs.worker import CONCURRENCY, definition_of, failure_of, rejection_of, report_of
from ropewalk.coordination.workflows import repeated_starts
from ropewalk.coordination.workflows.activation import activate
from ropewalk.coordination.workflows.client import may_be_repeat, reply_to_repeat
from ropewalk.coordination.workflows.dropped_runs import UNDER_WAY, change_for
from ropewalk.coordination.workflows.journal_port import DirectJournal
from ropewalk.coordination.workflows.messages import (
    Answer,
    GetRun,
    GetSummary,
    JournalPage,
    Listed,
    ListRepeatedStarts,
    ListRuns,
    Operate,
    Start,
    Summary,
    View,
    queue_name,
    run_of_job,
)
from ropewalk.coordination.workflows.schedules import STARTS, run_id_of, start_in
from ropewalk.coordination.workflows.state import RepeatedStart, State
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.refusals import Refused
from ropewalk.errors import Failed, Rejected
from ropewalk.host.background_loop import BackgroundLoop

_JOBS_AT_ONE_TIME_MAX: Final = 10_000
"""Attempts without the clock moving, after which jobs are taken to start each other for ever."""

_ENDED: Final = (State.COMPLETED, State.COMPENSATED, State.ABANDONED)
_REPLIES: Final[msgspec.msgpack.Decoder[messages.Reply]] = msgspec.msgpack.Decoder(messages.Reply)

_Result = AttemptResult | BaseException


class LogAccess(NamedTuple):
    """A test's access to a partition: `write` applies an encoded command, and `read` answers an encoded query.

    `write` may get a request id too, and returns no bytes if another command has used that.
    """

    write: Callable[..., bytes]
    read: Callable[[bytes], bytes]


class InlineWorker:
    """The worker of a test's queue and journal. `deliver` passes on the messages between the test's partitions.

    Without `runs_jobs`, only scheduled commands run.
    """

    def __init__(
        self,
        backend: Backend,
        lock: threading.Condition,
        queue: LogAccess,
        journal: LogAccess,
        deliver: Callable[[], None],
        now_ns: Callable[[], int],
        *,
        runs_jobs: bool,
    ) -> None:
        self._backend, self._lock, self._now_ns = backend, lock, now_ns
        self._queue, self._journal, self._deliver = queue, journal, deliver
        self._runs_jobs = runs_jobs
        self._code = Registry()
        self._queues: list[str] = []
        self._holding: list[tuple[str, int]] = []
        self._gathered: list[LeasedJob] = []
        """The held jobs that have not begun, in the order of their leases."""
        self._idle_loops: list[BackgroundLoop[None]] = []

    def deploy(self, code: Registry) -> None:
        """Put this code's queues and schedules into force."""
        kinds, self._code = kinds_of(code), code
        self._queues = [each.settings.name for each in kinds if self._runs_jobs or each.needs_node]
        schedules = [each.settings for each in code.schedules.values()]
        self.submit(msgspec.structs.replace(definition_of(kinds, schedules), ignores_archive=True))
        for name, state in product(sorted(code.dropped), (JobState.RUNNING, JobState.WAITING)):
            query = messages.ListJobs(name, state)
            while query.before:
                page = self._ask(query, messages.JobPage)
                self.submit(messages.CancelJobs([each.id for each in page.items], "a deploy", "it is dropped"))
                query = msgspec.structs.replace(query, before=page.next or 0)

    def follow_drops(self) -> None:
        """Make the runs of dropped workflows stuck, and continue those whose workflow is defined again."""
        for state in *UNDER_WAY, State.STUCK:
            for run in self._runs(ListRuns(state)):
                if command := change_for(run, dropped=self._code.dropped, defined=self._code.workflows):
                    self._write_journal(command)

    def _runs(self, query: ListRuns) -> Iterator[Listed]:
        while page := decode_value(self._journal.read(encode_message(query)), list[Listed]):
            yield from page
            query = msgspec.structs.replace(query, after=page[-1].position)

    def close(self) -> None:
        """End the threads of the event loops."""
        while self._idle_loops:
            self._idle_loops.pop().close()

    def submit(self, command: messages.Command) -> messages.Reply:
        """Apply a command to the queue."""
        return _REPLIES.decode(self._queue.write(encode_message(command)))

    def job(self, id_: str) -> JobView | None:
        """Return a job, or None if it is unknown."""
        view: JobView | None = self._ask(messages.GetJob(id_), JobView | None)
        return view

    def items(self, query: messages.GetItems) -> messages.ItemPage:
        """Return a page of a run's stream."""
        page: messages.ItemPage = self._ask(query, messages.ItemPage)
        return page

    def is_running(self, id_: str) -> bool:
        """Return True if some thread runs the job with this id, or the workflow's run."""
        return any(id_ in (held, run_of_job(held)) for held, _ in self._holding)

    def outcome(self, function: QueuedFunction[Any, Any], id_: str) -> tuple[bytes, bool]:
        """Return the reply to a `ResultCall`, and whether it is final."""
        if isinstance(function, Workflow):
            summary, page = self._summary(id_), None
            if query := function.result_query(summary):
                page = msgspec.msgpack.decode(self._journal.read(encode_message(query)), type=JournalPage | None)
            reply = function.summary_reply(summary, page)
        else:
            reply = cast("Job[Any, Any]", function).outcome_reply(self.job(id_))
        return reply, reply == function.unknown_reply() or outcome_in(reply).state.has_ended

    def arguments_of(self, function: QueuedFunction[Any, Any], id_: str) -> Stamped | None:
        """Return the arguments of a job or a workflow's run as JSON, or None if it is unknown."""
        if isinstance(function, Workflow):
            run = msgspec.msgpack.decode(self._journal.read(encode_message(GetRun(id_))), type=View | None)
            return function.input_in(run)
        return None if (job := self.job(id_)) is None else Stamped(job.arguments, job.stamp)

    def call_workflow(self, workflow: Workflow[Any, Any], call: Call, options: Options) -> bytes:
        """Start, answer or list runs, and return the encoded reply."""
        if isinstance(call, ListCall):
            keyed = (run for run in self._runs(query_of(call)) if run.key is not None)
            return page_reply(call, keyed)
        command = workflow.outside_command(call, options)
        if isinstance(command, Answer) and not workflow.has_run(self._summary(command.id)):
            return workflow.unknown_reply()
        if isinstance(command, Answer) and command.name in workflow.terms().queued:
            # Only its request id tells a resent signal from an equal one.
            written = self._journal.write(encode_message(command), request_id_for(options))
            if not written:
                summary = self._reply_to_repeat(workflow, command)
                return KEY_REUSED if summary is None else command_reply(command, summary)
            return command_reply(command, msgspec.msgpack.decode(written, type=Summary | Refused))
        reply = self._write_journal(command)
        if isinstance(reply, Refused) and isinstance(command, Start):
            query = GetRun(command.id, with_first_input=True)
            view = msgspec.msgpack.decode(self._journal.read(encode_message(query)), type=View | None)
            reply = workflow.reply_to_start(view, command, reply)
        elif isinstance(reply, Refused) and isinstance(command, Answer) and may_be_repeat(command, reply):
            reply = self._reply_to_repeat(workflow, command) or reply
        return command_reply(command, reply)

    def _reply_to_repeat(self, workflow: Workflow[Any, Any], command: Answer) -> Summary | None:
        view = msgspec.msgpack.decode(self._journal.read(encode_message(GetRun(command.id))), type=View | None)
        return reply_to_repeat(view, command, partial(opened_data, workflow.code))

    def due_times_ns(self) -> list[int]:
        """Return the next due time of each schedule."""
        times_ns = [next_due_ns(each.settings, after_ns=self._now_ns()) for each in self._code.schedules.values()]
        return [each for each in times_ns if each is not None]

    def run_ready(self, *, is_awaited: bool = False) -> int:
        """Fire the schedules, and run and count the jobs that are due. Inside a job, only if it waits for another."""
        polls = 0
        while polls < _JOBS_AT_ONE_TIME_MAX:
            with self._lock:
                if len(self._holding) > len(self._gathered) and not is_awaited:
                    return polls
                if self._code.workflows:
                    self._deliver()
                    self._compare_starts()
                self._fire_schedules()
                if self._may_gather() and self._ask(messages.HasReadyJobs(self._queues), bool):
                    polls += 1
                    together = self._lease_next()
                elif not (together := self._take_gathered()):
                    return polls
            self._run(together)
        raise AppUsageError("Jobs start each other without end. Let them stop, or use `using(after=…)`.")

    def _lease_next(self) -> list[LeasedJob]:
        """Lease a job, and return the jobs that are to begin now."""
        for leased in self._poll(limit=1):
            self._holding.append((leased.id, leased.attempt))
            if self._is_activation(leased):
                # Its steps may join the gathered jobs.
                return [leased]
            self._gathered.append(leased)
        return [] if self._may_gather() else self._take_gathered()

    def _may_gather(self) -> bool:
        return len(self._gathered) < CONCURRENCY and all(map(self._may_overlap, self._gathered))

    def _take_gathered(self) -> list[LeasedJob]:
        together = [*takewhile(self._may_overlap, self._gathered)] or self._gathered[:1]
        del self._gathered[: len(together)]
        return together

    def _may_overlap(self, leased: LeasedJob) -> bool:
        job = self._code.jobs.get(leased.queue)
        if job is None or not job.is_async or self._code.stand_ins is not None:
            return False
        return job.per is not None or job.settings.at_once > 1

    def _is_activation(self, leased: LeasedJob) -> bool:
        return leased.queue in map(queue_name, self._code.workflows)

    def _compare_starts(self) -> None:
        comparisons = {name: each._compare_inputs for name, each in self._code.workflows.items()}
        while True:
            starts = decode_value(self._journal.read(encode_message(ListRepeatedStarts())), list[RepeatedStart])
            if not (commands := repeated_starts.verdicts(starts, comparisons)):
                return
            for command in commands:
                self._journal.write(encode_message(command))
            self._deliver()

    def _fire_schedules(self) -> None:
        for view in self._ask(messages.ListSchedules(), list[messages.ScheduleView]):
            schedule = self._code.schedules[view.settings.name]
            if schedule.is_running is not None and view.last_job and not view.is_running:
                last = self._summary(run_id_of(view.last_job))
                view = msgspec.structs.replace(view, is_running=last is not None and last.state not in _ENDED)
            if fire := plan(schedule, view, now_ns=self._now_ns()):
                self.submit(fire)

    def _run(self, together: Sequence[LeasedJob]) -> None:
        """Run some jobs to their ends, and then raise the first error that a test must see."""
        if not together:
            return
        first = together[0]
        mistakes: list[BaseException] = []
        receipts: dict[str, bytes] = {}

        async def run(leased: LeasedJob) -> bytes | Stamped:
            job = self._code.jobs[leased.queue]
            try:
                async with asyncio.timeout(job.timeout_s):
                    return await run_job(job, leased)
            finally:
                receipts[leased.id] = changed_receipts()

        results: Sequence[_Result]
        if first.queue in self._code.jobs:
            results = self._attempts(together, run)
        elif self._is_activation(first):
            results = self._attempts(together, partial(self._activate, mistakes))
        elif first.queue == STARTS:
            start = start_in(first)
            self._write_journal(msgspec.structs.replace(start, terms=self._code.workflows[start.workflow].terms()))
            results = [report_of(first, b"null")]
        else:
            results = [self._run_command(first)]
        for leased, result in zip(together, results, strict=True):
            if (error := self._report(leased, result, receipts.get(leased.id, b""))) is not None:
                mistakes.append(error)
        if mistakes:
            raise mistakes[0]

    def _report(self, leased: LeasedJob, result: _Result, receipts: bytes) -> BaseException | None:
        """Record an attempt's result. Return its error if the test must see that."""
        if isinstance(result, AttemptResult):
            report = result
        elif isinstance(result, Declined):
            report = report_of(leased, result)
        elif isinstance(result, Rejected) and not isinstance(result, Failed):
            report = rejection_of(leased, result, encode_refusal(result))
        else:
            report = failure_of(leased, result, self._code.meters.roots)
        with self._lock:
            self._holding.remove((leased.id, leased.attempt))
            self._poll(msgspec.structs.replace(report, receipts=receipts), limit=0)
            self._lock.notify_all()
            view = self.job(leased.id)
        if isinstance(result, AttemptResult | SimulatedFailure):
            return None
        if isinstance(result, FinalFailure):
            failure = Failed(str(result))
            failure.__cause__ = result
            return failure
        is_mistake = leased.queue not in self._code.jobs or isinstance(result, AssertionError | AppUsageError)
        is_final = not isinstance(result, Exception) or (view and view.state is JobState.FAILED)
        return result if report.outcome is AttemptOutcome.FAILED and (is_mistake or is_final) else None

    def _run_command(self, leased: LeasedJob) -> _Result:
        try:
            command, call, options = command_call(self._code, leased)
            reply = self._backend.call_sync(command, call, options)
            return report_of(leased, step_result(command, reply))
        except Exception as error:  # noqa: BLE001 - recorded, and then raised
            return error

    async def _activate(self, mistakes: list[BaseException], leased: LeasedJob) -> bytes:
        MISTAKES.set(mistakes)
        journal = DirectJournal(lambda _, each: self._journal.write(each), lambda _, each: self._journal.read(each))
        result = await activate(leased, definitions_of(self._code), journal, node=None, lingers=False)
        summary = self._summary(run_of_job(leased.id) or "")
        if summary is not None and summary.state is State.STUCK and SimulatedFailure.__name__ not in summary.stuck:
            mistakes.append(Failed(f"The workflow {summary.id} is stuck: {summary.stuck}"))
        return result

    def _attempts(
        self, together: Sequence[LeasedJob], work: Callable[[LeasedJob], Awaitable[bytes | Stamped]]
    ) -> list[_Result]:
        async def attempt(leased: LeasedJob) -> _Result:
            try:
                return report_of(leased, await work(leased))
            except BaseException as error:  # noqa: BLE001 - whatever the app's function raises
                return error

        async def attempt_all(_: None) -> list[_Result]:
            return await asyncio.gather(*map(attempt, together))

        if self._code.stand_ins is not None:
            return [self._code.stand_ins.run(attempt(each)) for each in together]
        # A loop is used again, since jobs may share a client that is bound to it.
        with self._lock:
            loop = self._idle_loops.pop() if self._idle_loops else BackgroundLoop(nullcontext, name="ropewalk jobs")
        with sharing_transactions():
            results = loop.submit(attempt_all).result()
        self._idle_loops.append(loop)
        return results

    def _poll(self, *results: AttemptResult, limit: int) -> list[LeasedJob]:
        reply = self.submit(
            messages.Poll(
                "test",
                self._queues,
                limit,
                JOB_LEASE_MAX_S * 1_000,
                self._holding,
                results,
                release=self._code.release,
                reads=ACTIVATION_FORM,
            )
        )
        return list(cast(messages.Polled, reply).jobs)

    def _ask(self, query: messages.Query, kind: Any) -> Any:
        return msgspec.msgpack.decode(self._queue.read(encode_message(query)), type=kind)

    def _summary(self, id_: str) -> Summary | None:
        return msgspec.msgpack.decode(self._journal.read(encode_message(GetSummary(id_))), type=Summary | None)

    def _write_journal(self, command: Start | Answer | Operate) -> object:
        return msgspec.msgpack.decode(self._journal.write(encode_message(command)), type=Summary | Refused)
