"""Tells a file from a copy of it, by the attributes that no copying program can set.

    event                                 changed    created    inode
    rename of its folder, any mount       same       same       may differ
    chown, chmod                          differs    same       same
    copy, unpacked archive                differs    differs    may be reused

The device number and the path are left out, since they change with each mount.

Not given:  noticing a snapshot or a clone of a whole file system, or a copy that is written over the file.
Checked by: tests/storage/test_identity.py
"""

import ctypes
import os
import struct
import sys
from pathlib import Path
from typing import Final, Self

import msgspec

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""The mask and the creation time in the 256 bytes of `struct statx`: see statx(2)."""


class FileOrigin(msgspec.Struct, frozen=True):
    """A file's inode, the time of its last change of status, and its creation time, or 0 if that is unknown."""

    inode: int
    changed_ns: int
    created_ns: int = 0

    def is_same_file(self, other: Self) -> bool:
        """Return False if one of the two files is a copy."""
        if self.changed_ns == other.changed_ns:
            return True
        if self.created_ns and other.created_ns:
            return self.created_ns == other.created_ns
        return self.inode == other.inode


def origin_of(file: Path) -> FileOrigin:
    """Return a file's origin. Raises OSError."""
    status = file.stat()
    return FileOrigin(status.st_ino, status.st_ctime_ns, _created_ns(file))


def _created_ns(file: Path) -> int:
    # On macOS, programs that copy a file may keep its creation time.
    statx = getattr(ctypes.CDLL(None), "statx", None) if sys.platform == "linux" else None
    result = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(file), 0, _STATX_BTIME, result):
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(result)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
