"""The mirror of a system, with the ledger of payments as the example."""

import os
import shutil
import sqlite3
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from ropewalk import App, Service
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.system_mirror import SystemMirror
from ropewalk.cli_toolkit.client import open_command_client
from ropewalk.runtime.service.operations import BYTES
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.routes.ledger import LEDGER_OPERATIONS
from ropewalk.systems.payments.tables import TABLES
from tests.access.secured import access_folder
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support import patient_httpx as httpx

TOTALS = "SELECT count(*), sum(amount_posted), (SELECT sum(debits_posted) FROM accounts) FROM transfers"

SMALL_SEGMENTS = Service(
    "payments",
    lambda shelf, place: PaymentsMachine(shelf, place=place, ledger=Ledger(shelf, segment_rows=1_000)),
    operations=LEDGER_OPERATIONS,
)
SERVE_SMALL_SEGMENTS = "serve", f"{__name__}:SMALL_SEGMENTS"
NAMESAKE = App("payments")


class Bank(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.count = 0

    def start(self, data="data", words=("up", "payments")):
        self.close()
        self.server = self.enter_context(running(*words, "--engine", f"sqlite:{self.folder / data}"))
        self.url = self.server.url
        self.post("accounts", [{"id": each} for each in "12"])

    def post(self, kind, rows):
        rows = [{"ledger": 1, "code": 1, **each} for each in rows]
        httpx.post(f"{self.url}/ledger/{kind}", json=rows).raise_for_status()

    def transfer(self, count=1, amount=1, **more):
        row = {"debit_account_id": "1", "credit_account_id": "2", "amount": str(amount), **more}
        self.post("transfers", [{"id": str(self.count + at + 1), **row} for at in range(count)])
        self.count += count

    def mirror(self, target, *words, exit_code=0):
        done = run("mirror", "--once", "--url", self.url, "--to", target.url, *words)
        assert done.exit_code == exit_code, done.output
        return done.output

    def refresh(self, target, on_progress=lambda *_: None):
        """Refresh a mirror, and return the bytes that it has downloaded."""
        downloaded = []

        @contextmanager
        def download(request):
            with client.download("/backup", media=BYTES, body=request) as pieces:
                downloaded.append(b"".join(pieces))
            yield iter(downloaded[-1:])

        with open_command_client(self.url) as client, target.open() as opened:
            reader = ChangeReader(download, self.url)
            system = TABLES._replace(services=[SMALL_SEGMENTS])
            SystemMirror(reader, opened, "payments", system, self.folder / "blobs", on_progress=on_progress).refresh()
        return sum(map(len, downloaded))


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache"


@pytest.fixture
def bank(tmp_path):
    with Bank(tmp_path) as started:
        started.start()
        yield started


def test_a_refresh_downloads_and_writes_only_the_new_transfers(bank, target):
    bank.start("small", SERVE_SMALL_SEGMENTS)
    for count in 1_500, 1_500, 10:
        bank.transfer(count)
    first = bank.refresh(target)
    assert bank.refresh(target) < 1_000
    written = {}
    # The second one seals the segment that the mirror has a part of.
    for count in 100, 900, 1:
        bank.transfer(count)
        downloaded = bank.refresh(target, lambda activity, done, _: written.update({activity: done}))
        assert written["Copying transfers"] == count
        assert downloaded < first / 2
        assert target(TOTALS) == [(bank.count,) * 3]
    assert {each.name for each in (bank.folder / "blobs").iterdir()} == {"cached", "lock"}


def test_an_interrupted_refresh_changes_nothing(bank, target):
    def interrupt(activity, *_):
        assert target(TOTALS) == [(2, 2, 2)]
        if activity == "Copying transfers":
            raise KeyboardInterrupt

    bank.transfer(2)
    bank.refresh(target)
    moment = target("SELECT as_of FROM _ropewalk_mirror")
    bank.transfer(3)
    with pytest.raises(KeyboardInterrupt):
        bank.refresh(target, interrupt)
    assert (target(TOTALS), target("SELECT as_of FROM _ropewalk_mirror")) == ([(2, 2, 2)], moment)
    bank.refresh(target)
    assert target(TOTALS) == [(5, 5, 5)]
    assert target("SELECT as_of FROM _ropewalk_mirror") > moment


def test_amounts_of_128_bits_are_exact(bank, target):
    amounts = [2**63 - 1, 2**63 - 1, 2**100 + 1, 2**100 + 2, 7]
    for count, amount in enumerate(amounts, 1):
        bank.transfer(amount=amount)
        bank.mirror(target)
        expected = count, sum(amounts[:count]), sum(amounts[:count])
        if target.is_sqlite:
            done = run("sql", TOTALS, "--csv", "--mirror", target.place)
            assert done.stdout.splitlines()[1] == ",".join(map(str, expected)), done.output
            assert done.stderr.startswith("This shows payments as of 2")
        else:
            assert target(TOTALS) == [expected]


def test_only_posted_amounts_count_as_posted(bank):
    bank.transfer(3, amount=10, flags=["pending"])
    bank.transfer(amount=4, pending_id="1", flags=["post_pending_transfer"])
    bank.transfer(amount=10, pending_id="2", flags=["void_pending_transfer"])
    done = run(
        "sql", "SELECT kind, sum(amount_posted) n FROM transfers GROUP BY 1 ORDER BY 1", "--csv", "--url", bank.url
    )
    assert done.stdout.split() == ["kind,n", "pending,0", "post,4", "void,0"]


def test_users_objects_see_only_changes_and_survive_other_columns(bank, target):
    bank.post("accounts", [{"id": "3"}])
    bank.mirror(target, "--private")
    target.audit("accounts", "AFTER UPDATE", "updated")
    target("ALTER TABLE accounts ADD note text")
    target("UPDATE accounts SET note = 'mine'")
    target("DELETE FROM audit")
    bank.mirror(target)
    target("SELECT * FROM accounts")
    assert "name" not in target.columns
    bank.transfer()
    bank.mirror(target)
    assert (target.events(), target("SELECT DISTINCT note FROM accounts")) == ({"updated": 2}, [("mine",)])
    target("DROP TABLE transfers" if target.is_sqlite else "DELETE FROM transfers")
    bank.mirror(target)
    assert target(TOTALS) == [(1, 1, 1)]


def test_a_table_of_the_user_is_never_replaced(bank, file):
    file("CREATE TABLE transfers AS SELECT 7 AS mine")
    assert "didn't make" in bank.mirror(file, exit_code=1)
    assert file("SELECT name FROM sqlite_master") == [("transfers",)]


def test_other_data_behind_a_trimmed_log_needs_replace(bank, file):
    bank.mirror(file)
    for _ in range(3):
        bank.start("other")
        bank.transfer(count=3)
        bank.server.stop()
    bank.start("other")
    assert "another history" in bank.mirror(file, exit_code=1)
    bank.mirror(file, "--replace")
    assert file(TOTALS) == [(9, 9, 9)]


@pytest.mark.parametrize("restarts", [0, 2], ids=["in the log", "behind a trimmed log"])
def test_another_history_needs_replace(bank, file, restarts):
    bank.transfer()
    bank.server.stop()
    shutil.copytree(bank.folder / "data", bank.folder / "restored")
    run("resume", "--engine", f"sqlite:{bank.folder}/restored")
    bank.start()
    bank.transfer(amount=5)
    bank.mirror(file)
    bank.start("restored")
    for _ in range(3):
        bank.transfer()
    for _ in range(restarts):
        bank.server.stop()
        bank.start("restored")
    assert "another history" in bank.mirror(file, exit_code=1)
    assert file(TOTALS) == [(2, 6, 6)]
    bank.mirror(file, "--replace")
    assert file(TOTALS) == [(4, 4, 4)]


def test_a_split_leaves_each_transfer_once(bank, file):
    others = [str(at << 64) for at in range(1, 9)]
    bank.post("accounts", [{"id": each} for each in others])
    for other in others:
        bank.transfer(debit_account_id=other)
    bank.mirror(file)
    bank.server.stop()
    assert run("split", "payments", "--folder", bank.folder / "data", "--partitions", 2).exit_code == 0
    bank.start(words=("up", "payments", "--partitions", "2"))
    bank.mirror(file)
    assert file("SELECT count(*), count(DISTINCT id), count(DISTINCT shard) FROM transfers") == [(8, 8, 2)]
    assert file("SELECT count(*), sum(debits_posted) FROM accounts WHERE purpose IS NULL") == [(10, 8)]


def test_a_mirror_of_format_1_opens(bank, file):
    with closing(sqlite3.connect(file.place)) as database:
        database.executescript(Path(__file__).with_name("system-mirror-1.sql").read_text())
    assert run("sql", TOTALS, "--csv", "--mirror", file.place).stdout.splitlines()[1] == f"1,{2**70},{2**70}"
    bank.transfer()
    bank.mirror(file, "--replace")
    assert file(TOTALS) == [(1, 1, 1)]


def test_damaged_blobs_are_downloaded_again_and_unused_ones_removed(bank, file, cache):
    bank.start("small", SERVE_SMALL_SEGMENTS)
    bank.transfer(1_000)
    bank.mirror(file)
    [folder] = cache.rglob("*.blobs")
    blob = max((folder / "cached").iterdir(), key=lambda each: each.stat().st_size)
    blob.write_bytes(bytes(blob.stat().st_size))
    bank.mirror(file, "--replace")
    assert file(TOTALS) == [(1_000,) * 3]
    os.utime(folder, (0, 0))
    run("sql", ".tables", "--url", bank.url)
    assert not folder.exists()


def test_an_app_with_a_systems_name_stays_an_app(bank, file, tmp_path):
    of_app = type(file)(tmp_path / "app.db")
    bank.mirror(file)
    with running("serve", f"{__name__}:NAMESAKE", "--engine", "memory:") as app:
        assert "has no tables as of" in run("mirror", "--once", "--to", of_app.url, "--url", app.url).output
        assert "mirrors the system payments" in run("mirror", "--once", "--to", file.url, "--url", app.url).output
    assert "mirrors the app payments" in bank.mirror(of_app, exit_code=1)


def test_a_system_needs_the_permission_backup(tmp_path, monkeypatch):
    access = access_folder(tmp_path / "access")
    monkeypatch.setenv("ROPEWALK_CA", str(access / "ca.pem"))
    monkeypatch.setenv("ROPEWALK_API_KEY", (access / "admin.key").read_text().strip())
    with running("up", "payments", "--engine", "memory:", "--access", str(access / "node")) as server:
        roles = "viewer", "backup"
        keys = [run("access", "create", each, "--role", each, "--url", server.url).stdout.strip() for each in roles]
        for key, exit_code in zip(keys, (77, 0), strict=True):
            monkeypatch.setenv("ROPEWALK_API_KEY", key)
            done = run("sql", TOTALS, "--url", server.url)
            assert done.exit_code == exit_code, done.output
