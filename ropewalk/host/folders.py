"""Private folders, and syncing of files and folders to disk.

Checked by: tests/storage/test_private_folders.py, tests/package/test_other_systems.py
"""

import errno
import os
import sys
from pathlib import Path
from typing import IO


def exists(path: Path) -> bool:
    """Return True if a path exists. Raises OSError if that is unknown, where `Path.exists` would return False."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def make_folder(folder: Path) -> None:
    """Create a data folder and its missing parents, for their owner only. Existing folders keep their mode."""
    for missing in reversed([each for each in (folder, *folder.parents) if not exists(each)]):
        missing.mkdir(mode=0o700, exist_ok=True)
        # A new folder is lost with the power until the one that holds it is synced.
        sync_path(missing.parent)
    if not folder.is_dir():
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(folder))


def sync_descriptor(descriptor: int) -> None:
    """Make an open file's content, or a folder's entries, survive a power cut."""
    if sys.platform == "darwin":
        import fcntl

        # There `fsync` leaves the data in the drive's cache: see fsync(2). Some file systems offer nothing more.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)


def sync_path(path: Path) -> None:
    """Sync a file's content, or a folder's entries, to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def replace_durably(target: Path, draft: Path, opened: IO[bytes]) -> None:
    """Put a written file in the place of `target`. A crash leaves the old content or the new one.

    `draft` is in the same folder, and is still `opened`.
    """
    opened.flush()
    sync_descriptor(opened.fileno())
    draft.replace(target)
    sync_path(target.parent)


def write_private(file: Path, content: bytes, *, keeps_owner: bool = False) -> None:
    """Atomically write a file that only its owner can read, or that keeps the old file's owner, group and mode."""
    fresh = file.with_name(f"{file.name}.new")
    fresh.unlink(missing_ok=True)
    with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as opened:
        if keeps_owner:
            old = file.stat()
            os.fchown(opened.fileno(), old.st_uid, old.st_gid)
            os.fchmod(opened.fileno(), old.st_mode)
        opened.write(content)
        replace_durably(file, fresh, opened)
