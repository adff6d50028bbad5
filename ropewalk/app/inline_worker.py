"""The worker and the scheduler of `App.test`. They use the real queue, and run one job at a time.

A job runs on an event loop in another thread while the test waits, without the test's lock, so it can call the app.

Checked by: tests/app/test_jobs.py
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, Final, cast

import msgspec

from ropewalk.app.errors import AppUsageError
from ropewalk.app.functions import Backend
from ropewalk.app.job_service import kinds_of, run_job, scheduled_options
from ropewalk.app.jobs import Job, encode_refusal
from ropewalk.app.messages import value_in
from ropewalk.app.registry import Registry
from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.limits import JOB_LEASE_MAX_S
from ropewalk.coordination.jobs.messages import AttemptOutcome, AttemptResult, JobState, JobView, LeasedJob
from ropewalk.coordination.jobs.schedules import next_due_ns, plan
from ropewalk.coordination.jobs.worker import check_result_size, error_text
from ropewalk.core.codec import encode_message
from ropewalk.errors import Failed, Rejected
from ropewalk.host.background_loop import BackgroundLoop

_JOBS_AT_ONE_TIME_MAX: Final = 10_000
"""Attempts without the clock moving, after which jobs are taken to start each other for ever."""

_REPLIES: Final[msgspec.msgpack.Decoder[messages.Reply]] = msgspec.msgpack.Decoder(messages.Reply)


class InlineWorker:
    """A test's access to its queue: `write` applies an encoded command, and `read` answers an encoded query.

    Without `runs_jobs`, only scheduled commands run.
    """

    def __init__(
        self,
        backend: Backend,
        lock: threading.Condition,
        write: Callable[[bytes], bytes],
        read: Callable[[bytes], bytes],
        now_ns: Callable[[], int],
        *,
        runs_jobs: bool,
    ) -> None:
        self._backend, self._lock, self._write, self._read, self._now_ns = backend, lock, write, read, now_ns
        self._runs_jobs = runs_jobs
        self._code = Registry()
        self._queues: list[str] = []
        self._holding: list[tuple[str, int]] = []
        self._idle_loops: list[BackgroundLoop[None]] = []

    def deploy(self, code: Registry) -> None:
        """Put this code's queues and schedules into force."""
        kinds, self._code = kinds_of(code), code
        self._queues = [each.settings.name for each in kinds if self._runs_jobs or each.needs_node]
        schedules = [each.settings for each in code.schedules.values()]
        self.submit(messages.Define([each.settings for each in kinds], schedules))
        for name in sorted(code.dropped):
            query = messages.ListJobs(name, JobState.WAITING)
            while query.before:
                page = self._ask(query, messages.JobPage)
                self.submit(messages.CancelJobs([each.id for each in page.items], "a deploy", "it is dropped"))
                query = msgspec.structs.replace(query, before=page.next or 0)

    def close(self) -> None:
        """End the threads of the event loops."""
        while self._idle_loops:
            self._idle_loops.pop().close()

    def submit(self, command: messages.Command) -> messages.Reply:
        """Apply a command to the queue."""
        with self._lock:
            return _REPLIES.decode(self._write(encode_message(command)))

    def job(self, id_: str) -> JobView | None:
        """Return a job, or None if it is unknown."""
        view: JobView | None = self._ask(messages.GetJob(id_), JobView | None)
        return view

    def due_times_ns(self) -> list[int]:
        """Return the next due time of each schedule."""
        times_ns = [next_due_ns(each.settings, after_ns=self._now_ns()) for each in self._code.schedules.values()]
        return [each for each in times_ns if each is not None]

    def run_ready(self, *, is_awaited: bool = False) -> None:
        """Fire the schedules and run the jobs that are due. Inside a job, only if it waits for another."""
        for _ in range(_JOBS_AT_ONE_TIME_MAX):
            with self._lock:
                if self._holding and not is_awaited:
                    return
                self._fire_schedules()
                if not self._ask(messages.HasReadyJobs(self._queues), bool):
                    return
                leased = self._poll(limit=1)
                self._holding += [(each.id, each.attempt) for each in leased]
            for each in leased:
                self._run(each)
        raise AppUsageError("Jobs start each other without end. Let them stop, or use `using(after=…)`.")

    def _fire_schedules(self) -> None:
        for view in self._ask(messages.ListSchedules(), list[messages.ScheduleView]):
            if fire := plan(self._code.schedules[view.settings.name], view, now_ns=self._now_ns()):
                self.submit(fire)

    def _run(self, leased: LeasedJob) -> None:
        held, job = (leased.id, leased.attempt), self._code.jobs.get(leased.queue)
        result = self._run_command(leased) if job is None else self._run_job(job, leased)
        if isinstance(result, bytes):
            report = AttemptResult(*held, AttemptOutcome.DONE, result)
        elif isinstance(result, Rejected) and not isinstance(result, Failed):
            report = AttemptResult(*held, AttemptOutcome.REJECTED, encode_refusal(result), error_text(result))
        else:
            report = AttemptResult(*held, AttemptOutcome.FAILED, error=error_text(result))
        with self._lock:
            self._holding.remove(held)
            self._poll(report, limit=0)
            self._lock.notify_all()
            view = self.job(leased.id)
        if report.outcome is AttemptOutcome.FAILED and isinstance(result, BaseException):
            is_mistake = job is None or isinstance(result, AssertionError | AppUsageError)
            if is_mistake or not isinstance(result, Exception) or (view and view.state is JobState.FAILED):
                raise result

    def _run_command(self, leased: LeasedJob) -> bytes | BaseException:
        command = self._code.commands[leased.queue]
        try:
            call = command.call_from(leased.arguments)
            return check_result_size(value_in(self._backend.call_sync(command, call, scheduled_options(leased))))
        except Exception as error:  # noqa: BLE001 - recorded, and then raised
            return error

    def _run_job(self, job: Job[Any, Any], leased: LeasedJob) -> bytes | BaseException:
        async def attempt(_: None) -> bytes | BaseException:
            try:
                async with asyncio.timeout(job.timeout_s):
                    return check_result_size(await run_job(job, leased))
            except BaseException as error:  # noqa: BLE001 - whatever the app's function raises
                return error

        # A loop is used again, since jobs may share a client that is bound to it.
        with self._lock:
            loop = self._idle_loops.pop() if self._idle_loops else BackgroundLoop(nullcontext, name="ropewalk jobs")
        result = loop.submit(attempt).result()
        self._idle_loops.append(loop)
        return result

    def _poll(self, *results: AttemptResult, limit: int) -> list[LeasedJob]:
        reply = self.submit(
            messages.Poll("test", self._queues, limit, JOB_LEASE_MAX_S * 1_000, self._holding, results)
        )
        return list(cast(messages.Polled, reply).jobs)

    def _ask(self, query: messages.Query, kind: Any) -> Any:
        with self._lock:
            return msgspec.msgpack.decode(self._read(encode_message(query)), type=kind)
