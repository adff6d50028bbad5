"""A small ext4 file system on a loop device, whose power can be cut. It needs root."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.requirements import require, skip_as_impossible
from tests.support.waiting import pause_thread

_FS_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


class LoopDisk:
    """The file system in the file `image`, mounted at `folder`."""

    def __init__(self, image: Path, folder: Path) -> None:
        self.image, self.folder = image, folder

    def mount(self) -> subprocess.CompletedProcess[str]:
        # The journal is committed only on demand, so what is not synced is lost however long a test takes.
        command = ["mount", "-o", "loop,commit=300", str(self.image), str(self.folder)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def unmount(self) -> None:
        """Unmount, waiting for a killed process to close its files."""
        for _ in range(1_000):
            if subprocess.run(["umount", self.folder], capture_output=True, check=False).returncode == 0:
                return
            pause_thread()
        raise AssertionError(f"{self.folder} is still in use")

    def cut_power(self) -> None:
        """Shut the file system down as xfstests does: neither cached data nor the open journal reaches the disk."""
        descriptor = os.open(self.folder, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _FS_IOC_SHUTDOWN, _NO_LOG_FLUSH.to_bytes(4, sys.byteorder))
        finally:
            os.close(descriptor)

    def restore_power(self) -> None:
        self.unmount()
        # Another test's `ip netns exec` may have inherited the mount. The same file would then stay shut down.
        shutil.copyfile(self.image, self.image.with_suffix(".new")).replace(self.image)
        self.mount().check_returncode()


@contextmanager
def loop_disk(folder: Path, *, size_mib: int) -> Iterator[LoopDisk]:
    """Mount a new file system below `folder`, or skip the test."""
    if sys.platform != "linux" or os.geteuid() != 0:
        skip_as_impossible("mounting a file system needs root on Linux")
    require("mkfs.ext4")
    disk = LoopDisk(folder / "disk.img", folder / "disk")
    disk.folder.mkdir()
    with disk.image.open("wb") as image:
        image.truncate(size_mib * 1_048_576)
    subprocess.run(["mkfs.ext4", "-q", "-m0", "-b4096", disk.image], check=True, capture_output=True)
    if disk.mount().returncode:
        skip_as_impossible("this machine or container may not mount loop devices")
    try:
        yield disk
    finally:
        if str(disk.folder) in Path("/proc/self/mounts").read_text():
            disk.unmount()
        disk.image.unlink()
