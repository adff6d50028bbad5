"""`--workers N`: the supervisor of a node's worker processes, which share its port and its folder.

    supervisor ──fork──► a check, which opens the whole node once, as a single process would, and closes it
               ──fork──► worker 0, worker 1, …, each again when it ends
               ──fork──► with `--routers`, once the workers listen: router 0, …, which have the port in their place

The supervisor holds the folder's lock and reserves the port. It runs no thread and no event loop, so it can fork, and
a restarted worker runs the same code as the others. The processes signal each other by closing pipes, which the
system also does for one that is killed.

Promise:    the workers end with the supervisor, and the folder stays locked until the last has. No worker stops its
            partitions while another still answers requests.
Checked by: tests/cli/test_workers.py
"""

import asyncio
import gc
import logging
import os
import select
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import parse_qs

import click
import msgspec

from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.core.placement import ServiceSize
from ropewalk.errors import Rejected, reason_of
from ropewalk.host.random_generators import random_generators, reseed
from ropewalk.host.tasks import background_tasks, is_set_within
from ropewalk.net.listener import reserve_port
from ropewalk.net.unix_rpc import open_unix_mesh
from ropewalk.runtime.node.node import is_on_every_node
from ropewalk.runtime.node.shared_node import sockets_in
from ropewalk.runtime.replicas.partition_count import adopting
from ropewalk.runtime.replicas.stored_companions import with_stored_companions
from ropewalk.runtime.replicas.worker import Stage, Worker
from ropewalk.runtime.service.extensions import SITE
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.files import FolderLock, usable
from ropewalk.storage.urls import folder_of, is_shared

LOG = logging.getLogger("ropewalk")

WORKERS_MAX: Final = 64
"""Each worker connects to every other, and batches get smaller with their number."""

ROUTERS_MAX: Final = 16
"""Each router divides the batches again."""

_LIFE_MIN_S: Final = 1.0
"""The least time between two starts of one worker."""

_STOP_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGTERM})
_SIGNALS: Final = _STOP_SIGNALS | {signal.SIGCHLD}


def check_workers(services: Sequence[Service], engine: str, listeners: Sequence[str]) -> Path:
    """Return the node's folder. Raises Rejected, with the cause, if it can't run as several workers."""
    folder, together = folder_of(engine), [each for service in services for each in service.together()]
    pinned = [each.name for each in together if is_on_every_node(each)]
    listen = parse_qs(engine.partition("?")[2]).get("listen", [""])[-1].rpartition(":")[2]
    if not sys.platform.startswith("linux"):
        cause = "only Linux spreads a port's connections over processes"
    elif folder is None or not (engine.startswith("sqlite:") or is_shared(engine)):
        raise Rejected(
            "--workers needs an engine that processes can share, which memory: is not. Use --engine sqlite:FOLDER, "
            "nats://… or postgresql://…."
        )
    elif any(SITE.of(each) for each in together):
        cause = "a site runs all its partitions in one process"
    elif pinned:
        cause = f"{pinned[0]} needs all its partitions in one process"
    elif listeners:
        cause = f"only one process can run the listener for {listeners[0]}"
    elif is_shared(engine) and listen.isdecimal() and int(listen):
        cause = "each worker needs a port of its own, but listen= in the engine's URL names one"
    else:
        return folder
    raise Rejected(f"--workers can't be used: {cause}. Leave it out.")


class _Latch:
    """A pipe that carries no data. It opens when every process has released it, or has ended."""

    def __init__(self) -> None:
        self._reading, self._writing = os.pipe()
        self._is_held = True

    def release(self) -> None:
        if self._is_held:
            self._is_held = False
            os.close(self._writing)

    @property
    def is_open(self) -> bool:
        poll = select.poll()
        poll.register(self._reading)
        return bool(poll.poll(0))

    async def wait(self, timeout_s: float | None = None) -> None:
        loop, opened = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._reading, opened.set)
        try:
            await is_set_within(opened, timeout_s)
        finally:
            loop.remove_reader(self._reading)


