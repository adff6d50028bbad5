"""`ropewalk link` and `serve --link`."""

import json

import pytest

from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import APP
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

NAME = "tests.app.data_tools.link.rentals:APP"
TRIGGERS = "SELECT oid, xmin FROM pg_trigger WHERE NOT tgisinternal ORDER BY oid"


def link(*words, exit_code=0):
    done = run("link", NAME, *words)
    assert done.exit_code == exit_code, done.output
    return done.output


def test_the_printed_script_links_and_a_repeat_locks_no_table(team):
    assert "no outbox" in link(team.url, "--status", exit_code=1)
    team(link("--print"))
    triggers = team(TRIGGERS)
    with team.connection.transaction():
        team("DELETE FROM customer")
        APP.rent.enqueue_in(team.connection, "a")
        link(team.url)
    status = json.loads(link(team.url, "--status", "--json", exit_code=1))
    assert (status["calls"], status["changes"], status["problems"][0][:25]) == (1, 2, "A copy of customer is due")
    assert team(TRIGGERS) == triggers


def test_removal_leaves_nothing_but_discards_calls_only_by_force(app, team):
    app.rent.enqueue_in(team.connection, "a")
    assert "still has calls" in link(team.url, "--remove", exit_code=1)
    assert len(team(TRIGGERS)) == 3
    assert "Removed" in link(team.url, "--remove", "--force")
    assert "no link" in link(team.url, "--remove")
    assert team(TRIGGERS) == team("SELECT 1 FROM pg_namespace WHERE nspname ~ 'ropewalk'") == []


def test_a_table_that_cannot_be_followed_is_refused(team):
    for change, reason in [
        ("ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", "row security"),
        ("DROP CONSTRAINT customer_pkey, ADD PRIMARY KEY (id) DEFERRABLE", "no key on (id)"),
        ("DROP name", "no column name"),
        ("SET UNLOGGED", "unlogged"),
        ("RENAME TO client", "doesn't exist"),
    ]:
        team(f"ALTER TABLE customer {change}")
        assert reason in " ".join(link(team.url, exit_code=1).split())
    assert team(TRIGGERS) == []


def test_a_restored_copy_takes_no_calls_and_needs_attention(app, team, tmp_path):
    backup, engine = str(tmp_path / "backup"), f"sqlite:{tmp_path}/copy"
    app.rent.enqueue_in(team.connection, "a")
    with running("serve", NAME, "--engine", f"sqlite:{tmp_path}/data", "--link", team.url) as server:
        until_sync(lambda: not team(f"TABLE {OUTBOX}"), every_s=0.05)
        assert run("backup", backup, "--url", server.url).exit_code == 0
    assert run("restore", backup, "--engine", engine).exit_code == 0
    assert run("resume", "--engine", engine).exit_code == 0
    app.rent.enqueue_in(team.connection, "b")
    with running("serve", NAME, "--engine", engine, "--link", team.url) as server:
        until_sync(lambda: "lost or repeated" in httpx.get(f"{server.url}/health").text, every_s=0.05)
        assert len(team(f"TABLE {OUTBOX}")) == 1
        link(team.url, "--resume")
        with app.connect(server.url):
            until_sync(lambda: app.rented() == ["a", "b"], every_s=0.05)


@pytest.mark.parametrize("remedy", ["resume", "the original"])
def test_the_status_shows_a_stopped_link_whose_outbox_is_empty(app, team, tmp_path, remedy):
    def problems():
        return json.loads(run("link", NAME, team.url, "--status", "--json").stdout)["problems"]

    def serving(folder):
        return running("serve", NAME, "--engine", f"sqlite:{tmp_path}/{folder}", "--link", team.url)

    with serving("data") as server:
        until_sync(lambda: not problems(), every_s=0.05)
        assert run("backup", str(tmp_path / "backup"), "--url", server.url).exit_code == 0
    assert run("restore", str(tmp_path / "backup"), "--engine", f"sqlite:{tmp_path}/copy").exit_code == 0
    assert run("resume", "--engine", f"sqlite:{tmp_path}/copy").exit_code == 0
    with serving("copy"):
        until_sync(problems, every_s=0.05)
        assert "The app was restored." in " ".join(link(team.url, "--status", exit_code=1).split())
    if remedy == "resume":
        link(team.url, "--resume")
    with serving("copy" if remedy == "resume" else "data"):
        until_sync(lambda: not problems(), every_s=0.05)
        until_sync(lambda: team("SELECT stop_report FROM ropewalk_link_rentals.state") == [[None]], every_s=0.05)
        link(team.url, "--status")
