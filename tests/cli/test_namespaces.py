"""What a killed run has left is removed by the next one, and nothing else."""

import os
import tempfile
from pathlib import Path

import pytest

from ropewalk.storage.local.files import FolderLock
from ropewalk.storage.local.run_folders import run_folder


def folder(place: Path, *, has_lock: bool = True, is_old: bool = True) -> Path:
    place.mkdir()
    (place / "data").write_text("something")
    if has_lock:
        (place / "lock").touch()
        os.utime(place / "lock", (0, 0) if is_old else None)
    return place


def test_only_old_folders_of_runs_that_have_ended_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    left = folder(tmp_path / "run-left")
    running, begun = folder(tmp_path / "run-running"), folder(tmp_path / "run-begun", is_old=False)
    others = folder(tmp_path / "run-others", has_lock=False), folder(tmp_path / "walk-left")
    lock = FolderLock(running)
    os.utime(running / "lock", (0, 0))
    with run_folder("run-") as own:
        assert own.is_dir()
        assert not left.exists()
        assert all((each / "data").exists() for each in (running, begun, *others))
    assert not own.exists()
    lock.release()


def test_the_folder_of_another_user_is_left_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    left = folder(tmp_path / "run-left")
    monkeypatch.setattr(os, "getuid", lambda: left.stat().st_uid + 1)
    with run_folder("run-"):
        assert (left / "data").exists()
