"""`ropewalk move --region` waits for both leaders, and `status` shows the homes."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from ropewalk.cli.admin import cluster
from ropewalk.cli.admin.home_regions import wait_home
from ropewalk.cli_toolkit.client import NotDone
from tests.cli.test_status_regions import SERVERS, member


def view(leader, log_leader, copies=(SERVERS,)):
    members = [member("a", "eu"), member("b", "us")]
    members["ab".index(leader)]["partitions"][0] |= {"leads": True, "copies": copies, "log_leader": log_leader}
    return {"members": members, "home_regions": {"bank/0": "eu"}}


def fast(found, *, is_ready):
    return found | {"fast_failover": {"bank/0": is_ready}}


@pytest.mark.parametrize(
    "found",
    [view("b", "server-a"), view("a", "server-b"), view("a", ""), fast(view("a", "server-a"), is_ready=False)],
)
def test_a_move_that_stalls_says_that_the_home_is_stored(found):
    with pytest.raises(NotDone, match="The home is stored, but bank/0 has not finished moving to eu"):
        wait_home(["bank/0"], "eu", lambda: found, stalled_s=0)


@pytest.mark.parametrize("found", [view("a", "server-a"), view("a", "", ()), view("a", "server-b", [SERVERS[1:]])])
def test_a_move_ends_when_the_log_is_home_or_cannot_move(found, capsys):
    wait_home(["bank/0"], "eu", lambda: found, stalled_s=0)
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    ("found", "home"),
    [
        (view("a", "server-a"), "eu"),
        (view("a", "server-b"), "eu (log away)"),
        (view("b", "server-a"), "eu (away)"),
        (fast(view("a", "server-b"), is_ready=True), "eu (fast failover)"),
        (fast(view("a", "server-a"), is_ready=False), "eu (fast failover not ready)"),
        (fast(view("b", "server-a"), is_ready=False), "eu (away)"),
    ],
)
def test_status_shows_what_is_away_from_its_home(found, home, monkeypatch):
    monkeypatch.setattr(cluster, "open_command_client", lambda _: nullcontext(SimpleNamespace(get=lambda *_: found)))
    assert f"  {home}  " in CliRunner().invoke(cluster.status, []).output.splitlines()[-1]


@pytest.mark.parametrize("words", ["", "bank/0", "bank/0 a --region eu", "--region eu --anywhere"])
def test_a_move_needs_one_destination(words):
    done = CliRunner().invoke(cluster.move, words.split())
    assert (done.exit_code, "exactly one of NODE" in done.output) == (2, True)


def test_a_key_that_shares_its_partition_is_neither_moved_nor_split(monkeypatch):
    posted = []

    def post(path, body, _):
        posted.append((path, body["dry_run"]))
        return {"service": "bank", "state": "possible", "partition": 1}

    monkeypatch.setattr(cluster, "open_command_client", lambda _: nullcontext(SimpleNamespace(post=post)))
    done = CliRunner().invoke(cluster.move, ["--key", "acme", "--region", "eu"])
    assert "'acme' has no partition of its own" in done.output
    assert (done.exit_code, posted) == (1, [("/cluster/split", True)])


@pytest.mark.parametrize(
    ("words", "found", "sent", "output"),
    [
        ("--region eu --fast-failover", fast(view("a", "server-b"), is_ready=True), [True], "eu (fast failover)"),
        ("--region eu", fast(view("a", "server-b"), is_ready=True), [None], "own: bank/0 (eu, fast failover)"),
        ("--anywhere --fast-failover", {}, [], "--fast-failover needs --region"),
    ],
)
def test_fast_failover_is_sent_only_if_asked_for(words, found, sent, output, monkeypatch):
    posted = []

    def post(_, body, __):
        posted.append(body.get("fast_failover"))
        return found

    client = SimpleNamespace(post=post, get=lambda *_: found)
    monkeypatch.setattr(cluster, "open_command_client", lambda _: nullcontext(client))
    assert output in CliRunner().invoke(cluster.move, words.split()).output
    assert posted == sent
