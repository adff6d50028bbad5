"""Operating a job queue: routes, commands, metrics, traces, purge, backup and split."""

import asyncio
import json
from contextlib import asynccontextmanager

import msgspec
import pytest
from click.testing import CliRunner

from ropewalk import App, open_engine, open_node, this_step
from ropewalk.cli.main import main as ropewalk
from ropewalk.coordination.jobs import JobKind, JobState, QueueSettings, with_jobs
from ropewalk.coordination.jobs.client import await_end, read, submit
from ropewalk.coordination.jobs.messages import (
    Enqueue,
    GetJob,
    JobView,
    ListSchedules,
    RemoveJobs,
    ScheduleSettings,
    ScheduleView,
)
from ropewalk.coordination.jobs.routes import CHANGED_MAX
from ropewalk.coordination.jobs.schedules import Schedule
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.http import serving
from ropewalk.runtime.service.extensions import extend
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.runtime.served import Add, counters
from tests.support import patient_httpx as httpx
from tests.support.spans import collected
from tests.support.waiting import Wait

ODD_ID = "../a b/%2F?#&\n<é>"


async def mail(_, job) -> bytes:
    if job.attempt == 1 and b"fail" in job.arguments:
        raise OSError("The mail server is down.")
    return b'{"sent":true}'


YEARLY = Schedule(
    ScheduleSettings("yearly", "0 0 29 2 *", "Europe/Berlin"),
    lambda id_, due: Enqueue(id_, "mail", msgspec.json.encode({"due": due})),
)
MAILER = with_jobs(counters(), JobKind(QueueSettings("mail", tries=1), mail), schedules=[YEARLY])


async def await_definitions(node) -> None:
    wait = Wait()
    while not await read(node, ListSchedules(), list[ScheduleView]):
        await wait.pause()


async def run(node, id_: str, arguments: bytes = b'{"to":"fail"}') -> JobView:
    await submit(node, Enqueue(id_, "mail", arguments))
    return await await_end(node, id_, wait_s=60)


async def command(*words: object, code: int = 0) -> str:
    result = await asyncio.to_thread(CliRunner().invoke, ropewalk, [*map(str, words)], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output if code else result.stdout


@asynccontextmanager
async def served(engine=None, service=MAILER):
    async with (
        asyncio.timeout(120),
        open_node(service, engine or open_engine("memory:"), check=False) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url) as http,
    ):
        await await_definitions(node)
        yield node, http, lambda *words, code=0: command(*words, "--url", url, code=code)


def test_a_failed_job_with_any_id_is_shown_and_retried_once() -> None:
    async def main() -> None:
        async with served() as (node, _, cli):
            await run(node, ODD_ID)
            assert json.loads(await cli("job", "list", "--state", "failed", "--json"))["id"] == ODD_ID
            assert "mail server is down" in await cli("job", "list")
            assert "    OSError: The mail server is down." in await cli("job", "show", ODD_ID)
            assert "1 of 2 jobs were not" in await cli("job", "retry", ODD_ID, "x", "--who", "ann", code=1)
            await await_end(node, ODD_ID, wait_s=60)
            job = json.loads(await cli("job", "show", ODD_ID, "--json"))
            assert (job["arguments"], job["result"], job["note"]) == (
                {"to": "fail"},
                {"sent": True},
                "Retried by ann",
            )
            for verb in ("retry", "cancel"):
                assert "The job is done" in await cli("job", verb, ODD_ID, "--who", "ann", code=1)
            assert "no job 'x'" in await cli("job", "show", "x", code=1)
            await submit(node, Enqueue("reset", "fax", b'{"password": "sesame"}'))
            assert "sesame" not in await cli("job", "show", "reset", "--json")
            assert "sesame" in await cli("job", "show", "reset", "--private")

    asyncio.run(main())


def test_a_whole_queue_is_measured_cancelled_and_retried_page_by_page() -> None:
    async def main() -> None:
        async with served() as (node, http, cli):
            count, queue = CHANGED_MAX + 1, ("--queue", "mail", "--who", "ann")
            await cli("job", "pause", "mail")
            assert "paused already" in await cli("job", "pause", "mail", code=1)
            await asyncio.gather(*(submit(node, Enqueue(str(each), "mail", b"{}")) for each in range(count)))
            await submit(node, Enqueue("other", "fax", b"{}"))
            assert "nobody can run it" in await cli("job", "queues")
            metrics = dict(line.rsplit(" ", 1) for line in (await http.get("/metrics")).text.splitlines())
            assert float(metrics['ropewalk_jobs{queue="mail",service="counters",state="waiting"}']) == count
            assert float(metrics['ropewalk_job_oldest_waiting_seconds{queue="mail",service="counters"}']) > 0
            assert await cli("job", "cancel", *queue) == f"{count} cancelled\n"
            assert "no failed jobs" in await cli("job", "retry", *queue, code=1)
            assert await cli("job", "retry", *queue, "--state", "cancelled") == f"{count} retried\n"
            await cli("job", "resume", "mail")
            assert (await await_end(node, "0", wait_s=60)).state is JobState.DONE
            assert (await read(node, GetJob("other"), JobView)).state is JobState.WAITING
            for body, status in (({}, 400), ({"ids": ["0"], "queue": "mail"}, 400), ({"queue": "x"}, 404)):
                assert (await http.post("/job-retries", json=body)).status_code == status

    asyncio.run(main())


