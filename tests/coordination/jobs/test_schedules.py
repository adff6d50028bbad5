"""Which due times of a schedule run: across changes of the clock, outages, and runs that overlap."""

import asyncio
from datetime import datetime

import pytest

from ropewalk.coordination.jobs import JobKind, QueueSettings, with_jobs
from ropewalk.coordination.jobs.messages import Enqueue, ScheduleSettings, ScheduleView
from ropewalk.coordination.jobs.schedules import Schedule, next_due_ns, plan
from ropewalk.errors import Rejected
from ropewalk.host.tasks import is_set_within
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.served import counters


def ns(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 10**9


def schedule(cron: str = "0 * * * *", tz: str = "UTC", **policies: str) -> Schedule:
    settings = ScheduleSettings("report", cron, tz, **policies)
    return Schedule(settings, lambda id_, due: Enqueue(id_, "report", due.isoformat().encode()))


def fired(of: Schedule, after: str, now: str, *, is_running: bool = False) -> list[str] | None:
    fire = plan(of, ScheduleView(of.settings, ns(after), is_running=is_running), now_ns=ns(now))
    return None if fire is None else [job.arguments.decode() for job in fire.jobs]


def test_skipped_times_run_once_at_the_first_moment_after_the_gap() -> None:
    night = schedule("15,45 2 * * *", "Europe/Berlin", missed="all", overlap="allow")
    assert fired(night, "2027-03-27T12:00Z", "2027-03-28T12:00Z") == ["2027-03-28T03:00:00+02:00"]


def test_a_repeated_time_runs_once_also_if_the_schedule_begins_in_its_second_pass() -> None:
    night = schedule("30 2 * * *", "Europe/Berlin", missed="all", overlap="allow")
    assert fired(night, "2027-10-30T12:00Z", "2027-10-31T12:00Z") == ["2027-10-31T02:30:00+02:00"]
    assert next_due_ns(night.settings, after_ns=ns("2027-10-31T02:10+01:00")) == ns("2027-11-01T02:30+01:00")


@pytest.mark.parametrize(
    ("missed", "overlap", "hours"),
    [("latest", "skip", [3]), ("none", "skip", []), ("all", "allow", [1, 2, 3]), ("all", "skip", [1])],
)
def test_missed_times_follow_their_policy(missed, overlap, hours) -> None:
    expected = [f"2027-01-01T0{hour}:00:00+00:00" for hour in hours]
    assert fired(schedule(missed=missed, overlap=overlap), "2027-01-01T00:00Z", "2027-01-01T03:30Z") == expected


def test_the_latest_time_is_found_after_years_of_minutes() -> None:
    assert fired(schedule("* * * * *"), "2020-01-01T00:00Z", "2027-01-01T03:30:10Z") == ["2027-01-01T03:30:00+00:00"]


def test_a_time_is_skipped_while_the_last_run_goes_on_but_a_missed_one_of_all_waits() -> None:
    on_time, late = ("2027-01-01T00:00Z", "2027-01-01T01:00Z"), ("2027-01-01T00:00Z", "2027-01-01T01:30Z")
    assert fired(schedule(), *on_time, is_running=True) == []
    assert fired(schedule(overlap="allow"), *on_time, is_running=True) == ["2027-01-01T01:00:00+00:00"]
    assert fired(schedule(missed="all"), *late, is_running=True) is None


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ({"cron": "0 2 * *"}, "five fields"),
        ({"cron": "61 2 * * *"}, "Bad minute"),
        ({"cron": "0 0 30 2 *"}, "Bad day-of-month"),
        ({"tz": "Berlin"}, "time zone"),
        ({"tz": "../etc"}, "time zone"),
        ({"missed": "some"}, "latest"),
    ],
)
def test_an_invalid_schedule_is_refused_with_the_cause(arguments, cause) -> None:
    with pytest.raises(Rejected, match=cause):
        schedule(**arguments)


def test_a_due_time_runs_once_in_a_cluster() -> None:
    runs = []

    async def report(_, job) -> bytes:
        runs.append(job.id)
        return b"null"

    async def main() -> None:
        service = with_jobs(counters(), JobKind(QueueSettings("report"), report), schedules=[schedule("* * * * *")])
        shared, options = SharedMemory(), {"clock_ns": virtual_loop().now_ns, "check": False}
        async with open_node(service, shared.engine(), **options), open_node(service, shared.engine(), **options):
            await is_set_within(asyncio.Event(), 110)

    run_virtual(main())
    assert runs == ["report@2023-11-14T22:14:00Z", "report@2023-11-14T22:15:00Z"]


@pytest.mark.parametrize(("run_s", "minutes"), [(1, range(14, 23)), (50, range(14, 21)), (90, [14, 15, 16, 17])])
@pytest.mark.parametrize("outage_s", [121, 135, 165])
def test_catching_up_on_all_missed_times_skips_none(outage_s, run_s, minutes) -> None:
    runs = []

    async def report(_, job) -> bytes:
        runs.append(int(job.id[-6:-4]))
        await is_set_within(asyncio.Event(), run_s)
        return b"null"

    async def main() -> None:
        kind, all_missed = JobKind(QueueSettings("report"), report), schedule("* * * * *", missed="all")
        service, shared = with_jobs(counters(), kind, schedules=[all_missed]), SharedMemory()
        for served_s, stopped_s in (20, outage_s), (420, 0):
            async with open_node(service, shared.engine(), clock_ns=virtual_loop().now_ns, check=False):
                await is_set_within(asyncio.Event(), served_s)
            await is_set_within(asyncio.Event(), stopped_s)

    run_virtual(main())
    assert runs[: len(minutes)] == [*minutes]
