"""`ropewalk job` and `ropewalk schedule`: inspect and operate the jobs and schedules of a running service.

`list`, `show`, `retry` and `cancel` also take the runs of workflows. An id that both have means the job.

Checked by: tests/coordination/jobs/test_operating.py, tests/console/test_runs.py
"""

import secrets
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from heapq import merge
from http import HTTPStatus
from itertools import islice
from typing import Final

import click
import msgspec

from ropewalk.cli.background import workflow_runs as runs
from ropewalk.cli_toolkit.app_option import add_app_option
from ropewalk.cli_toolkit.client import (
    CommandClient,
    Denied,
    Json,
    Refusal,
    default_limit_option,
    json_with,
    print_result,
    with_client,
)
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.options import actor_options
from ropewalk.cli_toolkit.tables import moment, print_rows
from ropewalk.cli_toolkit.terminal import say
from ropewalk.console.masking import masked
from ropewalk.coordination.jobs.messages import JobState
from ropewalk.coordination.jobs.owners import START_QUEUE, WORKFLOW_QUEUES, is_unserved
from ropewalk.coordination.private_fields import HIDDEN
from ropewalk.coordination.workflows.state import RETRYING
from ropewalk.host.system import now_ns

_JOB_TITLES: Final = {name: name for name in ("id", "queue", "state", "enqueued", "failures", "error")}
_QUEUE_TITLES: Final = {
    name: name for name in ("queue", "waiting", "delayed", "running", "failed", "oldest", "workers", "note")
}
_SCHEDULE_TITLES: Final = {name: name for name in ("schedule", "cron", "zone", "last", "next", "skipped")}

_JOB: Final = json_with(id=str, queue=str, state=str, enqueued_ns=int, failures=int, error=str)
_ATTEMPT: Final = json_with(number=int, worker=str, began_ns=int, outcome=str | None, error=str)
_DETAILS: Final = json_with(
    id=str, queue=str, state=str, arguments=object, result=object, note=str, attempts=[_ATTEMPT]
)
_CHANGED: Final = json_with(count=int, unchanged={str: str}, next=str | None)
_QUEUE: Final = json_with(
    name=str, waiting=int, delayed=int, running=int, failed=int, oldest_ns=int | None, is_paused=bool, workers=int
)
_SCHEDULE: Final = json_with(
    settings=json_with(name=str, cron=str, tz=str),
    is_paused=bool,
    last_due_ns=int | None,
    next_due_ns=int | None,
    skipped=int,
)
_SPLIT: Final = json_with(name=str, log=str, phase=str, jobs_copied=int | None)
_SPLIT_POLL_S: Final = 0.5
_JOB_STATES: Final = (*JobState, RETRYING)
_STATES: Final = click.Choice([*dict.fromkeys([*map(str, JobState), *runs.STATES])])
_IF_UNKNOWN: Final = "Look at the present state before you repeat the command."

job = Group("job", help="List, retry and cancel jobs, and pause or split off their queues.")
schedule = Group("schedule", help="List, pause and run the schedules of a service.")


@job.command("list")
@click.option("--queue", help="Show only this queue. A workflow's is workflow/NAME.")
@click.option(
    "--state", type=_STATES, help="Show only this state. Completed runs are also done, and stuck ones failed."
)
@default_limit_option
@with_client
def list_jobs(client: CommandClient, *, queue: str | None, state: str | None, limit: int, as_json: bool) -> None:
    """List jobs and workflow runs, newest first."""
    is_workflow = (queue or "").startswith(WORKFLOW_QUEUES)
    lists: list[Iterator[Json]] = []
    if not is_workflow and state in (None, *_JOB_STATES):
        lists.append(client.items("/jobs", _JOB, count_max=limit, queue=queue, **runs.state_filter(state)))
    if (is_workflow or not queue) and state in (None, *runs.STATES) and _has_workflows(client):
        lists.append(runs.newest(client, queue=queue, state=state))
    rows = islice(merge(*lists, key=lambda row: row["enqueued_ns"], reverse=True), limit)
    print_rows(_JOB_TITLES, rows, as_json=as_json, shown=lambda row: {**row, "enqueued": moment(row["enqueued_ns"])})


def _has_workflows(client: CommandClient) -> bool:
    return any(row["name"].startswith(WORKFLOW_QUEUES) for row in client.rows("/job-queues", _QUEUE, member="items"))


def _find_job(client: CommandClient, id_: str, *, with_private: bool = False) -> Json | None:
    """Return the job with this id. Return None if the id is unknown, or names a scheduled workflow run."""
    try:
        row = client.get("/job-details", _DETAILS, id=id_, **runs.private_query(with_private=with_private))
    except Refusal as refusal:
        if refusal.problem.get("status") != HTTPStatus.NOT_FOUND:
            raise
        return None
    return None if (row["queue"], row["state"]) == (START_QUEUE, JobState.DONE) else row


