"""`ropewalk workflow` against a real server: runs are answered and looked after, and code is checked against them."""

import json
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from ropewalk.cli.background.workflows import unended
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import CommandClient
from ropewalk.coordination.workflows.limits import EARLY_MAX
from ropewalk.coordination.workflows.messages import stored_id
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with running("serve", "tests.cli.ordering:OLD") as server:
        yield server.url


def workflow(*words: str) -> tuple[int, str]:
    """The exit code and the output of the command, in this process: it loads faster."""
    done = CliRunner().invoke(main, ["workflow", *words])
    return done.exit_code, done.output


def say(url: str, *words: str) -> str:
    code, output = workflow(*words, "--url", url)
    assert code == 0, output
    return output


def begin(url: str, id_: str) -> None:
    """A run waits for an answer."""
    with httpx.Client(base_url=url) as client:
        run = {"id": id_, "workflow": "order", "input": "card"}
        client.post("/workflows", json=run).raise_for_status()
        until_sync(lambda: client.get(f"/workflows/{id_}").json()["waits_for"])


def until(url: str, id_: str, state: str) -> None:
    with httpx.Client(base_url=url) as client:
        until_sync(lambda: client.get(f"/workflows/{id_}").json()["summary"]["state"] == state)


def test_a_run_is_shown_answered_and_listed(url: str) -> None:
    begin(url, "o1")
    shown = say(url, "show", "o1")
    assert all(word in shown for word in ("charge", "card is charged"))
    assert f"ropewalk workflow answer --url {url} o1 approve VALUE" in shown
    say(url, "answer", "o1", "approve", '"by ada"', "--who", "ada")
    until(url, "o1", "completed")
    assert json.loads(say(url, "show", "o1", "--json"))["summary"]["result"] == "card is charged: by ada"
    assert "o1" in say(url, "list", "--state", "completed")


def test_runs_that_have_continued_as_new_are_shown_by_number(url: str) -> None:
    with httpx.Client(base_url=url) as client:
        client.post("/workflows", json={"id": "c", "workflow": "countdown", "input": 2}).raise_for_status()
    until(url, "c", "completed")
    assert f"Run 3 of 3 with this id.\nContinues run 2: ropewalk workflow show --url {url} c" in say(url, "show", "c")
    assert "Has continued as run 2" in say(url, "show", "c", "--number", "1")
    assert json.loads(say(url, "show", "c", "--number", "2", "--json"))["input"] == 1
    assert "the number 4 is remembered" in workflow("show", "c", "--number", "4", "--url", url)[1]


def test_unread_answers_are_listed_with_their_values_beyond_one_page(url: str) -> None:
    begin(url, "unread")
    with httpx.Client(base_url=url) as client:
        for name in *map(str, range(40)), "approve":
            client.post("/workflows/unread/answer", json={"name": name, "value": f"${name}"}).raise_for_status()
        until(url, "unread", "completed")
        assert "Incidents in shop-workflows" in client.get("/health").raise_for_status().text
    rows = map(json.loads, say(url, "incidents", "--json").splitlines())
    assert [each["value"] for each in rows if each["id"] != "flooded"] == [f"${number}" for number in range(40)]
    assert "without reading" in say(url, "show", "unread")
    assert "$39" in say(url, "incidents")
    assert say(url, "discard-incidents", "--all", "--step", "39", "--who", "ada") == "1 discarded\n"
    assert say(url, "discard-incidents", "unread", "--who", "ada") == "39 discarded\n"
    assert "without reading" not in say(url, "show", "unread")


def test_a_run_whose_key_has_a_slash_is_found_by_its_name_and_key(url: str) -> None:
    begin(url, id_ := stored_id("order:acme/8"))
    assert json.loads(say(url, "show", "order:acme/8", "--json"))["summary"]["id"] == id_
    say(url, "cancel", "order:acme/8", "--who", "ada")
    until(url, id_, "compensated")
    code, output = workflow("show", "acme/8", "--url", url)
    assert (code, "write WORKFLOW:acme/8" in output) == (2, True)


def test_a_retry_from_a_step_points_to_completed_runs_and_gives_their_common_reason_once(url: str) -> None:
    for number in range(5):
        begin(url, id_ := f"done-{number}")
        say(url, "answer", id_, "approve", "true")
        until(url, id_, "completed")
    words = "retry", "--workflow", "order", "--from", "missing", "--url", url
    code, output = workflow(*words)
    assert (code, "use --state completed" in output) == (1, True)
    code, output = workflow(*words, "--state", "completed")
    assert (code, output.count("others (--json lists them): The run has no step 'missing'")) == (1, 1)
    assert "done-4" not in output
    assert "done-4" in workflow(*words, "--state", "completed", "--json")[1]


def test_a_run_with_many_unread_signals_is_listed(url: str) -> None:
    for id_ in "quiet", "flooded":
        begin(url, id_)
    with httpx.Client(base_url=url) as client:
        for number in range(EARLY_MAX // 2):
            client.post("/workflows/flooded/answer", json={"name": f"late-{number}", "value": 1}).raise_for_status()
    listed = say(url, "list", "--unread")
    assert ("flooded" in listed, "quiet" in listed) == (True, False)
    assert "Unread signals: 50" in say(url, "show", "flooded")
    for id_ in "quiet", "flooded":
        say(url, "answer", id_, "approve", "true")
        until(url, id_, "completed")
    assert "flooded" not in say(url, "list", "--unread")


def test_an_operator_pauses_resumes_and_cancels_a_run(url: str) -> None:
    begin(url, "o2")
    assert "paused" in say(url, "pause", "o2", "--who", "ada", "--why", "stocktaking")
    code, output = workflow("retry", "o2", "--url", url)
    assert (code, "Only a stuck run can be retried" in output) == (1, True)
    assert "running" in say(url, "resume", "o2")
    say(url, "cancel", "o2", "--who", "ada", "--why", "out of stock")
    until(url, "o2", "compensated")
    assert "Cancelled by ada: out of stock" in say(url, "list", "--state", "compensated")


def test_a_run_that_is_resumed_while_runs_are_listed_is_checked_once() -> None:
    states = iter(["paused", *["running"] * 9])

    def answered(request: httpx.Request) -> httpx.Response:
        state = next(states)
        run = {"id": "o1", "workflow": "order", "state": state, "changed_ns": 1, "stuck": "", "why": ""}
        items = [run] if request.url.params.get("state", state) == state else []
        return httpx.Response(200, json={"items": items, "next": None})

    with httpx.Client(base_url="http://shop.test", transport=httpx.MockTransport(answered)) as http:
        assert [run["id"] for run in unended(CommandClient(http))] == ["o1"]


def test_code_is_checked_against_the_runs_of_a_live_service(url: str) -> None:
    begin(url, "o3")
    for words in [url], ["--url", url]:
        assert workflow("check", "tests.cli.ordering:OLD", *words) == (0, "1 run fits.\n")
    code, output = workflow("check", "tests.cli.ordering:NEW", url, "--json")
    assert code == 1
    assert json.loads(output) == {
        "id": "o3",
        "workflow": "order",
        "misfit": "The journal has step charge next, but the code here asks for greet.",
    }
    code, output = workflow("check", "tests.coordination.workflows.moments:SHOP", url)
    assert (code, "There is no workflow 'order'" in " ".join(output.split())) == (1, True)
    until(url, "o3", "running")
