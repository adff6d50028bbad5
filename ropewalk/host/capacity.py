"""Warnings that a node is running out of disk space, inodes or file descriptors.

Checked by: tests/http/test_health.py
"""

import errno
import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from ropewalk.host.open_files import open_files_max

_FREE_SHARE_MIN: Final = 0.1
_DESCRIPTORS_PERCENT_MAX: Final = 80


def disk_warnings(node: str, folder: Path, *, free_share_min: float = _FREE_SHARE_MIN) -> list[str]:
    """Return a warning if the disk that holds `folder` is nearly full."""
    try:
        disk, inodes = shutil.disk_usage(folder), os.statvfs(folder)
    except OSError:
        return []
    if disk.free < disk.total * free_share_min:
        left = f"{disk.free // 10**6:,} of {disk.total // 10**6:,} MB"
    elif inodes.f_favail < inodes.f_files * free_share_min:
        left = f"{inodes.f_favail:,} of {inodes.f_files:,} inodes"
    else:
        return []
    return [
        f"The disk of {node} has only {left} free. "
        "A full disk stops all writes there. Delete files, or make the disk larger."
    ]


def open_descriptors() -> int:
    """Return the number of file descriptors that this process uses, or 0 if the system doesn't tell."""
    # Since Linux 6.2 the folder's size is that number. Listing thousands of connections takes milliseconds.
    with suppress(OSError):
        if sys.platform == "linux" and (count := os.stat("/proc/self/fd").st_size):
            return count
    try:
        return len(os.listdir("/dev/fd"))
    except OSError as error:
        return open_files_max() if error.errno == errno.EMFILE else 0


def descriptor_warnings(node: str) -> list[str]:
    """Return a warning if this process has used most of its file descriptors."""
    limit = open_files_max()
    if open_descriptors() * 100 <= limit * _DESCRIPTORS_PERCENT_MAX:
        return []
    return [
        f"{node} uses over {_DESCRIPTORS_PERCENT_MAX} % of its {limit:,} file descriptors. Without any, it can't "
        "accept connections or write files. Raise the limit (`ulimit -n`, or LimitNOFILE in systemd), and restart it."
    ]