@job.command()
@click.argument("id_", metavar="ID")
@runs.private_option
@with_client
def show(client: CommandClient, *, id_: str, with_private: bool, as_json: bool) -> None:
    """Show a job's attempts, or a workflow run's steps."""
    row = _find_job(client, id_, with_private=with_private)
    if row is None:
        view = runs.find(client, id_, with_private=with_private) if _has_workflows(client) else None
        if view is None:
            raise click.ClickException(f"There is no job {id_!r}, and no such run. It may have ended long ago.")
        runs.show(view, lambda job_id: _find_job(client, job_id), as_json=as_json)
        return
    if not with_private:
        # A job's `per` is the value of an argument.
        hidden = {name: masked(row[name]) for name in ("arguments", "result")}
        row = {**row, **hidden, "per": row.get("per", "") and HIDDEN}
    if as_json:
        say(msgspec.json.encode(row))
        return
    say(f"{row['id']} ({row['queue']}) is {row['state']}. {row['note']}".rstrip())
    for owner in ("run", "saga"):
        if row.get(owner):
            say(f"{owner}: {row[owner]}")
    for name in ("arguments", "result") if row["state"] == JobState.DONE else ("arguments",):
        say(f"{name}: {msgspec.json.encode(row[name]).decode()}")
    for each in row["attempts"]:
        outcome = each["outcome"] or "running"
        say(f"attempt {each['number']}, {moment(each['began_ns'])} on {each['worker']}: {outcome}")
        for line in each["error"].splitlines():
            say(f"    {line}")


def _add_change(name: str, path: str, *, done: str, default_state: JobState, help_: str) -> None:
    @job.command(name, help=help_)
    @click.argument("ids", metavar="[ID]...", nargs=-1)
    @click.option("--queue", help="In place of ids: all jobs of this queue that are in --state.")
    @click.option("--state", type=_STATES, help=f"With --queue: the state of the jobs. Default: {default_state}.")
    @actor_options("the job's note")
    @with_client
    def change(
        client: CommandClient,
        *,
        ids: tuple[str, ...],
        queue: str | None,
        state: str | None,
        who: str,
        why: str,
        as_json: bool,
    ) -> None:
        if bool(ids) == bool(queue) or (ids and state):
            raise click.UsageError("Give either ids, or --queue with an optional --state.")
        has_jobs, run_ids = True, []
        if queue and queue.startswith(WORKFLOW_QUEUES):
            if (state or default_state) not in runs.STATES:
                raise click.UsageError(f"Choose the runs with --state: {', '.join(runs.STATES)}.")
            if name == "retry" and state == "compensated":
                raise click.ClickException("These runs have ended. See `ropewalk workflow retry --help`.")
            has_jobs, run_ids = (
                False,
                [row["id"] for row in runs.newest(client, queue=queue, state=state or default_state)],
            )
        elif state not in (None, *_JOB_STATES):
            raise click.UsageError(f"Only workflow runs can be {state}. For jobs, use {', '.join(_JOB_STATES)}.")
        elif ids and _has_workflows(client):
            run_ids = [id_ for id_ in dict.fromkeys(ids) if runs.find(client, id_) and not _find_job(client, id_)]
            ids = tuple(id_ for id_ in ids if id_ not in run_ids)
            has_jobs = bool(ids)
        body = {"ids": ids, "queue": queue, **runs.state_filter(state), "who": who, "why": why}
        count, unchanged, after = 0, {}, "" if has_jobs else None
        while after is not None:
            try:
                page = client.post_once(path, {**body, "after": after}, _CHANGED, if_unknown=_IF_UNKNOWN)
            except Refusal as refusal:
                if not run_ids or refusal.problem.get("status") not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
                    raise
                unchanged = dict.fromkeys(ids, "It was not changed. Name it alone to see why.")
                break
            count, after = count + page["count"], page["next"]
            unchanged.update(page["unchanged"])
        unchanged |= (refused := runs.act(client, name, run_ids, who=who, why=why))
        count += len(run_ids) - len(refused)
        print_result({"count": count, "unchanged": unchanged}, f"{count} {done}", as_json=as_json)
        for id_, reason in unchanged.items():
            say(f"{id_}: {reason}", err=True)
        if unchanged:
            raise click.ClickException(f"{len(unchanged)} of {count + len(unchanged)} jobs were not {done}.")
        if not count:
            raise click.ClickException(f"The queue {queue} has no {state or default_state} jobs.")


_add_change(
    "retry",
    "/job-retries",
    done="retried",
    default_state=JobState.FAILED,
    help_="Give ended jobs new tries, or let stuck runs go on.\n\n"
    "A job or run that is retrying makes its next attempt at once.",
)
_add_change(
    "cancel",
    "/job-cancellations",
    done="cancelled",
    default_state=JobState.WAITING,
    help_="Cancel jobs and workflow runs, or discard failed jobs.\n\n"
    "A running job ends once its worker has stopped it. A run is undone, and its children are cancelled.",
)


