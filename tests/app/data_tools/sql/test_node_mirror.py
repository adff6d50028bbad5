"""`serve --mirror` and `app.open(mirror=…)`."""

import sqlite3
import sys
from contextlib import contextmanager, suppress
from decimal import Decimal

import psycopg
import pytest

from ropewalk.cli.launch.nodes import words_of
from ropewalk.cli.launch.serve import serve
from ropewalk.errors import Rejected
from ropewalk.host.ports import claim_ports
from tests.app.data_tools.sql.billing import billing as new_app
from tests.app.data_tools.test_export import run
from tests.cli.running import ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

APPS = "tests.app.data_tools.sql.billing"


@contextmanager
def served(code, folder, to, *words):
    with running("serve", f"{APPS}:{code}", "--engine", f"sqlite:{folder}", "--mirror", to, *words) as server:
        yield server
        assert server.stop() == 0


def book(server, accounts):
    for account in accounts:
        arguments = {"account": account, "number": 1, "amount": "0.10"}
        httpx.post(f"{server.url}/commands/book", json=arguments).raise_for_status()


def accounts_in(target):
    with suppress(sqlite3.OperationalError, psycopg.errors.UndefinedTable):
        return "".join(row[0] for row in target("SELECT * FROM Entry WHERE number = 1 ORDER BY account"))


def wait_for_accounts(target, accounts):
    until_sync(lambda: accounts_in(target) == accounts, every_s=0.05)


def wait_for_warning(server, words):
    return until_sync(lambda: words in (text := httpx.get(f"{server.url}/health").text) and text, every_s=0.05)


def test_the_mirror_follows_a_deploy_to_several_workers_without_private_fields(target, tmp_path):
    with served("APP", tmp_path / "data", target.url) as server:
        book(server, "ae")
        wait_for_accounts(target, "ae")
    with served("MIGRATED", tmp_path / "data", target.url, "--workers", "2") as server:
        book(server, "abe")
        wait_for_accounts(target, "abe")
    assert {*target.columns} == {"account", "number", "amount", "note", "cents"}


def test_each_embedded_app_has_its_own_mirror(file, tmp_path):
    app, other, second = new_app(), new_app(name="other"), type(file)(tmp_path / "other.db")
    mirrors = {"billing": file.url, "other": second.url}
    with app.open(f"sqlite:{tmp_path / 'data'}", together=[other], mirror=mirrors, mirror_private=True):
        for each, account, target in (app, "a", file), (other, "b", second):
            each.code.commands["book"].call_sync(account, 1, Decimal(1))
            wait_for_accounts(target, account)
            assert "iban" in target.columns
    with file.open(wait_s=0), second.open(wait_s=0):
        pass


def test_restored_data_overwrites_the_mirror_only_on_request(file, tmp_path):
    with served("APP", tmp_path / "data", file.url) as server:
        for accounts in "a", "ae":
            book(server, accounts)
            wait_for_accounts(file, accounts)
        assert ropewalk("backup", str(tmp_path / "backup"), "--url", server.url).returncode == 0
    restored = ropewalk("restore", str(tmp_path / "backup"), "--engine", f"sqlite:{tmp_path}/trial")
    assert ropewalk("resume", "--engine", f"sqlite:{tmp_path}/trial").returncode == 0
    assert (restored.returncode, "mirror --once --replace" in restored.stdout) == (0, True)
    with served("APP", tmp_path / "trial", file.url) as server:
        book(server, "t")
        wait_for_warning(server, "mirror.db has failed")
        assert accounts_in(file) == "ae"
        assert run("mirror", "--once", "--replace", "--to", file.url, "--url", server.url).exit_code == 0
        book(server, "u")
        wait_for_accounts(file, "aetu")


def test_an_unreachable_database_is_reported_without_its_password(tmp_path, capfd):
    with served("APP", tmp_path, f"postgresql://me:hunter2@127.0.0.1:{claim_ports(1)[0]}/reports") as server:
        health = wait_for_warning(server, "reports has stopped following")
        book(server, "a")
        log = []
        until_sync(lambda: log.append(capfd.readouterr().err) or "keeps trying" in "".join(log))
    assert "hunter2" not in health + "".join(log)


def test_children_get_the_address_in_their_environment(monkeypatch):
    monkeypatch.setenv("ROPEWALK_MIRROR", "")
    mirrors = "a=postgresql://me:hunter2@127.0.0.1/reports", "b=sqlite:my reports.db"
    words = words_of(serve.make_context("serve", ["shop:app", *(f"--mirror={each}" for each in mirrors)]))(0)
    assert words == ["shop:app"]
    assert serve.make_context("serve", words).params["mirror"] == mirrors


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"{APPS}:APP --mirror mysql://me:hunter2@127.0.0.1/x", "Use sqlite:FILE"),
        (f"{APPS}:APP --mirror postgresql://me:hunter2@127.0.0.1/x?no=1", "is invalid"),
        (f"{APPS}:APP --mirror shop=sqlite:x", "apps are: billing"),
        (f"{APPS}:APP --mirror-private", "no mirror"),
        (f"{APPS}:APP {APPS}:OTHER --mirror sqlite:x", "APP=URL"),
        (f"{APPS}:APP {APPS}:OTHER --mirror billing=sqlite:x --mirror other=sqlite:./x", "same address"),
        ("ropewalk.access.service:KEY_STORE --mirror sqlite:x", "is for apps"),
    ],
)
def test_a_mistake_is_refused_at_the_start(words, message):
    done = ropewalk("serve", *words.split(), "--port", "0")
    assert done.returncode
    assert message in done.stderr
    assert "hunter2" not in done.stderr


def test_a_missing_extra_is_refused_at_the_start(monkeypatch):
    monkeypatch.setitem(sys.modules, "psycopg", None)
    monkeypatch.delitem(sys.modules, "ropewalk.app.data_tools.sql.postgresql")
    with pytest.raises(Rejected, match="Install it"), new_app().open("memory:", mirror="postgresql://127.0.0.1/x"):
        pass
