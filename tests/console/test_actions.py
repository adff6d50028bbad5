"""Each action acts once, is noted with its reason and its result, and says who was faster."""

import asyncio
import re
from typing import Any, cast

import pytest
from msgspec.structs import replace

from ropewalk import Flow, with_workflows
from ropewalk.console.actions import ACTS, Act, Doing
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.coordination.workflows.client import answer, start, wait_workflow
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import Opened, form_of, stick
from tests.console.test_pages import with_console
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


async def act(browser: httpx.AsyncClient, address: str, why: str = "because") -> str:
    """Fill in the form of an action and send it; the text of the page that follows."""
    form = form_of((await browser.get(address)).text) | {"why": why}
    sent = await browser.post(address.partition("?")[0], data=form)
    assert sent.status_code == 303, sent.text
    return (await browser.get(sent.headers["location"])).text


async def history(console: Opened) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = (await console.http.get("/sagas/t1")).json()["history"]
    return found


def test_a_form_that_is_sent_twice_at_once_retries_a_saga_once() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada") as ada:
            page = (await ada.get("/console/act/retry?service=flights&saga=t1")).text
            assert "Retry saga t1?" in page
            form = form_of(page) | {"why": "the airline is back"}
            sent = await asyncio.gather(*[ada.post("/console/act/retry", data=form) for _ in range(3)])
            assert len({each.headers["location"] for each in sent}) == 1
            assert [each["who"] for each in await history(console) if each["what"] == "retried"] == ["ada"]
            [action, *_] = (await console.data("/actions"))["actions"]
            assert (action["who"], action["subject"], action["why"]) == ("ada", "t1", "the airline is back")
            assert action["result"].startswith("Saga t1 was retried and is ")
            assert action["result"] in (await ada.get(sent[0].headers["location"])).text


def test_who_comes_second_is_told_who_was_faster() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        await console.http.post("/commands/Close", json={"house": "F1", "is_closed": False})
        async with console.signed_in("ada") as ada, console.signed_in("bob") as bob:
            late = form_of((await bob.get("/console/act/retry?service=flights&saga=t1")).text) | {"why": "stuck"}
            await act(ada, "/console/act/retry?service=flights&saga=t1", "the airline is back")
            wait = Wait()
            while (await console.http.get("/sagas/t1")).json()["summary"]["state"] != "compensated":
                await wait.pause()
            sent = await bob.post("/console/act/retry", data=late)
            page = (await bob.get(sent.headers["location"])).text
            assert "Nothing was changed." in page
            assert "ada was faster" in page
            assert "the airline is back" in page


@pytest.mark.parametrize("error", [NotAccepted("Nobody leads it."), OutcomeUnknown("The connection broke.")])
def test_nobody_was_faster_if_an_action_was_not_refused(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: Doing) -> str:
        raise error

    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada") as ada, console.signed_in("bob") as bob:
            await act(ada, "/console/act/retry?service=flights&saga=t1", "the airline is back")
            monkeypatch.setitem(cast(dict[str, Act], ACTS), "retry", replace(ACTS["retry"], do=fail))
            page = await act(bob, "/console/act/retry?service=flights&saga=t1")
            assert str(error) in page
            assert "was faster" not in page
            labels = re.findall(r'class="state warn">([^<]*)<', (await bob.get("/console/actions")).text)
            assert labels == ["not known" if isinstance(error, OutcomeUnknown) else "refused"]


def test_who_answered_a_workflow_did_not_retry_it() -> None:
    gate: set[str] = set()

    async def enter(flow: Flow, name: str) -> object:
        if name not in gate:
            raise LookupError(f"{name} is not on the list")
        return await flow.wait("door", timeout_s=600)

    @with_console(with_workflows(counters(), enter))
    async def _(console: Opened) -> None:
        node, address = console.nodes["counters"], "/console/act/retry-workflow?service=counters&run=w1"
        await start(node, "enter", "eve", id_="w1")
        await wait_workflow(node, "w1")
        gate.add("eve")
        async with console.signed_in("ada") as ada, console.signed_in("bob") as bob:
            await act(ada, address)
            await answer(node, "w1", "door", "open", who="carl")
            await wait_workflow(node, "w1")
            assert "ada was faster" in await act(bob, address)