def test_a_schedule_is_paused_and_runs_once_for_a_key() -> None:
    async def main() -> None:
        async with served() as (_, http, cli):
            assert "-02-28T23:00:00Z" in await cli("schedule", "list")
            assert json.loads(await cli("schedule", "pause", "yearly", "--json"))["next_due_ns"] is None
            for _ in range(2):
                response = await http.post(
                    "/schedules/run", json={"name": "yearly"}, headers={"idempotency-key": "k"}
                )
            assert [each["id"] for each in (await http.get("/jobs")).json()["items"]] == [response.json()["id"]]
            assert "yearly@manual-" in await cli("schedule", "run", "yearly")
            await cli("schedule", "resume", "yearly")
            assert "not paused" in await cli("schedule", "resume", "yearly", code=1)
            assert "no schedule 'x'" in await cli("schedule", "run", "x", code=1)

    asyncio.run(main())


def test_a_job_continues_the_trace_of_its_request() -> None:
    trace = "0af7651916cd43dd8448eb211c80319c"
    app, started = App("traced"), asyncio.Queue()

    @app.job
    async def welcome() -> None:
        started.put_nowait(this_step().key)

    @app.command
    def register() -> str:
        return welcome.enqueue()

    async def main() -> None:
        async with asyncio.timeout(120), app.open("memory:") as node, serving(node, port=0) as url:
            async with httpx.AsyncClient(headers={"traceparent": f"00-{trace}-b7ad6b7169203331-01"}) as http:
                (await http.post(f"{url}/commands/register", json={})).raise_for_status()
            await await_end(node, await started.get(), wait_s=60)

    collected().clear()
    asyncio.run(main())
    spans = [each for each in collected().get_finished_spans() if each.name == "job welcome"]
    assert [f"{each.context.trace_id:032x}" for each in spans] == [trace]


def test_the_replicas_of_a_queue_are_verified() -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with open_node(MAILER, shared.engine(), check=False), served(shared.engine()) as (node, _, cli):
            await run(node, "a")
            report = json.loads(await cli("verify", "--json"))
        [digests] = [each["digests"] for each in report["partitions"] if each["log"] == "counters-jobs/0"]
        assert (report["equal"], len(digests)) == (True, 2)

    asyncio.run(main())


@pytest.mark.parametrize("is_split_off", [False, True])
def test_jobs_survive_a_purge_a_backup_and_a_split(tmp_path, is_split_off) -> None:
    folder, restored, marker = tmp_path / "data", tmp_path / "restored", b"Rosa-Marker-7f3a"

    idle = extend(MAILER, RUNS_JOBS.to(False))

    def has_marker() -> bool:
        return any(marker in each.read_bytes() for each in folder.rglob("*") if each.is_file())

    async def main() -> None:
        async with served(open_engine(f"sqlite:{folder}"), idle) as (node, _, cli):
            await node.call(Add("a", 1))
            await submit(node, Enqueue("erased", "mail", b'"%s"' % marker))
            for number in range(40):
                await submit(node, Enqueue(str(number), "mail", b'"%s"' % (b"x" * 130_000)))
            await node.companions["counters-jobs"].replicas[0].save_snapshot()
            if is_split_off:
                await cli("job", "split", "mail")
            await submit(node, RemoveJobs(["erased"]))
            assert has_marker()
            await node.cluster.purge()
            assert not has_marker()
            await cli("backup", tmp_path / "backup")
        await command("restore", tmp_path / "backup", "--engine", f"sqlite:{restored}")
        await command("split", f"{__name__}:MAILER", "--folder", restored, "--partitions", 2)
        options = f"{__name__}:MAILER", "--partitions", 2, "--engine", f"sqlite:{tmp_path}/divided"
        await command("restore", tmp_path / "backup", *options)
        divided = msgspec.structs.replace(idle, partitions=2)
        for each in restored, tmp_path / "divided":
            async with open_node(divided, open_engine(f"sqlite:{each}")) as node:
                job = await read(node, GetJob("0"), JobView | None)
                assert (job.state, len(job.attempts), len(job.arguments)) == (JobState.WAITING, 0, 130_002)
                assert (await node.get("a")).value == 1

    asyncio.run(main())
