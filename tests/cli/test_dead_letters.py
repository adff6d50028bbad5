"""`ropewalk dead-letters` against a real server: what raised is listed, and tried again."""

import json

import pytest

from ropewalk import App, Refuse
from ropewalk.core.limits import ASIDE_LISTED_MAX
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from tests.cli.running import ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until, until_sync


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


@pytest.mark.anyio
async def test_each_request_of_a_long_retry_takes_one_batch_and_no_letter_twice() -> None:
    app, count = App("shop"), ASIDE_LISTED_MAX + 1

    @app.command
    def decline() -> None:
        raise Refuse("declined")

    @app.command
    def order() -> None:
        for _ in range(count):
            decline.enqueue()

    async with app.open("memory:") as node:
        await order.call()
        await until(lambda: len(node.replicas[0].partition.aside) == count)
        batches, progress = [], {}
        while progress is not None:
            retried = await retry_aside(node, RetryAside(progress=progress))
            batches.append((retried.tried, retried.left + retried.pending))
            progress = retried.progress
    assert batches == [(ASIDE_LISTED_MAX, ASIDE_LISTED_MAX), (1, 1), (0, 0)]
