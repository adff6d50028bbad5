"""After `ropewalk resume` or `restore --replaces`, only the restored data runs with the archive."""

import json
from pathlib import Path

import pytest

from ropewalk.errors import Rejected
from tests.app.callables.jobs.test_restored_work import BACKUP
from tests.cli.archived_app import add, app
from tests.cli.running import ropewalk, running
from tests.cli.test_archive import SERVE, numbers_in, run, wait_archived
from tests.storage.postgresql.conftest import running_server

MARK = b'{"id":"0123456789abcdef","time":"2027-01-05T14:04:00Z"}'
"""A stored sample."""


@pytest.fixture
def archive(tmp_path):
    """An archive of the stopped data in the folder `old`."""
    with app.open(f"sqlite:{tmp_path}/old", archive=tmp_path / "archive", work=False):
        add.call_sync(1)
    return tmp_path / "archive"


def test_only_the_data_that_was_resumed_last_starts(tmp_path, archive):
    def restore(name, *flags):
        return json.loads(run("restore", archive, "--engine", f"sqlite:{tmp_path}/{name}", "--json", *flags))

    def assert_refused(name):
        with pytest.raises(Rejected, match="This data was replaced at 20"):
            numbers_in(tmp_path / name, archive=archive)

    assert restore("first", "--replaces")["replaces"]
    assert_refused("old")
    assert numbers_in(tmp_path / "old", archive=archive, copy=True) == [1]
    assert numbers_in(tmp_path / "first", archive=archive) == [1]
    assert restore("plain")["held"]
    assert numbers_in(tmp_path / "plain", archive=archive) == numbers_in(tmp_path / "first", archive=archive) == [1]
    run("resume", "--engine", f"sqlite:{tmp_path}/plain")
    assert numbers_in(tmp_path / "plain", archive=archive) == [1]
    assert_refused("first")
    run("restore", archive, "--engine", f"sqlite:{tmp_path}/old", "--replaces", code=1)
    assert numbers_in(tmp_path / "plain", archive=archive) == [1]
    restore("second", "--replaces")
    assert_refused("plain")


def test_the_stored_mark_counts_until_it_is_damaged_or_deleted(tmp_path, archive, caplog):
    (mark := archive / "ropewalk-replaced.json").write_bytes(MARK)
    with pytest.raises(Rejected, match="replaced at 2027-01-05T14:04:00Z"):
        numbers_in(tmp_path / "old", archive=archive)
    # This is the claim of 0.9.0.
    (claim := tmp_path / "old/.restore-0123456789abcdef").mkdir()
    assert numbers_in(tmp_path / "old", archive=archive) == [1]
    claim.rmdir()
    mark.write_bytes(MARK[:9])
    assert numbers_in(tmp_path / "old", archive=archive) == [1]
    assert "is damaged, and is ignored" in caplog.text


def test_other_data_cannot_take_an_archive_over(tmp_path, archive):
    for name in "old", "other":
        with running(*SERVE, "--engine", f"sqlite:{tmp_path}/{name}") as node:
            run("backup", tmp_path / f"{name}.backup", "--url", node.url)
            if name == "other":
                assert "has other data" in run("backup", tmp_path / "old.backup", "--url", node.url, code=1)
        run("restore", tmp_path / f"{name}.backup", "--engine", f"sqlite:{tmp_path}/restored-{name}")
        run("resume", "--engine", f"sqlite:{tmp_path}/restored-{name}")
    with app.open(f"sqlite:{tmp_path}/restored-other", archive=archive) as node:
        assert node.cluster.hold.is_held
        assert "has other data" in next(node.cluster.hold.findings()).text
    assert not (archive / "ropewalk-replaced.json").exists()
    assert numbers_in(tmp_path / "restored-old", archive=archive) == [1]
    assert (archive / "ropewalk-replaced.json").exists()


def test_a_backup_of_an_earlier_release_is_kept_under_another_name(tmp_path):
    (file := tmp_path / "backup").write_bytes(earlier := BACKUP.read_bytes())
    with running(*SERVE) as node:
        assert "has other data" in run("backup", file, "--url", node.url, code=1)
    with running("serve", "tests.app.callables.jobs.test_restored_work:app") as node:
        kept = [json.loads(run("backup", file, "--url", node.url, "--json"))["kept"] for _ in range(2)]
    assert (Path(kept[0]).read_bytes(), kept[1]) == (earlier, None)


def test_a_backup_file_cannot_replace(tmp_path):
    (file := tmp_path / "backup").touch()
    assert "through its archive" in run("restore", file, "--engine", f"sqlite:{tmp_path}/new", "--replaces", code=2)


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_running_original_exits(tmp_path, workers):
    options = "--archive", str(archive := tmp_path / "archive"), "--workers", workers
    with running(*SERVE, "--engine", f"sqlite:{tmp_path}/old", *options) as node, app.connect(node.url):
        add.call_sync(1)
        wait_archived(node.url)
        run("restore", archive, "--engine", f"sqlite:{tmp_path}/new", "--replaces")
        node.process.wait(timeout=180)
    assert (
        "This data was replaced"
        in ropewalk(*SERVE, "--engine", f"sqlite:{tmp_path}/old", "--port", "0", *options).stderr
    )
    with running(*SERVE, "--engine", f"sqlite:{tmp_path}/new", *options) as node, app.connect(node.url):
        add.call_sync(2)
        wait_archived(node.url)


@pytest.mark.third_tier
def test_an_ephemeral_instance_knows_by_its_database(tmp_path, monkeypatch):
    archive = tmp_path / "archive"
    with running_server() as server:
        old, new = (server.url(tmp_path / each, more=f"&namespace={each}&ephemeral=on") for each in ("old", "new"))
        with pytest.raises(Rejected, match="would vanish"), app.open(old, archive=archive):
            pass
        archive.mkdir()
        with app.open(old, archive=archive):
            add.call_sync(1)
        run("restore", archive, "--engine", new, "--replaces")
        with pytest.raises(Rejected, match="This data was replaced"), app.open(old, archive=archive):
            pass
        with app.open(new, archive=archive):
            add.call_sync(2)
        archive.rename(tmp_path / "unmounted")
        archive.touch()
        monkeypatch.setattr("ropewalk.runtime.archive.limits.ARCHIVE_WAIT_MAX_S", 1)
        with app.open(new, archive=archive):
            add.call_sync(3)
        assert "would start" in run("schema", "check", SERVE[1], "--engine", new)
