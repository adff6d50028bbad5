"""The user's cache folder, with the blobs that mirrors of systems have downloaded.

Checked by: tests/app/data_tools/sql/test_commands.py, tests/app/data_tools/sql/test_system_mirror.py
"""

import os
import shutil
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.errors import Rejected

_UNUSED_S: Final = 30 * 86_400
"""How long a mirror's blobs are kept after their last use."""


def blobs_folder(mirror_id: str) -> Path:
    """Return the folder for a mirror's blobs, and remove the other entries that are unused."""
    folder = _cache_folder()
    entry = folder / f"{checksum(msgspec.json.encode([mirror_id])).hex()}.blobs"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Rejected(f"Can't create {folder}: {error.strerror}. Set XDG_CACHE_HOME to another folder.") from error
    remove_unused_entries(entry)
    return entry


def remove_unused_entries(used: Path | None = None) -> None:
    """Remove old blobs, and the copies of apps that `ropewalk sql` kept up to release 0.9.0."""
    folder = _cache_folder()
    for copy in folder.glob("*.db*"):
        copy.unlink(missing_ok=True)
    for blobs in folder.glob("*.blobs"):
        with suppress(FileNotFoundError):
            if blobs != used and blobs.stat().st_mtime < time.time() - _UNUSED_S:
                shutil.rmtree(blobs)


def _cache_folder() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "ropewalk", "sql")