class StoredData(msgspec.Struct, frozen=True):
    """Each service's size, and whether the data is marked as secured. No single worker can read these."""

    sizes: Mapping[str, ServiceSize]
    is_secured: bool = False


class Supervisor:
    """The parent of a node's workers. Each worker has a copy, through which it `joins` the others.

    `host` and `port` are the reserved address. `has_started` is true once all processes have listened, and so in a
    restarted one. Routers have the numbers after the workers', and reach them at `link_paths`.
    """

    def __init__(self, services: Sequence[Service], count: int, folder: Path, routers: int = 0) -> None:
        self.host, self.port = "", 0
        self.link_paths = [sockets_in(folder.absolute()) / f"link-{each}" for each in range(count)]
        self._routers = range(count, count + routers)
        self.has_started = False
        self.services, self._count, self._folder = services, count, folder.absolute()
        self._pid = os.getpid()
        self._generators: list[object] = []
        self._stored = StoredData({})
        self._started, self._stopping = _Latch(), _Latch()
        self._stages = {stage: _Latch() for stage in Stage}
        self._ready = os.pipe()
        self._wakeup = os.pipe()

    def run(
        self,
        host: str,
        port: int,
        check: Callable[[], StoredData],
        work: Callable[[int], None],
        before_forks: Callable[
            [Sequence[Service], Mapping[str, ServiceSize]], Sequence[Service]
        ] = lambda services, _: services,
    ) -> None:
        """Call `check` in a child process, and then `work` in each other, with its number, until a stop signal.

        `check` describes the data, and `before_forks` returns the workers' services, which may share memory.
        Raises Exit if a process fails to start or to stop; it has said why.
        """
        with ExitStack() as stack:
            with reporting():
                reserved = stack.enter_context(reserve_port(host, port))
                self.host, self.port = reserved.getsockname()[:2]
                lock = FolderLock(self._folder)
                stack.callback(lock.release)
                lock.share_with_forks()
                with usable(sockets_in(self._folder)):
                    sockets_in(self._folder).chmod(0o700)
            self._generators = random_generators()
            # Or each worker's first collection would copy the memory that they share.
            gc.freeze()
            self._stored = self._checked(check)
            sizes = self._stored.sizes
            self.services = [
                adopting(each, sizes[each.name].partitions, sizes[each.name].logs)
                for each in with_stored_companions(self.services, sizes)
            ]
            self.services = before_forks(self.services, sizes)
            if not self._supervise(work):
                raise click.exceptions.Exit(1)

    @asynccontextmanager
    async def supervised(self, stopped: asyncio.Event) -> AsyncIterator[None]:
        """Pass this process's stop signals to the supervisor, and set `stopped` when all are to stop."""

        def stop_all() -> None:
            if os.getppid() == self._pid:
                os.kill(self._pid, signal.SIGTERM)

        async def watch() -> None:
            await self._stopping.wait()
            stopped.set()

        for each in _STOP_SIGNALS:
            asyncio.get_running_loop().add_signal_handler(each, stop_all)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
        async with background_tasks(watch()):
            yield

    @asynccontextmanager
    async def joined(self, number: int, stopped: asyncio.Event) -> AsyncIterator[Worker]:
        """Connect this worker to the others until the block ends. `stopped` is set when all are to stop."""
        paths = [sockets_in(self._folder) / f"worker-{each}" for each in range(self._count)]
        own = paths.pop(number)
        async with self.supervised(stopped), open_unix_mesh(own, paths) as rpc:
            yield Worker(
                number,
                self._count,
                self.services,
                rpc=rpc,
                barrier=self._barrier,
                homes={name: each.homes for name, each in self._stored.sizes.items()},
                logs={name: each.logs for name, each in self._stored.sizes.items()},
                is_secured=self._stored.is_secured,
            )

    def leave_stages(self) -> None:
        """Let the workers pass their barriers without this process, which is a router."""
        for latch in self._stages.values():
            latch.release()

    async def wait_started(self) -> bool:
        """Report that this process listens, and wait until all do. Return False if they are stopping instead."""
        with suppress(OSError):
            os.write(self._ready[1], b".")
        await self._started.wait()
        return not self._stopping.is_open

    async def _barrier(self, stage: Stage) -> None:
        self._stages[stage].release()
        # A recovery may take any time, but a worker that hangs must not keep the others from saving their state.
        await self._stages[stage].wait(DEADLINE_MAX_S if stage in (Stage.ANSWERED, Stage.IDLE) else None)

    def _checked(self, check: Callable[[], StoredData]) -> StoredData:
        reading, writing = os.pipe()

        def report() -> None:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
            with open(writing, "wb") as pipe:
                pipe.write(msgspec.json.encode(check()))

        pid = self._fork(report)
        os.close(writing)
        signal.signal(signal.SIGTERM, lambda *_: os.kill(pid, signal.SIGTERM))
        with open(reading, "rb") as pipe:
            reported = pipe.read()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
            raise click.exceptions.Exit(code if code > 0 else 128 - code)
        return msgspec.json.decode(reported, type=StoredData)

    def _supervise(self, work: Callable[[int], None]) -> bool:
        """Keep the workers running until a stop signal. Return False if one failed to start or to stop."""
        os.set_blocking(self._wakeup[1], False)
        signal.set_wakeup_fd(self._wakeup[1])
        for each in _SIGNALS:
            signal.signal(each, lambda *_: None)
        due_s = dict.fromkeys(range(self._count), 0.0)
        unstarted = dict.fromkeys(self._routers, 0.0)
        running: dict[int, tuple[int, float]] = {}
        listening, is_stopping, has_failed = 0, False, False
        while running or due_s:
            for number in [number for number, at_s in due_s.items() if at_s <= time.monotonic()]:
                del due_s[number]
                running[self._fork(lambda number=number: work(number))] = number, time.monotonic()  # type: ignore[misc]
            for stage in (Stage.RECOVERED, Stage.GUARDED, Stage.PREPARED):
                self._stages[stage].release()
            wait_s = max(0.0, min(due_s.values()) - time.monotonic()) if due_s else None
            readable, _, _ = select.select([self._wakeup[0], self._ready[0]], [], [], wait_s)
            if self._wakeup[0] in readable:
                is_stopping |= not _STOP_SIGNALS.isdisjoint(os.read(self._wakeup[0], 1_024))
            if self._ready[0] in readable:
                listening += len(os.read(self._ready[0], 1_024))
            for pid in list(running):
                ended, status = os.waitpid(pid, os.WNOHANG)
                if not ended:
                    continue
                (number, began_s), code = running.pop(pid), os.waitstatus_to_exitcode(status)
                name = f"Router {number - self._count}" if number in self._routers else f"Worker {number}"
                how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
                if self.has_started and not is_stopping:
                    say(f"{name} (process {pid}) {how}. Restarting it.", err=True)
                    due_s[number] = began_s + _LIFE_MIN_S
                elif code or not is_stopping:
                    say(f"{name} (process {pid}) {how}.", err=True)
                    is_stopping = has_failed = True
            if is_stopping:
                due_s.clear()
                for latch in (self._stopping, self._started, *self._stages.values()):
                    latch.release()
            elif listening >= self._count and unstarted:
                due_s, unstarted = unstarted, {}
            elif listening >= self._count + len(self._routers):
                self.has_started = True
                self._started.release()
        return not has_failed

    def _fork(self, run: Callable[[], None]) -> int:
        """Call `run` in a child process, which begins with the stop signals blocked, and return its id."""
        sys.stdout.flush()
        sys.stderr.flush()
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            if pid := os.fork():
                signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
                return pid
        except OSError as error:
            raise click.ClickException(f"Can't start a worker: {reason_of(error)}. Use fewer --workers.") from error
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
            self._stopping.release()
            self._started.release()
            reseed(self._generators)
            run()
            code = 0
        except click.ClickException as error:
            error.show()
        except KeyboardInterrupt:
            code = 128 + signal.SIGINT
        except Exception:
            # The supervisor: the child must not return into its parent's code.
            LOG.exception("Process %d failed.", os.getpid())
        finally:
            with suppress(OSError):
                sys.stdout.flush()
                sys.stderr.flush()
            os._exit(code)
