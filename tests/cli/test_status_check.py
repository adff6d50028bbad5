"""`ropewalk status` says why a partition is down, and only `--check` changes its exit code."""

import asyncio
import json

from ropewalk import App, Flow, Refuse
from ropewalk.errors import Bug
from tests.console.consoles import consoled
from tests.coordination.jobs.test_operating import command
from tests.support.waiting import until


def test_a_stopped_partition_is_explained_and_fails_the_check():
    app = App("fragile")

    @app.command
    def stop() -> None:
        raise Bug("The count of rows is wrong.")

    async def main():
        async with consoled(app.service()) as console:
            status = "status", "--url", console.url
            assert "Warning" not in await command(*status, "--check")
            await console.http.post("/commands/stop", json={})
            await until(console.nodes["fragile"].cluster.attention.entries)
            text = await command(*status)
            assert ("1 of 1 replicas STOPPED" in text, text.count("The count of rows is wrong")) == (True, 1)
            [member] = json.loads(await command(*status, "--check", "--json", code=1))["members"]
            assert [each["kind"] for each in member["attention"]] == ["partition"]
            assert len((await console.until("", lambda data: data["needs"]))["needs"]) == 1

    asyncio.run(main())


def test_only_the_ignored_kind_of_warning_passes_the_check():
    app = App("late")

    @app.workflow(reuse="same")
    async def order(flow: Flow) -> None:
        await flow.wait("approve", timeout_s=3_600)

    @app.command
    def place() -> None:
        order.using(key="a").enqueue()
        order.answer("a", "unread", 1)
        order.answer("a", "approve", 1)

    async def main():
        async with consoled(app.service()) as console:
            await console.http.post("/commands/place", json={})
            await until(console.nodes["late"].cluster.attention.entries)
            for kind, code in ("archive", 1), ("workflow_incidents", 0):
                words = "status", "--url", console.url, "--check", "--ignore", kind
                assert "Incidents in late-workflows" in await command(*words, code=code)

    asyncio.run(main())


def test_the_refusals_of_one_step_can_be_ignored_and_hide_no_other_incident():
    app = App("shop")

    attempted: set[str] = set()

    def refuse_after_a_failure(step: str) -> None:
        if step in attempted:
            raise Refuse("sold_out")
        attempted.add(step)
        raise ConnectionError

    async def reserve() -> None:
        refuse_after_a_failure("reserve")

    async def charge() -> None:
        refuse_after_a_failure("charge")

    async def release() -> None:
        pass

    @app.workflow
    async def order(flow: Flow, step: str) -> None:
        await flow.do(reserve if step == "reserve" else charge, key="first", undo=release, pause_s=0.01)

    async def main():
        async with consoled(app.service()) as console:
            entries = console.nodes["shop"].cluster.attention.entries
            check = "status", "--url", console.url, "--check", "--ignore", "refused_step:reserve"
            await console.http.post("/workflow-runs/order", json={"step": "reserve"})
            await until(entries)
            await command(*check, code=0)
            await console.http.post("/workflow-runs/order", json={"step": "charge"})
            await until(lambda: any(each.problem.endswith(": 2.") for each in entries()))
            await command(*check, code=1)
            await command(*check, "--ignore", "refused_step:charge", code=0)
            assert "Name a step" in await command(*check, "--ignore", "refused_step:", code=2)

    asyncio.run(main())
