"""An app's jobs on the job queue: their handlers, and the routes that start one and await its result.

    POST /job-runs/send           {"to": "ada"}                       {"answer": "send:…", "token": ""}
    POST /job-runs/send/batch     [{"key": "a", "arguments": {…}}]    {"answer": ["send:a"], "token": ""}
    POST /job-runs/send/result    {"id": "send:…", "wait_s": 5}       {"answer": {"state": "done", "result": …}, …}

Not given:  stopping a plain function. After a timeout or a lost lease its thread goes on, and its result is dropped.
Checked by: tests/app/test_jobs.py
"""

import asyncio
import inspect
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from typing import Annotated, Any, cast

import msgspec
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.app.codecs import to_json
from ropewalk.app.embedded import EmbeddedBackend
from ropewalk.app.errors import Refuse
from ropewalk.app.functions import Command, Options
from ropewalk.app.jobs import STARTS_MAX, AwaitResult, Job, KeyedStart, ResultCall, RunOutcome, encode_refusal
from ropewalk.app.messages import RESULT, value_in
from ropewalk.app.queue import EPOCH
from ropewalk.app.registry import JOB_BACKEND, Registry
from ropewalk.app.routes import path_of, problem_of, response_of, summary_of
from ropewalk.app.schemas import request_schema
from ropewalk.coordination.jobs.messages import LeasedJob, QueueSettings
from ropewalk.coordination.jobs.service import DROPPED_QUEUES, RUNS_JOBS, with_jobs
from ropewalk.coordination.jobs.worker import JobKind, WorkerContext
from ropewalk.coordination.workflows.flow import STEP, Step
from ropewalk.http.authorization import verified_caller
from ropewalk.http.openapi import JsonSchema
from ropewalk.http.problems import bad_request
from ropewalk.http.requests import body_of, deadline_s_of, key_of, query_of
from ropewalk.runtime.extensions import extend
from ropewalk.runtime.handles import ServiceHandle
from ropewalk.runtime.operations import DEADLINE_PARAMETER, JSON, WRITE_PARAMETERS, Operation, Parameter
from ropewalk.runtime.service import Service

