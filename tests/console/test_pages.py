"""Every page answers its question, as HTML and as JSON, and says what is wrong with an address."""

import asyncio
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable
from html import unescape
from typing import Any, cast

import pytest
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from ropewalk import Flow, Service, with_workflows
from ropewalk.console.access import Entered
from ropewalk.console.discovery import Sources
from ropewalk.console.formatting import DAY_NS
from ropewalk.console.layout import POLICY
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.monitor import Monitor
from ropewalk.console.pages import events
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.console.tracing import Traces
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.coordination.workflows.client import start
from ropewalk.core.limits import EVENTS_KEPT
from ropewalk.runtime.service.operations import Operation
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import JSON, Opened, consoled, stick
from tests.events.test_subscriptions import Sell, sales
from tests.runtime.served import Add, counters


def with_console(*services: Service) -> Callable[[Callable[[Opened], Awaitable[None]]], None]:
    """Run a test at once, with a console of these services."""

    def run(scenario: Callable[[Opened], Awaitable[None]]) -> None:
        async def main() -> None:
            async with consoled(*services) as opened:
                await scenario(opened)

        asyncio.run(main())

    return run


def test_the_first_page_says_that_all_is_well_until_a_saga_is_stuck() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        assert "<h1>Nothing needs you</h1>" in (await console.http.get("/console")).text
        await stick(console.http)
        # The general finding about stuck sagas may be listed before the console has read this one.
        data = await console.until("", lambda data: any("/sagas/t1" in each["link"] for each in data["needs"]))
        page = (await console.http.get("/console")).text
        assert "<h1>One thing needs you</h1>" in page
        assert "Saga t1 is stuck" in page
        assert "Saga t1 got stuck" in page
        assert [each["link"] for each in data["needs"]] == ["/console/sagas/t1?service=flights"]
        assert [each["name"] for each in data["services"]] == ["flights", "flights-jobs", "flights-sagas", "hotels"]


def test_every_page_has_the_same_frame_and_may_load_its_own_files_only() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        paths = ["", *(f"/{each}" for each in ("services", "services/flights", "sagas", "locks", "events", "traces"))]
        for path in (*paths, "/nodes", "/actions", "/find", "/sign-in"):
            page = await console.http.get(f"/console{path}")
            assert page.status_code == 200, path
            assert page.headers["content-security-policy"] == POLICY
            assert page.text.count("<h1") == 1, path
            assert "style=" not in page.text
        for name in ("page.css", "page.js", "icon.svg"):
            assert (await console.http.get(f"/console/{name}")).status_code == 200
        assert "http" not in POLICY


def test_a_saga_is_a_timeline_with_who_did_what_and_leads_to_its_trace() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        page = (await console.http.get("/console/sagas/t1")).text
        assert "flight is not undone: closed" in page
        assert "compensated by hand by eve" in page
        assert "the customer called" in page
        data = await console.data("/sagas/t1")
        assert data["view"]["input"] == {"id": "t1", "flight": "F1", "hotel": ""}
        assert [each["state"] for each in data["view"]["steps"]] == ["failed", "skipped", "kept"]
        tries = {each["what"]: each["input"] for each in data["view"]["history"] if each["input"]}
        assert tries["undo_sent"] == {"type": "Cancel", "house": "F1", "trip": "t1"}
        assert '{"type":"Cancel","house":"F1","trip":"t1"}' in unescape(page)


def test_sagas_come_in_pages_with_filters() -> None:
    @with_console(travel(partitions=2))
    async def _(console: Opened) -> None:
        for number in range(ROWS_PAGE + 3):
            trip = {"id": f"t{number:03}", "flight": "none", "hotel": ""}
            (
                await console.http.post("/sagas", json={"id": trip["id"], "saga": "trip", "input": trip})
            ).raise_for_status()
        first = await console.data("/sagas", name="trip")
        following = await console.data("/sagas", after=first["next"])
        ids = [each["summary"]["id"] for page in (first, following) for each in page["sagas"]]
        assert ids == [f"t{number:03}" for number in range(ROWS_PAGE + 3)]
        assert following["next"] is None
        assert (await console.data("/sagas", name="paid_trip"))["sagas"] == []
        assert (await console.data("/sagas", state="stuck"))["sagas"] == []


def test_a_saga_with_markup_for_a_name_shows_its_name() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        id_ = "<script>alert(1)<"
        trip = {"id": id_, "flight": "none", "hotel": ""}
        (await console.http.post("/sagas", json={"id": id_, "saga": "trip", "input": trip})).raise_for_status()
        for path in ("/console/sagas", "/console/events?service=flights-sagas"):
            page = (await console.http.get(path)).text
            assert "&lt;script&gt;alert(1)&lt;" in page
            assert "<script>alert" not in page


