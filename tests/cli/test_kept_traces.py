"""Traces that only the node keeps are told to nobody else: events, tasks and webhooks are as without them."""

from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync


def test_events_say_nothing_of_traces_that_are_only_kept() -> None:
    with (
        running("serve", "tests.cli.travelling:SERVICE", "--engine", "memory:") as node,
        httpx.Client(base_url=node.url, timeout=60.0) as http,
    ):
        trip = {"id": "t1", "flight": "none", "hotel": ""}
        http.post("/sagas", json={"id": "t1", "saga": "trip", "input": trip}).raise_for_status()
        until_sync(lambda: http.get("/sagas/t1").json()["summary"]["state"] == "compensated")
        events = http.get("/console/events?service=flights-sagas", headers={"accept": "application/json"}).json()
        assert events["events"][0]["trace"]
        paid = {"id": "p1", "saga": "paid_trip", "input": trip | {"id": "p1"}}
        http.post("/sagas", json=paid).raise_for_status()
        [task] = http.post("/saga-tasks/take", json={"kinds": ["charge"], "wait_s": 30}).json()["items"]
        assert task["trace"] == {}
