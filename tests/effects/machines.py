"""A machine in virtual time, with a disk and an archive, that can be killed or lost at any instant."""

import asyncio
from contextlib import asynccontextmanager
from copy import deepcopy

import pytest

from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.testing.virtual_time import virtual_loop
from tests.runtime.archive.test_archive import Bucket, restored


async def pause(seconds):
    """Let virtual time pass."""
    over = asyncio.Event()
    virtual_loop().call_later(seconds, over.set)
    await over.wait()


async def without_thread(_executor, function, *args):
    return function(*args)


class SlowLog(MemoryLog):
    """A log whose writes take time, so that a kill finds messages between partitions in transit."""

    async def append(self, payload):
        await pause(0.002 + len(self._payloads) * 7 % 11 / 1_000)
        return await super().append(payload)


class Disk(MemoryEngine):
    def __init__(self, folder, copied):
        self.folder, self._opened = folder, deepcopy(copied._opened)

    async def open(self, service, partition):
        storage = await super().open(service, partition)
        storage.log.__class__ = SlowLog
        return storage


class SlowBucket(Bucket):
    def __init__(self, objects):
        super().__init__()
        self.objects = objects

    async def put(self, name, content, **options):
        await pause(0.05)
        return await super().put(name, content, **options)


class Machine:
    def __init__(self, folder):
        self.disk, self.bucket = Disk(folder, MemoryEngine()), SlowBucket({})
        virtual_loop().run_in_executor = without_thread

    @asynccontextmanager
    async def running(self, app, archive="archive", **options):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("time.time_ns", virtual_loop().now_ns)
            patch.setattr("ropewalk.runtime.archive.archiver.open_bucket", lambda _: self.bucket)
            async with app.open(self.disk, archive=archive, clock_ns=virtual_loop().now_ns, **options) as node:
                yield node

    def kill(self):
        """Keep the disk and the archive as they are now. The running process shuts down on copies."""
        self.bucket.is_down = False
        self.disk, self.bucket = Disk(self.disk.folder, self.disk), SlowBucket(dict(self.bucket.objects))

    async def replace_disk(self):
        self.disk = Disk(self.disk.folder, await restored(self.bucket))