def test_locks_say_who_holds_them_until_when_and_who_waits() -> None:
    @with_console(coordination_of(2))
    async def _(console: Opened) -> None:
        async with connected(console.nodes["coordination"]) as coordination:
            async with coordination.lock("orders/42"):
                [held] = (await console.until("/locks", lambda data: bool(data["locks"])))["locks"]
                claim = held["claim"]
                assert (claim["kind"], claim["name"], claim["waiting"]) == ("lock", "orders/42", 0)
                [holder] = claim["held"]
                assert 0 < holder["since_ns"] < holder["until_ns"]
                assert holder["session"] in (await console.http.get("/console/locks?name=orders/")).text
                assert (await console.data("/locks", name="other"))["locks"] == []
            await console.until("/locks", lambda data: data["locks"] == [])


def test_each_holder_of_a_semaphore_is_listed_with_its_time_and_a_button() -> None:
    def both(data: Any) -> bool:
        return bool(data["locks"]) and len(data["locks"][0]["claim"]["held"]) == 2

    @with_console(coordination_of(1))
    async def _(console: Opened) -> None:
        async with (
            connected(console.nodes["coordination"]) as own,
            own.semaphore("workers", permits=4),
            own.semaphore("workers", permits=4),
        ):
            [found] = (await console.until("/locks", both))["locks"]
            page = (await console.http.get("/console/locks")).text
        for each in found["claim"]["held"]:
            assert page.count(f"</time><small>{each['session']}</small>") == 1
            assert page.count(f">Release {each['session']}…</a>") == 1


def test_events_of_a_key_come_in_order_and_in_pages() -> None:
    @with_console(sales(2))
    async def _(console: Opened) -> None:
        node = console.nodes["sales"]
        for number in range(ROWS_PAGE + 20):
            await node.call(Sell("ada" if number % 2 else "eve", number))
        newest = await console.data("/events", service="sales")
        assert len(newest["events"]) == ROWS_PAGE
        seen: list[Any] = []
        after: str | None = "0,0"
        while after is not None:
            page = await console.data("/events", service="sales", after=after)
            seen += page["events"]
            after = page["next"]
        assert len({(each["partition"], each["number"]) for each in seen}) == len(seen) == ROWS_PAGE + 20
        about = await console.data("/events", key=seen[0]["subject"])
        assert {each["subject"] for each in about["events"]} == {seen[0]["subject"]}
        assert EVENTS_KEPT > ROWS_PAGE


def test_an_event_leads_to_the_command_that_caused_it() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        events = (await console.data("/events", service="flights-sagas", key="t1"))["events"]
        stuck = next(each for each in events if each["kind"] == "stuck")
        found = await console.data(f"/events/flights-sagas/0/{stuck['number']}")
        assert [(each["sender"], each["command"]) for each in found["causes"]] == [("flights/0", "closed")]
        page = (await console.http.get(f"/console/events/flights-sagas/0/{stuck['number']}")).text
        assert "flights/0" in page
        for path in ("flights-sagas/0/99", "flights-sagas/9/1", "none/0/1", "flights-sagas/0/x", "flights-sagas"):
            assert (await console.http.get(f"/console/events/{path}")).status_code == 404


def test_the_search_leads_to_a_saga_a_lock_a_key_or_says_that_there_is_none() -> None:
    @with_console(travel(), coordination_of(1), counters())
    async def _(console: Opened) -> None:
        await console.nodes["counters"].call(Add("visits", 1))
        async with connected(console.nodes["coordination"]) as coordination, coordination.lock("orders/42"):
            trip = {"id": "t1", "flight": "none", "hotel": ""}
            await console.http.post("/flights/sagas", json={"id": "t1", "saga": "trip", "input": trip})
            found = {
                id_: await console.http.get("/console/find", params={"q": id_})
                for id_ in ("t1", "orders/42", "visits")
            }
            assert [each.headers["location"] for each in found.values()] == [
                "/console/sagas/t1?service=flights",
                "/console/locks?name=orders%2F42",
                "/console/events?service=counters&key=visits",
            ]
            missing = await console.http.get("/console/find?q=nothing")
            assert (missing.status_code, "Nothing here has the id" in missing.text) == (404, True)


