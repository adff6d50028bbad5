"""The console shows an app's functions, errors and deploys for all its processes, and finds work by its key."""

import asyncio

import pytest

from ropewalk import open_engine
from ropewalk.app.data_tools.console.deploys import NodeStart, deploy_events
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.background.worker_reports import reporting_to
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.core.callers import Caller
from ropewalk.errors import Failed
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.callables.test_exceptions import faulty_app
from tests.console.consoles import consoled


def figures(overview, name):
    [row] = [each for each in overview["apps"]["faulty"]["functions"] if each["name"] == name]
    return row["calls"], row["errors"], row["refusals"]


async def place(console, id_, key="known"):
    return (await console.http.post("/commands/place", json={"id": id_, "key": key})).status_code


def test_the_page_right_after_a_burst_of_errors_is_not_calm():
    async def main():
        async with consoled(faulty_app().service()) as node:
            await node.until("", lambda data: not data["needs"])
            assert {await place(node, 1, "unknown") for _ in range(5)} == {500}
            assert "place keeps raising KeyError" in (await node.http.get("/console/")).text

    asyncio.run(main())


def test_any_node_shows_the_calls_and_errors_of_all_and_escapes_them(caplog):
    async def main():
        shared = SharedMemory()
        async with (
            consoled(faulty_app().service(), engine=shared.engine()) as first,
            consoled(faulty_app().service(), engine=shared.engine()) as second,
        ):
            for node in first, second:
                assert [await place(node, 1), await place(node, -1)] == [200, 409]
                assert {await place(node, 1, "<b>4111111111111111") for _ in range(5)} == {500}
            for node in first, second:
                data = await node.until("", lambda data: figures(data, "place") == (14, 10, 2) and data["needs"])
                [need] = [each for each in data["needs"] if "raising" in each["title"]]
                assert need["title"] == "The command place keeps raising KeyError"
                page = (await node.http.get(need["link"])).text
                assert '<mark>{"known": password}[key]</mark>' in page
                assert ("&lt;b&gt;•••• 1111" in page, "411111" in page) == (True, False)
                assert page.index("in look_up") < page.index("in place</figc") < page.index("evaluation.py")
            for path in "/none", "/faulty/none", "/faulty/a/b":
                assert (await first.http.get(f"/console/errors{path}")).status_code == 404

    asyncio.run(main())
    assert sum(each.levelname == "ERROR" for each in caplog.records) == 10


def test_a_worker_of_its_own_reports_its_errors_with_their_jobs():
    async def main():
        worker = faulty_app()
        async with consoled(faulty_app().service(work=False)) as console:
            urls = [console.url]
            async with (
                worker.connect(*urls),
                reporting_to(urls, worker.code),
                running_jobs(urls, kinds_of(worker.code)),
            ):
                await worker.code.jobs["mail"].call("known")
                with pytest.raises(Failed):
                    await worker.code.jobs["mail"].using(key="7").call("zip")
            await console.until("", lambda data: figures(data, "mail") == (2, 1, 0))
            [group] = (await console.data("/errors"))["faulty"]
            [job] = (await console.data(f"/errors/faulty/{group['id']}"))["work"]
            assert (job["what"], job["state"]) == ("Job mail:7 of faulty", "failed")
            page = (await console.http.get(job["link"])).text
            assert page.index("in look_up") < page.index("in mail") < page.index("job_service.py")
            invalid = {"counts": [[["job", "mail"], {"buckets": {"999": 1}}]]}
            assert (await console.http.post("/job-leases/report", json=invalid)).is_client_error

    asyncio.run(main())


def test_errors_and_deploys_outlast_restarts_without_their_data_and_a_damaged_file_is_ignored(tmp_path, monkeypatch):
    def deployed(release):
        monkeypatch.setenv("ROPEWALK_RELEASE", release)
        return consoled(faulty_app().service(), engine=open_engine(f"sqlite:{tmp_path}"))

    async def main():
        for release, key in ("v1", "known"), ("v2", "ada@example.org"), ("v2", "ada@example.org"):
            async with deployed(release) as console:
                await place(console, 1, key)
        [file] = tmp_path.rglob("*.activity")
        assert b"example.org" not in file.read_bytes()
        async with deployed("v1") as console:
            data = await console.data("")
            kinds = [each["kind"] for each in data["apps"]["faulty"]["deploys"]]
            assert (kinds, figures(data, "place")) == (["start", "deploy", "restart", "rollback"], (3, 2, 0))
            [group] = (await console.data("/errors"))["faulty"]
            page = (await console.http.get(f"/console/errors/faulty/{group['id']}")).text
            assert (group["count"], "after the deploy of v2" in page, "<mark>" in page) == (2, True, True)
        file.write_bytes(file.read_bytes()[:100])
        async with deployed("v1") as console:
            assert await console.data("/errors") == {"faulty": []}

    asyncio.run(main())


def test_a_rolling_deploy_is_one_deploy_even_if_an_old_node_restarts_in_it():
    starts = ["a1", "b1", "a21", "b11", "b21", "c2", "a12", "b12", "a21"]
    events = deploy_events(NodeStart(time_ns, *each) for time_ns, each in enumerate(starts))
    kinds = " ".join(each.kind for each in events)
    assert kinds == "start rollout deploy restart rollout rollout rollback rollout deploy"


def test_one_search_finds_a_row_and_its_work_and_says_what_that_waits_for():
    async def main():
        app = faulty_app()
        async with consoled(app.service()) as console:
            await place(console, 53)
            await app.code.jobs["mail"].using(key="53", caller=Caller("key:web", ("admin",))).call("known")
            await app.code.workflows["approve"].using(key="53").start("known")
            await app.code.workflows["approve"].using(key="153").start("known")
            row, run, job = await console.until("/find", lambda results: "manager" in str(results), q="order 53")
            assert (run["what"], run["detail"]) == ("Run approve:53 of faulty", "It waits for an answer to manager.")
            assert (job["what"].startswith("Job mail~"), job["state"]) == (True, "done")
            assert (await console.data(row["link"].removeprefix("/console")))["work"] == [run, job]
            await console.until("/jobs", lambda data: len(data["jobs"]) == 3 and len(data["runs"]) == 2)
            rows = (await console.http.get("/console/jobs")).text.split("<tr>")
            assert ">step mail<" in rows[next(at for at, each in enumerate(rows) if ">approve:53<" in each) + 1]
            for text in "é/\0", "order", "order x", "9" * 500:
                assert (await console.http.get("/console/find", params={"q": text})).status_code == 404

    asyncio.run(main())
