"""Temporary folders that a later run removes if their process was killed."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ropewalk.errors import Rejected
from ropewalk.storage.local.files import FolderLock

_LEFT_S: Final = 60.0
"""The minimum age at which the folder of a dead run is removed."""


@contextmanager
def run_folder(prefix: str) -> Iterator[Path]:
    """Yield a temporary folder for this run, after removing any left by this user's killed runs."""
    for left in Path(tempfile.gettempdir()).glob(f"{prefix}*"):
        with suppress(OSError, Rejected):
            # A run that goes on has the lock; one that begins now has made the file only just now.
            if left.lstat().st_uid == os.getuid() and time.time() - (left / "lock").stat().st_mtime > _LEFT_S:
                FolderLock(left).release()
                shutil.rmtree(left)
    with tempfile.TemporaryDirectory(prefix=prefix, ignore_cleanup_errors=True) as made:
        lock = FolderLock(Path(made))
        try:
            yield Path(made)
        finally:
            lock.release()
