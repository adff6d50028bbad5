"""`ropewalk dead-letters` against a real server: what raised is listed, and tried again."""

import json

import pytest

from ropewalk import App, Refuse
from tests import patient_httpx as httpx
from tests.cli.running import ropewalk, running
from tests.waiting import until_sync


def test_an_operator_sees_what_raised_and_tries_it_again() -> None:
    with running("serve", "tests.coordination.rooms:ROOMS") as server:
        with httpx.Client(base_url=server.url) as client:
            client.post("/commands/Tell", json={"room": "a", "people": 0}).raise_for_status()
            until_sync(lambda: client.get("/aside").json()["items"])
        listed = ropewalk("dead-letters", "list", "--url", server.url)
        assert "ZeroDivisionError" in listed.stdout
        retried = ropewalk("dead-letters", "retry", "--url", server.url)
        assert retried.stdout == "1 retried, 1 failed again and wait\n"
        # The old name of the command.
        lines = ropewalk("dead-letters", "list", "--url", server.url, "--json").stdout.splitlines()
        assert [(each["number"], each["attempts"]) for each in map(json.loads, lines)] == [(1, 2)]
        assert "Add --partition" in ropewalk("dead-letters", "retry", "1", "--url", server.url).stderr
        with httpx.Client(base_url=server.url) as client:
            client.post("/commands/Remind", json={"room": "a", "people": 0, "at_ns": 1}).raise_for_status()
            until_sync(lambda: client.get("/aside").json()["items"][1:])
        discarded = ropewalk("dead-letters", "discard", "2", "--why", "settled", "--url", server.url)
        assert discarded.stdout.startswith("1 discarded in rooms/"), discarded.stderr
        assert ropewalk("dead-letters", "retry", "--url", server.url).stdout.startswith("1 retried")


def test_the_log_calls_a_refused_enqueued_command_by_that_name(caplog: pytest.LogCaptureFixture) -> None:
    app = App("shop")

    @app.command
    def decline() -> None:
        raise Refuse("declined", "No.")

    @app.command
    def order() -> None:
        decline.enqueue()

    with app.open("memory:"):
        order.call_sync()
        until_sync(lambda: "an enqueued command at position" in caplog.text)