@pytest.mark.parametrize(
    ("path", "status", "told"),
    [
        ("/nothing", 404, "no page"),
        ("/services/nothing", 404, "No service"),
        ("/sagas/nothing", 404, "No saga"),
        ("/sagas?state=lost", 400, "Invalid state"),
        ("/events?after=x", 400, "Invalid after"),
        ("/locks?after=x", 400, "Invalid after"),
        ("/events?after=1,2,3", 400, "Invalid after"),
        ("/events?service=nothing", 404, "No service"),
        ("/actions?after=-1", 400, "Invalid after"),
        ("/traces/nothing", 404, "No trace"),
        ("/systems/nothing", 404, "No system"),
        ("/users", 403, "Only admins"),
        ("/act/retry", 400, "lacks"),
        ("/act/explode", 404, "no action"),
        (f"/sagas?name={'x' * 3_000}", 400, "longer than"),
        (f"/sagas?{'&'.join(f'a{each}=1' for each in range(50))}", 400, "more than"),
    ],
)
def test_an_invalid_address_is_a_short_page_that_leads_back(path: str, status: int, told: str) -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        page = await console.http.get(f"/console{path}")
        assert (page.status_code, told in page.text) == (status, True), page.text
        assert '<a href="/console">Back to the overview</a>' in page.text
        problem = await console.http.get(f"/console{path}", headers=JSON)
        assert (problem.status_code, told in problem.json()["detail"]) == (status, True)


def test_a_service_that_is_named_console_keeps_its_paths() -> None:
    @with_console(replace(counters(), name="console"), sales(1))
    async def _(console: Opened) -> None:
        done = await console.http.post("/console/commands/Add", json={"counter": "a", "amount": 2})
        assert done.json()["reply"] == 2


def test_a_service_keeps_its_own_routes_below_console() -> None:
    async def tell(_: object, http: Request) -> Response:
        return Response(f"own {http.path_params['id']}")

    own = Operation(method="GET", path="/console/{id}", summary="", handler=tell)

    @with_console(replace(counters(), operations=[own]))
    async def _(console: Opened) -> None:
        for id_ in ("sagas", "live"):
            # The console's own answer to one of them never ends.
            async with console.http.stream("GET", f"/console/{id_}") as answer:
                assert await anext(answer.aiter_text()) == f"own {id_}"
        assert (await console.http.get("/console")).status_code == 404


def test_a_page_of_the_newest_events_is_made_anew_for_a_new_event_and_on_a_new_day() -> None:
    @with_console(sales(1))
    async def _(console: Opened) -> None:
        sources, watch = Sources(console.nodes), Watched()
        desk = Desk(sources, cast(Monitor, watch), cast(Traces, None), None)
        asked = Asked([], {}, Entered(None))
        first = await events.show(desk, asked)
        assert await events.show(desk, asked) is first
        await console.nodes["sales"].call(Sell("ada", 1))
        second = await events.show(desk, asked)
        assert second.sections != first.sections
        watch.time_ns += DAY_NS
        assert (await events.show(desk, asked)).sections != second.sections


class Watched:
    """A cluster at a time that a test sets."""

    time_ns = time.time_ns()

    async def look(self) -> Watched:
        return self


def test_a_stopped_partition_is_named_and_takes_no_page_away() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        [sagas] = console.nodes["flights"].companions["flights-sagas"].replicas
        await sagas.stop()
        for path in ("", "/nodes", "/services", "/sagas", "/locks", "/events"):
            assert (await console.http.get(f"/console{path}")).status_code == 200, path
        assert "Without flights-sagas/0" in (await console.http.get("/console/sagas")).text
        assert (await console.http.get("/console/none")).status_code == 404


@pytest.mark.parametrize("marks", ["flights", "hotels"])
def test_private_fields_are_hidden_on_every_page_also_of_companions(marks: str) -> None:
    private = {"flight"}
    service = travel()
    beside = [
        replace(each, service=replace(each.service, private=private)) if each.service.name == marks else each
        for each in service.followers
    ]

    @with_console(replace(service, followers=beside, private=private if marks == "flights" else set()))
    async def _(console: Opened) -> None:
        await stick(console.http)
        for path in ("/sagas/t1", "/events?service=flights-sagas", "/events/flights-sagas/0/1"):
            page = (await console.http.get(f"/console{path}")).text
            assert '"flight": "••••"' in page, path


def test_what_a_workflow_was_given_is_on_no_page_in_disguise() -> None:
    async def enter(flow: Flow, card: str) -> None:
        await flow.wait(card, timeout_s=600)

    @with_console(with_workflows(counters(), enter))
    async def _(console: Opened) -> None:
        await start(console.nodes["counters"], "enter", "4111111111111111", id_="w1")
        # Whichever byte it begins with, base64 has one of these.
        disguised = [b64encode(b"111111111"[each:][:6]).decode() for each in range(3)]
        for path in ("/events?service=counters-workflows", "/events/counters-workflows/0/1"):
            for headers in ({}, JSON):
                page = (await console.http.get(f"/console{path}", headers=headers)).text
                assert "17 bytes" in page
                assert not any(part in page for part in disguised)
