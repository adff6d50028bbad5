"""Ropewalk uses the calls of macOS where those of Linux are missing, and sends users of Windows to WSL.

These tests imitate the other systems on Linux.
"""

import ctypes
import errno
import fcntl
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from ropewalk.cli_toolkit.atomic_write import atomic_write_to
from ropewalk.host.folders import sync_path, write_private
from ropewalk.storage.local.files import exchange, write_durably

F_FULLFSYNC = 51


@pytest.fixture
def mac(monkeypatch):
    """Record the kind of each sync. F_FULLFSYNC fails with the `error`, if that is set."""
    mac = SimpleNamespace(syncs=[], error=0)

    def control(_, command):
        if mac.error:
            raise OSError(mac.error, os.strerror(mac.error))
        mac.syncs.append(command)

    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: mac.syncs.append("fsync"))
    return mac


def write_atomically(file, content):
    with atomic_write_to(file) as opened:
        opened.write(content)


@pytest.mark.parametrize("write", [write_private, write_atomically, lambda file, each: write_durably(file, [each])])
def test_on_macos_a_new_file_and_its_folder_are_flushed_to_the_drive(mac, tmp_path, write):
    write(tmp_path / "file", b"new")
    assert (mac.syncs, (tmp_path / "file").read_bytes()) == ([F_FULLFSYNC] * 2, b"new")


def test_on_macos_only_a_file_system_without_the_full_sync_gets_the_plain_one(mac, tmp_path):
    mac.error = errno.ENOTSUP
    sync_path(tmp_path)
    mac.error = errno.EIO
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync_path(tmp_path)
    assert mac.syncs == ["fsync"]


def test_on_macos_folders_are_swapped_by_its_own_call(monkeypatch, tmp_path):
    calls = []
    libc = SimpleNamespace(renamex_np=lambda *arguments: calls.append(arguments))
    monkeypatch.setattr(ctypes, "CDLL", lambda *_, **__: libc)
    exchange(tmp_path / "a", tmp_path / "b")
    assert calls == [(bytes(tmp_path / "a"), bytes(tmp_path / "b"), 2)]


def test_on_windows_the_import_names_wsl():
    program = "import sys; sys.platform = 'win32'; import ropewalk"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (ran.returncode, "use it in WSL" in ran.stderr) == (1, True)
