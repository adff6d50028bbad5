"""Workflow runs and saga tasks among the jobs: in the console, in `ropewalk job`, and in the routes of jobs."""

import json
import re
from html import unescape

import msgspec
from msgspec.structs import replace

from ropewalk import Flow, with_workflows
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.coordination.jobs import JobKind, QueueSettings, with_jobs
from ropewalk.coordination.jobs.client import await_end, read, submit
from ropewalk.coordination.jobs.messages import Enqueue, JobPage, ListJobs
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.coordination.workflows.client import start, wait_workflow, workflow
from ropewalk.coordination.workflows.flow import Call, Child
from ropewalk.coordination.workflows.schedules import workflow_schedule
from ropewalk.runtime.service.extensions import extend
from tests.console.consoles import Opened
from tests.console.test_actions import act
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import await_definitions, command, mail
from tests.coordination.sagas.test_task_jobs import flights
from tests.coordination.sagas.test_tasks import begin
from tests.runtime.served import counters
from tests.support.waiting import Wait


class Target:
    def __init__(self, name, target):
        self.as_call = lambda *_: Call(name, b"", target, msgspec.json.decode)


def shop():
    failed, mended = set(), set()

    async def charge(name: str) -> str:
        if name not in failed:
            failed.add(name)
            raise OSError("The bank is closed.")
        return "charged"

    async def pack(flow: Flow, item: str) -> str:
        return item

    async def order(flow: Flow, given: dict[str, str]) -> None:
        await flow.do(charge, given["name"], pause_s=0)
        await flow.do(Target("mail", Enqueue("any", "mail", b'{"to":"fail","name":"Rosa"}')))
        await flow.do(Target("pack", Child("pack", "cup")))

    async def approval(flow: Flow, name: str) -> None:
        if name not in mended:
            mended.add(name)
            raise LookupError("It is not on the list.")
        await flow.wait("approve", timeout_s=3_600)

    service = with_jobs(counters(), JobKind(QueueSettings("mail", tries=2, pause_ns=1), mail))
    return replace(with_workflows(service, order, pack, approval, partitions=2), private=frozenset({"name"}))


def links_of(page: str) -> dict[str, str]:
    return {unescape(text): unescape(to) for to, text in re.findall(r'<a href="([^"]*)"[^>]*>([^<]*)</a>', page)}


def test_a_run_shows_each_failed_attempt_and_links_to_its_job_and_child() -> None:
    @with_console(shop())
    async def _(console: Opened) -> None:
        node = console.nodes["counters"]
        await start(node, "order", {"name": "Rosa"}, id_="o1")
        await wait_workflow(node, "o1", deadline_s=60)
        data = await console.data("/jobs", run="o1")
        page = (await console.http.get("/console/find?q=o1", follow_redirects=True)).text
        text = await command("job", "show", "o1", "--url", console.url)
        for shown in (str(data), page, text):
            assert "The bank is closed." in shown
            assert "The mail server is down." in shown
        assert "Rosa" not in f"{page}{data}{text}"
        for group in "job", "workflow":
            assert "Rosa" not in await command(group, "show", "o1", "--json", "--url", console.url)
            assert "Rosa" in await command(group, "show", "o1", "--private", "--json", "--url", console.url)
        assert "Rosa" not in (await console.http.get("/workflows/o1")).text
        assert "Rosa" in (await console.http.get("/workflows/o1?private=true")).text
        steps = json.loads(await command("job", "show", "o1", "--json", "--url", console.url))["steps"]
        assert [(each["name"], len(each["failures"])) for each in steps] == [("charge", 1), ("mail", 1), ("pack", 0)]
        for private in False, True:
            job = await console.http.get("/job-details", params={"id": steps[1]["job"], "private": private})
            assert ("Rosa" in job.raise_for_status().text) == private
        for label in ("job", steps[2]["child"]):
            assert links_of((await console.http.get(links_of(page)[label])).text)["o1"].endswith("run=o1")
        refused = await command("job", "retry", steps[1]["job"], "--who", "ann", "--url", console.url, code=1)
        assert "belongs to the workflow run o1" in refused


def test_a_run_is_listed_retried_and_cancelled_like_a_job() -> None:
    @with_console(shop())
    async def _(console: Opened) -> None:
        async def job(*words: str, code: int = 0) -> str:
            return await command("job", *words, "--url", console.url, code=code)

        node = console.nodes["counters"]
        for id_ in ("a1", "a2"):
            await start(node, "approval", id_, id_=id_)
            await wait_workflow(node, id_, deadline_s=60)
        failed = (await job("list", "--state", "failed", "--json")).splitlines()
        assert [json.loads(each)["id"] for each in failed] == ["a2", "a1"]
        queues = map(json.loads, (await job("queues", "--json")).splitlines())
        assert {each["name"]: each["stuck"] for each in queues if each["stuck"]} == {"workflow/approval": 2}
        assert "2 retried" in await job("retry", "--queue", "workflow/approval", "--who", "ann")
        assert "Only a stuck run" in await job("retry", "a1", "--who", "ann", code=1)
        assert "1 of 2 jobs were not" in await job("cancel", "a1", "unknown", "--who", "ann", code=1)
        async with console.signed_in("ada") as ada:
            assert "was cancelled" in await act(ada, "/console/act/cancel-workflow?service=counters&run=a2")
        for id_ in ("a1", "a2"):
            assert (await wait_workflow(node, id_, deadline_s=60)).state == "compensated"