@job.command()
@with_client
def queues(client: CommandClient, *, as_json: bool) -> None:
    """List the queues with their depths and workers."""
    rows = client.rows("/job-queues", _QUEUE, member="items")
    rows = [row for row in rows if row["name"] != START_QUEUE or row["failed"] or row["is_paused"]]
    if any(row["name"].startswith(WORKFLOW_QUEUES) for row in rows):
        # A caller who may only monitor gets the depths without this count.
        with suppress(Denied):
            stuck = Counter(run["queue"] for run in runs.newest(client, queue=None, state="stuck"))
            rows = [{**row, "stuck": stuck[row["name"]]} for row in rows]
    titles = _QUEUE_TITLES | ({"partition": "partition"} if any(row.get("partition") for row in rows) else {})
    print_rows(titles, rows, as_json=as_json, shown=_queue_row)


def _queue_row(row: Json) -> Json:
    is_stranded = row["oldest_ns"] is not None and is_unserved(
        row["name"], workers=row["workers"], running=row["running"], waited_s=(now_ns() - row["oldest_ns"]) // 10**9
    )
    note = "paused" if row["is_paused"] else "nobody can run it" if is_stranded else ""
    if not note and row.get("retrying"):
        note = f"{row['retrying']:,} retrying"
    failed = row["failed"] + row.get("stuck", 0)
    return {**row, "queue": row["name"], "failed": failed, "oldest": _time(row["oldest_ns"]), "note": note}


@job.command()
@click.argument("name", metavar="QUEUE")
@with_client
def split(client: CommandClient, *, name: str, as_json: bool) -> None:
    """Give a queue its own partition, for another process to lead.

    Its jobs go on meanwhile, and its limits keep holding for the whole cluster. A workflow's queue is workflow/NAME.
    The split continues if this command or a node is killed; repeat the command to follow it. It can't be undone.
    """
    shown = ""
    while (row := client.post("/job-queues/split", {"name": name}, _SPLIT))["phase"] != "done":
        is_copying = row["phase"] == "copying"
        progress = f"Copying to {row['log']}: {row['jobs_copied']:,} jobs" if is_copying else "Deleting the old copy"
        if progress != shown:
            say(shown := progress, err=True)
        time.sleep(_SPLIT_POLL_S)
    print_result(row, f"The queue {name} has the partition {row['log']}.", as_json=as_json)


@job.command("resume-timers")
@with_client
def resume_timers(client: CommandClient, *, as_json: bool) -> None:
    """End the hold on restored data, as `ropewalk resume` does.

    Overdue commands run, and rows expire. Paused queues stay paused.
    """
    was_held = client.post("/cluster/resume", {}, json_with(was_held=bool))["was_held"]
    outcome = "The data is resumed." if was_held else "The data was not held."
    print_result({"were_held": was_held}, outcome, as_json=as_json)


@schedule.command("list")
@with_client
def list_schedules(client: CommandClient, *, as_json: bool) -> None:
    """List the schedules with their last and next times."""
    rows = client.rows("/schedules", _SCHEDULE, member="items")
    print_rows(_SCHEDULE_TITLES, rows, as_json=as_json, shown=_schedule_row)


def _schedule_row(row: Json) -> Json:
    settings = row["settings"]
    return {
        "schedule": settings["name"],
        "cron": settings["cron"],
        "zone": settings["tz"],
        "last": _time(row["last_due_ns"]),
        "next": "paused" if row["is_paused"] else _time(row["next_due_ns"]),
        "skipped": row["skipped"],
    }


def _time(time_ns: int | None) -> str:
    return "" if time_ns is None else moment(time_ns)


@schedule.command()
@click.argument("name")
@with_client
def run(client: CommandClient, *, name: str, as_json: bool) -> None:
    """Run a schedule once, now, even if it is paused."""
    row = client.post("/schedules/run", {"name": name}, json_with(id=str), key=secrets.token_hex(16))
    print_result(row, f"Enqueued the job {row['id']}", as_json=as_json)


def _add_switch(group: Group, verb: str, help_: str) -> None:
    noun, path, shape = ("queue", "/job-queues", _QUEUE) if group is job else ("schedule", "/schedules", _SCHEDULE)

    @group.command(verb, help=help_)
    @click.argument("name", metavar=noun.upper())
    @with_client
    def switch(client: CommandClient, *, name: str, as_json: bool) -> None:
        row = client.post_once(f"{path}/{verb}", {"name": name}, shape, if_unknown=_IF_UNKNOWN)
        print_result(row, f"The {noun} {name} is {verb}d.", as_json=as_json)
        if verb == "resume":
            _warn_of_hold(client)


def _warn_of_hold(client: CommandClient) -> None:
    with suppress(click.ClickException):
        if any(
            each["kind"] == "held" for each in client.health(json_with(attention=[json_with(kind=str)]))["attention"]
        ):
            say("The data is still held, so nothing runs until `ropewalk resume`.", err=True)


_add_switch(job, "pause", "Start no more jobs of a queue. Running ones go on.")
_add_switch(job, "resume", "Start the jobs of a paused queue again.")
_add_switch(schedule, "pause", "Pause a schedule. Times that pass meanwhile don't run.")
_add_switch(schedule, "resume", "Resume a paused schedule at its next time.")
add_app_option(*job.commands.values(), *schedule.commands.values())