def test_a_step_is_marked_as_undone_by_hand() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada") as ada:
            page = await act(ada, "/console/act/resolve?service=flights&saga=t1&step=flight", "refunded by phone")
            assert "counts as undone. The saga is compensated." in page


def test_all_steps_of_a_saga_are_undone() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await console.http.post("/commands/Stock", json={"house": "F1", "free": 1})
        trip = {"id": "t1", "flight": "F1", "hotel": ""}
        await console.http.post("/sagas", json={"id": "t1", "saga": "trip", "input": trip})
        async with console.signed_in("ada") as ada:
            assert "is being undone" in await act(ada, "/console/act/compensate?service=flights&saga=t1")
        wait = Wait()
        while (await console.http.get("/sagas/t1")).json()["summary"]["state"] != "compensated":
            await wait.pause()


def test_a_stuck_workflow_needs_somebody_and_is_retried() -> None:
    gate: set[str] = set()

    async def enter(flow: Flow, name: str) -> str:
        if name not in gate:
            raise LookupError(f"{name} is not on the list")
        return name

    @with_console(with_workflows(counters(), enter))
    async def _(console: Opened) -> None:
        await start(console.nodes["counters"], "enter", "eve", id_="w1")
        data = await console.until("", lambda data: any("w1" in each["title"] for each in data["needs"]))
        [need] = data["needs"]
        assert (need["title"], "eve is not on the list" in need["means"]) == ("Workflow w1 is stuck", True)
        assert "w1" in (await console.http.get(need["link"])).text
        gate.add("eve")
        [[_, address]] = need["acts"]
        async with console.signed_in("ada") as ada:
            assert "Workflow w1 was retried and is " in await act(ada, address, "the list was old")
        assert (await wait_workflow(console.nodes["counters"], "w1")).result == "eve"
        await console.until("", lambda data: not data["needs"])


def test_an_act_on_what_is_not_there_is_noted_with_its_refusal() -> None:
    async def enter(flow: Flow, name: str) -> str:
        return name

    @with_console(with_workflows(counters(), enter))
    async def _(console: Opened) -> None:
        async with console.signed_in("ada") as ada:
            page = await act(ada, "/console/act/retry-workflow?service=counters&run=gone")
            assert "Nothing was changed. No run with this id is remembered." in page
            await act(ada, "/console/act/retry-workflow?service=gone&run=w1")
        latest, *_ = (await console.data("/actions"))["actions"]
        assert latest["result"] == "Nothing was changed. No service 'gone' runs here."


def test_a_lock_is_released_once_and_the_next_in_the_queue_has_it() -> None:
    @with_console(coordination_of(1))
    async def _(console: Opened) -> None:
        async with connected(console.nodes["coordination"]) as coordination, console.signed_in("ada") as ada:
            lease = await coordination.lease("orders/42")
            address = f"/console/act/release?service=coordination&kind=lock&name=orders/42&session={lease.session}"
            page = (await ada.get(f"{address}&token={lease.token}")).text
            assert "may go on until the resource" in page
            assert "was taken from" in await act(ada, f"{address}&token={lease.token}")
            assert (await console.data("/locks"))["locks"] == []
            again = await act(ada, f"{address}&token={lease.token}")
            assert "does not hold lock orders/42 with this token any more" in again
            assert "ada was faster" in again


def test_a_node_that_is_alone_can_not_be_drained() -> None:
    @with_console(coordination_of(1))
    async def _(console: Opened) -> None:
        [node] = await console.data("/nodes")
        assert node["in_the_way"] == ["coordination/0"]
        async with console.signed_in("ada") as ada:
            page = await act(ada, f"/console/act/drain?node={node['name']}")
            assert f"Without {node['name']}, nobody could take writes of coordination/0." in page