def test_an_activation_is_hidden_and_cannot_be_cancelled_and_its_run_says_that_nobody_runs_it() -> None:
    @with_console(extend(shop(), RUNS_JOBS.to(False)))
    async def _(console: Opened) -> None:
        node = console.nodes["counters"]
        await start(node, "pack", "cup", id_="p1")
        wait = Wait()
        while not (activations := (await read(node, ListJobs(), JobPage)).items):
            await wait.pause()
        assert (await console.http.get("/jobs")).json()["items"] == []
        assert (await console.data("/jobs"))["jobs"] == []
        assert "Nobody can run workflow/pack" in (await console.http.get("/console/jobs?run=p1")).text
        for path in ("/job-cancellations", "/job-retries"):
            for body in ({"ids": [activations[0].id]}, {"queue": "workflow/pack"}):
                assert (await console.http.post(path, json=body)).status_code == 409
        assert (await workflow(node, "p1")).summary.state == "running"


def test_the_id_of_a_scheduled_run_means_the_run_and_not_the_job_that_started_it() -> None:
    async def nightly(flow: Flow, _: object) -> None:
        await flow.sleep(3_600)

    @with_console(with_workflows(counters(), nightly, schedules=[workflow_schedule(nightly, "0 0 29 2 *")]))
    async def _(console: Opened) -> None:
        node = console.nodes["counters"]
        await await_definitions(node)
        id_ = (await console.http.post("/schedules/run", json={"name": "nightly"})).json()["id"]
        await await_end(node, id_, wait_s=60)
        assert json.loads(await command("job", "list", "--json", "--url", console.url))["queue"] == "workflow/nightly"
        assert "workflow-starts" not in (await console.http.get("/console/jobs")).text
        assert "1 cancelled" in await command("job", "cancel", id_, "--who", "ann", "--url", console.url)
        assert (await wait_workflow(node, id_, deadline_s=60)).state == "compensated"


def test_a_task_links_to_its_saga_and_is_not_cancelled_as_a_job() -> None:
    @with_console(flights())
    async def _(console: Opened) -> None:
        await begin(console.nodes["flights"], "t1")
        [task] = (await console.until("/jobs", lambda data: bool(data["jobs"])))["jobs"]
        for query in ({}, {"id": task["id"]}):
            page = (await console.http.get("/console/jobs", params=query)).text
            assert links_of(page)["t1"] == "/console/sagas/t1?service=flights"
        refused = await command("job", "cancel", task["id"], "--who", "ann", "--url", console.url, code=1)
        assert "a task of the saga t1" in refused


def test_the_pages_have_each_job_and_run_once_newest_first() -> None:
    @with_console(extend(shop(), RUNS_JOBS.to(False)))
    async def _(console: Opened) -> None:
        node, ids = console.nodes["counters"], [f"n{number}" for number in range(ROWS_PAGE + 9)]
        for number, id_ in enumerate(ids):
            await (start(node, "pack", "", id_=id_) if number % 3 else submit(node, Enqueue(id_, "mail", b"{}")))
        listed, address = [], "/console/jobs"
        while address:
            links = links_of((await console.http.get(address)).text)
            listed, address = [*listed, *(each for each in links if each in ids)], links.get("Older")
        rows = (await command("job", "list", "--json", "--limit", 1_000, "--url", console.url)).splitlines()
        assert sorted(listed) == sorted(json.loads(each)["id"] for each in rows) == sorted(ids)
        times_ns = {row["id"]: row["enqueued_ns"] for row in map(json.loads, rows)}
        assert [times_ns[each] for each in listed] == [*times_ns.values()] == sorted(times_ns.values(), reverse=True)


def test_runs_that_continue_as_new_link_to_each_other() -> None:
    async def countdown(flow: Flow, left: int) -> None:
        if left:
            flow.continue_as_new(left - 1)

    @with_console(with_workflows(counters(), countdown, partitions=2))
    async def _(console: Opened) -> None:
        await start(console.nodes["counters"], "countdown", 2, id_="c")
        await wait_workflow(console.nodes["counters"], "c", deadline_s=60)
        page = (await console.http.get("/console/find?q=c", follow_redirects=True)).text
        for name, number in ("previous", 2), ("previous", 1), ("next", 2), ("current", 3):
            page = (await console.http.get(links_of(page)[name])).text
            assert f"Run {number} of 3" in page
            assert ('">continued<' in page, "previous" in links_of(page)) == (number < 3, number > 1)
