"""`serve --archive`, `restore` and `audit`, with a folder and with a real S3 server."""

import itertools
import json
import os
import signal
import time
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

from ropewalk.cli.data.restored_work import PendingJobs, PendingWork
from ropewalk.cli.main import main
from tests.access.secured import access_folder
from tests.cli.archived_app import add, app, numbers
from tests.cli.running import asked, running
from tests.support import patient_httpx as httpx
from tests.support.object_store import object_store
from tests.support.waiting import until_sync

SERVE = "serve", "tests.cli.archived_app:app"


def run(*words, code=0):
    done = CliRunner().invoke(main, [*map(str, words)], catch_exceptions=False)
    assert done.exit_code == code, done.output
    return " ".join(done.output.split())


def wait_archived(url):
    began_s = time.monotonic()
    until_sync(lambda: time.monotonic() - began_s > httpx.get(f"{url}/health").json()["archive_lag_s"] + 0.01)


def numbers_in(folder, **options):
    with app.open(f"sqlite:{folder}", work=False, **options):
        return numbers.call_sync()


def test_a_machine_is_rebuilt_from_the_bucket_alone(tmp_path, monkeypatch):
    where, new = "s3://bucket/a/b", tmp_path / "new"
    restore = "restore", where, "--engine", f"sqlite:{new}"
    with object_store(tmp_path / "s3") as store:
        store.configure(monkeypatch)
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
        with running(*SERVE, "--archive", where, environment=store.environment) as node, app.connect(node.url):
            add.call_sync(1)
            wait_archived(node.url)
            store.process.send_signal(signal.SIGSTOP)
            add.call_sync(2)
            store.process.send_signal(signal.SIGCONT)
            wait_archived(node.url)
            assert 'ropewalk_archive_lag_seconds{service="notes"}' in httpx.get(f"{node.url}/metrics").text
        assert "Timeline 1 (archiving began) can restore 20" in run("audit", where)
        assert "no archive at" in run("audit", "s3://bucket/other", code=1)
        with monkeypatch.context() as wrong:
            wrong.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
            assert "refuses these credentials" in run(*restore, code=1)
        assert "can't restore 2001" in run(*restore, "--at", "2001-01-01T00:00Z", code=1)
        assert not new.exists()
        run("restore", where, "--engine", "sqlite:/dev/null/new", code=1)
        [download, *_] = [each for each in (tmp_path / "ropewalk/restore").rglob("*") if each.is_file()]
        download.write_bytes(b"damaged")
        run(*restore)
        assert not download.exists()
    assert numbers_in(new) == [1, 2]


def test_a_restore_names_jobs_and_webhooks_and_can_pause_them(tmp_path):
    archive, engine = tmp_path / "archive", f"sqlite:{tmp_path}/new"
    options = "--engine", f"sqlite:{tmp_path}/old", "--archive", str(archive), "--workers", "2", "--no-work"
    with running(*SERVE, *options) as node, app.connect(node.url):
        httpx.post(f"{node.url}/webhooks", json={"url": f"{node.url}/nothing"}).raise_for_status()
        add.call_sync(1)
        until_sync(lambda: any(each["waiting"] for each in asked(node, "job", "queues")))
        assert node.stop() == 0
    report = run("restore", archive, "--engine", f"sqlite:{tmp_path}/unpaused")
    assert "jobs of mail: 0 running, 1 waiting" in report
    assert "notes, webhooks to" in report
    assert json.loads(run("restore", archive, "--engine", engine, "--paused", "--json"))["pending"]["paused"]
    with running(*SERVE, "--engine", engine) as node:
        assert [(each["is_paused"], each["waiting"]) for each in asked(node, "job", "queues")] == [(True, 1)]
        assert "restored with --paused" in httpx.get(f"{node.url}/webhooks").text
        assert "still held" in run("job", "resume", "mail", "--url", node.url)
        asked(node, "resume")
        until_sync(lambda: not asked(node, "job", "queues")[0]["waiting"])


def test_an_embedded_app_with_access_control_has_an_encrypted_archive(tmp_path):
    access, archive = access_folder(tmp_path / "access") / "node", tmp_path / "archive"
    for number in (1, 2):
        before = datetime.now(UTC).isoformat()
        with app.open(f"sqlite:{tmp_path}/old", archive=archive, access=access):
            add.call_sync(number)
    restore = "restore", archive, "--engine", f"sqlite:{tmp_path}/new", "--at", before
    assert "is encrypted. Use --access" in run(*restore, code=1)
    assert "API keys and grants are restored" in run(*restore, "--access", access)
    assert numbers_in(tmp_path / "new", access=access) == [1]
    (lost := max((archive / "timelines/1/files").iterdir())).unlink()
    assert f"{lost.name} is missing" in run("audit", archive, "--access", access, code=1)


def test_a_checkpoint_file_is_stored_once_and_outlives_its_first_base(tmp_path):
    timeline, counter = tmp_path / "archive/timelines/1", itertools.count()

    def large_files():
        return {each for each in timeline.glob("files/*") if each.stat().st_size > 1_000_000}

    with app.open(f"sqlite:{tmp_path}/old", work=False):
        for _ in range(60):
            add.call_sync(next(counter), os.urandom(25_000).hex())
    options = {"work": False, "archive": tmp_path / "archive", "archive_keep": timedelta(seconds=1)}
    with app.open(f"sqlite:{tmp_path}/old", **options):
        until_sync(lambda: any(timeline.glob("bases/*")))
    first, files = min(timeline.glob("bases/*")), large_files()
    with app.open(f"sqlite:{tmp_path}/old", **options):
        until_sync(lambda: add.call_sync(next(counter)) or not first.exists())
    assert large_files() == files != set()
    run("restore", tmp_path / "archive", "--engine", f"sqlite:{tmp_path}/new")
    assert numbers_in(tmp_path / "new") == [*range(next(counter))]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["restore", ".", "--at", "2027-01-05T14:04"], "has no time zone"),
        (["restore", ".", "--at", "yesterday"], "is not a time"),
        (["restore", __file__, "--at", "2027-01-05T14:04Z"], "need an archive"),
        ([*SERVE, "--archive-keep", "3d"], "needs --archive"),
        ([*SERVE, "--archive-keep", "30"], "is not a period"),
        ([*SERVE, "--archive-keep", "0d"], "is not a period"),
    ],
)
def test_a_wrong_option_is_refused(words, message, tmp_path):
    assert message in run(*words, "--engine", f"sqlite:{tmp_path}/new", code=2)
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("is_paused", [True, False])
def test_a_restore_lists_an_empty_queue_only_if_it_is_paused(is_paused):
    assert any(PendingWork(is_paused, [PendingJobs("shop", "mail", 0, 0, 0)]).lines()) == is_paused
