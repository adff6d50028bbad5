"""Runs over HTTP: many are retried or cancelled at once, and a key is reused."""

import json

from ropewalk import App, Flow
from ropewalk.coordination.workflows import selections
from ropewalk.coordination.workflows.client import start, wait_workflow
from tests.app.node.effects.test_keys import shop
from tests.console.test_actions import act
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command


def test_runs_are_selected_by_workflow_step_and_state(monkeypatch):
    monkeypatch.setattr(selections, "_PAGE_RUNS", 2)
    app, mended = App("shop"), {}

    async def label() -> None:
        mended["all"]

    async def pack() -> None:
        mended["all"]

    async def body(flow: Flow) -> None:
        await flow.do(label if "l" in flow.id else pack, key=flow.id, tries=1)

    app.workflow(body, name="order", on_failure="stuck", version=2)
    app.workflow(body, name="gift", on_failure="stuck")
    app.workflow(body, name="sample", on_failure="compensate")
    runs = {"ol1": "order", "ol2": "order", "op": "order", "gl": "gift", "gp": "gift", "sl": "sample", "sp": "sample"}

    @with_console(app.service())
    async def _(console):
        async def cli(words, code=0):
            return await command(*words.split(), "--url", console.url, code=code)

        async def having(state):
            return [id_ for id_ in runs if (await wait_workflow(node, id_, deadline_s=60)).state == state]

        node = console.nodes["shop"]
        for id_, name in runs.items():
            await start(node, name, {}, id_=id_)
        assert await having("compensated") == ["sl", "sp"]
        mended["all"] = True
        listed = await cli("workflow list --version 2 --step label --json")
        assert [json.loads(each)["id"] for each in listed.splitlines()] == ["ol1", "ol2"]
        assert "either an ID" in await cli("workflow retry --step label", 2)
        assert "No stuck run of sample" in await cli("workflow retry --workflow sample", 1)
        await cli("job retry --queue workflow/sample --state compensated", 1)
        assert "2 retried" in await cli("workflow retry --workflow order --step label")
        assert "1 retried" in await cli("workflow retry --workflow sample --step label --state compensated")
        assert "1 cancelled" in await cli("workflow cancel --workflow order")
        assert await having("completed") == ["ol1", "ol2", "sl"]
        async with console.signed_in("ada") as ada:
            for action, name in ("retry-step", "gift"), ("cancel-runs", "gift"), ("retry-ended", "sample"):
                page = await act(ada, f"/console/act/{action}?service=shop&workflow={name}&step=pack")
                assert f"ed 1 run of {name}." in page
        assert (await having("compensated"), await having("stuck")) == (["op", "gl"], [])


def test_a_connected_app_tells_its_retries_from_new_starts():
    server, caller = shop(reuse="new"), shop(reuse="new")

    @with_console(server.app.service())
    async def _(console):
        order = caller.order.using(key="a")
        async with caller.app.connect(console.url):
            for options in [order._keyed(order._options)] * 2 + [order._keyed(order._options)]:
                await order._started(
                    await order._backend().call(order, order._outgoing(("done",), {}), options)
                ).result()

    assert server.incarnations == [1, 2]
