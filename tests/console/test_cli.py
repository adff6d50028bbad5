"""`ropewalk console` invites people to a running node, and says why it can't."""

import socket
from pathlib import Path

import pytest

from ropewalk.console.limits import ROWS_PAGE
from ropewalk.net.security.local_key import key_at
from ropewalk.storage.local.sqlite import partitions_in
from tests.cli.running import asked, ropewalk, running
from tests.support import patient_httpx as httpx


def test_a_user_is_invited_signs_in_is_listed_and_removed() -> None:
    with running("up", "coordination", "--engine", "memory:") as node, httpx.Client(base_url=node.url) as browser:
        done = ropewalk("console", "invite", "ada", "--role", "operator", "--url", node.url)
        assert done.returncode == 0, done.stderr
        link = done.stdout.strip()
        assert link.startswith(f"{node.url}/console/sign-in/")
        assert browser.post(link).status_code == 303
        assert "ada · operator" in browser.get("/console").text
        [user] = asked(node, "console", "users", "--who", "eve")
        assert (user["name"], user["role"], user["sessions"]) == ("ada", "operator", 1)
        assert "ada   operator" in ropewalk("console", "users", "--url", node.url).stdout
        asked(node, "console", "remove", "ada", "--who", "Zoë")
        assert "ada · operator" not in browser.get("/console").text
        actions = browser.get("/console/actions", headers={"accept": "application/json"}).json()["actions"]
        assert (actions[0]["who"], actions[0]["what"]) == ("Zoë", "remove")
        unknown = ropewalk("console", "remove", "ada", "--url", node.url)
        assert (unknown.returncode, "There is no user 'ada'." in unknown.stderr) == (1, True)


def test_users_and_actions_outlive_the_node_and_are_not_among_its_services(tmp_path: Path) -> None:
    engine = ("up", "coordination", "--engine", f"sqlite:{tmp_path / 'kept'}")
    with running(*engine) as node:
        asked(node, "console", "invite", "ada")
        assert node.stop() == 0
    with running(*engine) as node:
        assert [each["name"] for each in asked(node, "console", "users")] == ["ada"]
        [member] = httpx.get(f"{node.url}/cluster").json()["members"]
        assert [each["log"] for each in member["partitions"]] == ["coordination/0"]
    assert partitions_in(tmp_path / "kept") == [("coordination", 0)]


def test_the_whole_action_log_can_be_saved() -> None:
    names = [f"user{number}" for number in range(ROWS_PAGE + 1)]
    with running("up", "coordination", "--engine", "memory:") as node:
        headers = {"Ropewalk-Local-Key": key_at(node.url).key, "Ropewalk-Who": "root", "Accept": "application/json"}
        with httpx.Client(base_url=node.url, headers=headers) as http:
            for name in names:
                http.post("/console/users", json={"name": name, "role": "viewer"}).raise_for_status()
        assert [each["subject"] for each in asked(node, "console", "actions")] == names[::-1]
        assert "invite" in ropewalk("console", "actions", "--url", node.url).stdout


def test_a_key_is_sent_to_no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with running("up", "coordination", "--engine", "memory:") as node, socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        monkeypatch.delenv("NO_PROXY", raising=False)
        monkeypatch.delenv("no_proxy", raising=False)
        for name in ("HTTP_PROXY", "http_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{nobody.getsockname()[1]}")
        assert asked(node, "console", "users") == []


def test_another_user_has_no_key_and_is_told_the_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ROPEWALK_LOCAL_KEY")
    with running("up", "coordination", "--engine", "memory:") as node:
        monkeypatch.setenv("TMPDIR", str(tmp_path))
        for words in (("invite", "ada"), ("link",)):
            done = ropewalk("console", *words, "--url", node.url)
            assert (done.returncode != 0, "ROPEWALK_LOCAL_KEY" in done.stderr) == (True, True)


def test_under_access_control_link_points_to_invite(tmp_path: Path) -> None:
    assert ropewalk("access", "init", str(tmp_path / "access"), "--host", "127.0.0.1", "--no-tls").returncode == 0
    with running("up", "coordination", "--engine", "memory:", "--access", str(tmp_path / "access/node")) as node:
        done = ropewalk("console", "link", "--url", node.url)
    assert (done.returncode, "ropewalk console invite NAME" in done.stderr) == (1, True)