_Microseconds = Annotated[int, msgspec.Meta(ge=0, le=2**63 // 1_000)]
_Starts = Annotated[list[KeyedStart], msgspec.Meta(min_length=1, max_length=STARTS_MAX)]


class JobStarted(msgspec.Struct, frozen=True):
    """The response to a start: `answer` is the job's id."""

    answer: str


class JobsStarted(msgspec.Struct, frozen=True):
    """The response to a batch of starts: `answer` has the jobs' ids, in order."""

    answer: list[str]


class JobAwaited(msgspec.Struct, frozen=True):
    """The response to a wait for a job's result."""

    answer: RunOutcome


class _StartQuery(msgspec.Struct, frozen=True):
    priority: Annotated[int, msgspec.Meta(gt=-(2**31), lt=2**31)] | None = None
    after_us: _Microseconds | None = None
    at_us: _Microseconds | None = None


def with_app_jobs(service: Service, code: Registry, *, work: bool) -> Service:
    """Return an app's service with its job queue, its schedules and the routes of its jobs."""
    service = with_jobs(service, *kinds_of(code), schedules=list(code.schedules.values()))
    operations = [each for job in code.jobs.values() for each in _operations(job)]
    return extend(service, RUNS_JOBS.to(work), DROPPED_QUEUES.to(code.dropped), operations=operations)


def kinds_of(code: Registry) -> list[JobKind]:
    """Return a kind of job for each job, and for each command that has a schedule."""
    jobs = [
        JobKind(job.settings, partial(_handle_job, code, job), job.timeout_s, encode_refusal=encode_refusal)
        for job in code.jobs.values()
    ]
    return jobs + [
        JobKind(QueueSettings(name), partial(_handle_command, command), needs_node=True)
        for name, command in code.commands.items()
        if command.is_scheduled
    ]


async def run_job(job: Job[Any, Any], leased: LeasedJob, node: ServiceHandle | None = None) -> bytes:
    """Run one attempt in the current task, and return its result as JSON."""
    STEP.set(Step(leased.id, cast(ServiceHandle, node), leased.id))
    work = partial(job.function, **job.arguments_of_run(leased.arguments))
    result = work() if job.is_async else await _in_thread(job.name, work)
    # A decorator may have hidden that the function is async.
    return job.encoded_result(await result if inspect.isawaitable(result) else result)


def scheduled_options(leased: LeasedJob) -> Options:
    """Return the options under which a scheduled command takes effect once for its due time."""
    return Options(key=f"schedule\0{leased.id}")


async def _handle_job(code: Registry, job: Job[Any, Any], context: WorkerContext, leased: LeasedJob) -> bytes:
    if isinstance(context.at, str | Sequence):
        return await run_job(job, leased)
    # Under `ropewalk serve` the app is never opened, and an embedded node runs jobs while it opens and closes.
    JOB_BACKEND.set((code, EmbeddedBackend(context.at)))
    return await run_job(job, leased, context.at)


async def _handle_command(command: Command[Any, Any], context: WorkerContext, leased: LeasedJob) -> bytes:
    backend = EmbeddedBackend(cast(ServiceHandle, context.at))
    return value_in(await backend.call(command, command.call_from(leased.arguments), scheduled_options(leased)))


async def _in_thread(name: str, work: Callable[[], object]) -> object:
    """Run a function in a daemon thread, so that one that hangs blocks neither a pool nor the process's exit."""
    ended: Future[tuple[object, BaseException | None]] = Future()
    ended.set_running_or_notify_cancel()

    def run() -> None:
        try:
            ended.set_result((work(), None))
        except BaseException as error:  # noqa: BLE001 - raised in the task that waits
            ended.set_result((None, error))

    threading.Thread(target=copy_context().run, args=[run], name=f"ropewalk job {name}", daemon=True).start()
    result, error = await asyncio.wrap_future(ended)
    if error is not None:
        raise error
    return result


def _start_options(http: Request) -> Options:
    query = query_of(http, _StartQuery)
    if query.after_us is not None and query.at_us is not None:
        raise bad_request("Pass either after_us or at_us.")
    return Options(
        key=key_of(http),
        after=None if query.after_us is None else timedelta(microseconds=query.after_us),
        at=None if query.at_us is None else EPOCH + timedelta(microseconds=query.at_us),
        caller=verified_caller(http),
        job_priority=query.priority,
    )


def _operations(job: Job[Any, Any]) -> list[Operation]:
    async def start(node: ServiceHandle, http: Request) -> Response:
        options = _start_options(http)
        try:
            call = job.call_from(await body_of(http) or b"{}")
            reply = await job.send(node, call, options, deadline_s=deadline_s_of(http))
            # Idle workers are answered first: they need another exchange before the job starts.
            await asyncio.sleep(0)
            return response_of(job, reply, "")
        except Refuse as refusal:
            raise problem_of(refusal) from None

    async def start_all(node: ServiceHandle, http: Request) -> Response:
        options = _start_options(http)
        try:
            given = msgspec.json.decode(await body_of(http), type=_Starts)
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise bad_request(f'Send a list of 1 to {STARTS_MAX} {{"key": …, "arguments": …}}: {error}') from error
        try:
            starts = [(job.call_from(bytes(each.arguments)), replace(options, key=each.key)) for each in given]
            replies = await job.send_all(node, starts, deadline_s=deadline_s_of(http))
            return response_of(job, RESULT + b"[%b]" % b",".join(map(value_in, replies)), "")
        except Refuse as refusal:
            raise problem_of(refusal) from None

    async def result(node: ServiceHandle, http: Request) -> Response:
        try:
            call = ResultCall(job.name, to_json(msgspec.json.decode(await body_of(http), type=AwaitResult)))
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise bad_request(f'Send {{"id": …, "wait_s": …}}: {error}') from error
        try:
            return response_of(job, await job.send(node, call, Options(), deadline_s=deadline_s_of(http)), "")
        except Refuse as refusal:
            raise problem_of(refusal) from None

    options = (
        Parameter("priority", "Higher ones run first.", int),
        Parameter("after_us", "Delay the job by this many microseconds.", int),
        Parameter("at_us", "Delay the job until this time, in microseconds since 1970.", int),
    )
    return [
        Operation(
            method="POST",
            path=path_of(job),
            summary=summary_of(job),
            handler=start,
            body={JSON: JsonSchema(partial(request_schema, job))},
            answer={JSON: JobStarted},
            parameters=(*WRITE_PARAMETERS, *options),
            group="jobs",
            needs=job.needs,
        ),
        Operation(
            method="POST",
            path=f"{path_of(job)}/batch",
            summary=f"Start several runs of {job.name}",
            handler=start_all,
            body={JSON: _Starts},
            answer={JSON: JobsStarted},
            parameters=(DEADLINE_PARAMETER, *options),
            group="jobs",
            needs=job.needs,
        ),
        Operation(
            method="POST",
            path=f"{path_of(job)}/result",
            summary=f"Wait for the result of {job.name}",
            handler=result,
            body={JSON: AwaitResult},
            answer={JSON: JobAwaited},
            group="jobs",
            changes=False,
            needs=job.needs,
        ),
    ]
