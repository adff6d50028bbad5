"""The files that this process keeps open for reading, within a share of its limit on descriptors.

A descriptor is closed when its last reference goes, so no thread closes one that another is reading from.

Promise:    a file that another program has deleted or replaced is read for at most a second longer.
Checked by: tests/storage/test_descriptors.py
"""

import errno
import os
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Final

from ropewalk.host.open_files import open_files_max

_RESERVED, _LIMIT_SHARE = 256, 16
"""Open files take a sixteenth of the descriptor limit beyond the first 256. Connections and logs need the rest."""

_OPEN_MAX: Final = 4_096


class _Descriptor:
    __slots__ = ("expires_s", "number")

    def __init__(self, number: int, expires_s: float) -> None:
        self.number, self.expires_s = number, expires_s

    def __del__(self, close: Callable[[int], None] = os.close) -> None:
        close(self.number)


class DescriptorPool:
    """Open files by resolved path. The oldest makes room, and each is opened again after `reopen_after_s`."""

    def __init__(self, reopen_after_s: float = 1.0) -> None:
        self._reopen_after_s = reopen_after_s
        self._open: OrderedDict[str, _Descriptor] = OrderedDict()

    def read(self, path: str, start: int, size: int) -> bytes:
        """Read a part of a file. Raises OSError."""
        descriptor = self._open.get(path)
        if descriptor is None or descriptor.expires_s <= monotonic():
            descriptor = self._reopen(path)
        return os.pread(descriptor.number, size, start)

    def close(self, path: str) -> None:
        """Close a file, if it is open."""
        self._open.pop(path, None)

    def close_under(self, folder: str) -> None:
        """Close the files in a folder, given by its resolved path, and in its subfolders."""
        prefix = f"{folder}/"
        for path in list(self._open):
            if path.startswith(prefix):
                self.close(path)

    def close_all(self) -> None:
        """Close all files."""
        for path in list(self._open):
            self.close(path)

    def _reopen(self, path: str) -> _Descriptor:
        self.close(path)
        count_max = min((open_files_max() - _RESERVED) // _LIMIT_SHARE, _OPEN_MAX)
        with suppress(KeyError):
            while self._open and len(self._open) >= count_max:
                self._open.popitem(last=False)
        try:
            number = os.open(path, os.O_RDONLY)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            self.close_all()
            number = os.open(path, os.O_RDONLY)
        descriptor = _Descriptor(number, monotonic() + self._reopen_after_s)
        if count_max > 0:
            self._open[path] = descriptor
        return descriptor


DESCRIPTORS: Final = DescriptorPool()

# A child would keep the contents of files that its parent has purged.
os.register_at_fork(after_in_child=DESCRIPTORS.close_all)
