"""A node of a demonstration: child processes that start in order, and die together as on one machine.

Promise:    signals go only to children that were started here. None outlives `DemoNode.run`.
Checked by: tests/cli/test_live_demo.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ropewalk.cli.launch.supervisor import copy_output, last_words, spawn
from ropewalk.console.demo_charts import Meter
from ropewalk.console.demo_diagram import Box, NodeState
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import open_tasks
from ropewalk.net.security.local_key import forget_key


class NodeProgram(NamedTuple):
    """A program that is ready once it has printed `ready_text`, and any `wait_ready` has returned."""

    command: Callable[[], Sequence[str]]
    ready_text: bytes
    environment: Mapping[str, str] = {}
    wait_ready: Callable[[], Awaitable[None]] | None = None


class DemoNode:
    """A node that a demonstration can kill, and restart on the same port. `traffic` counts what it has served."""

    def __init__(self, name: str, port: int, log: Path) -> None:
        self.name = name
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        self.programs: list[NodeProgram] = []
        self.state: NodeState = "starting"
        self.traffic = Meter()
        self._log = log
        self._processes: list[asyncio.subprocess.Process] = []
        self._running = asyncio.Lock()

    @property
    def is_up(self) -> bool:
        """True if all its programs are ready."""
        return self.state == "up"

    @property
    def pids(self) -> list[int]:
        """The ids of its processes."""
        return [process.pid for process in self._processes]

    def box(self, *lines: str, badge: str = "") -> Box:
        """Return the node's box for a diagram."""
        return Box(self.name, lines, self.state, badge)

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Run the programs until cancelled, and then send them SIGKILL. Raises NotAccepted if one exits."""
        # An earlier run may still hold the port and the folder.
        async with self._running:
            self._log.write_bytes(b"")
            try:
                async with open_tasks() as tasks:
                    for program in self.programs:
                        process = await spawn(
                            program.command(), self._log, environment=program.environment, pipes_errors=True
                        )
                        self._processes.append(process)
                        ready = asyncio.Event()
                        tasks.create_task(self._watch(process, program.ready_text, ready))
                        await ready.wait()
                        if program.wait_ready is not None:
                            await program.wait_ready()
                    on_ready()
            finally:
                for process in self._processes:
                    with suppress(ProcessLookupError):
                        process.kill()
                forget_key(self.url)
                while self._processes:
                    await self._processes.pop().communicate()

    async def _watch(self, process: asyncio.subprocess.Process, ready_text: bytes, ready: asyncio.Event) -> None:
        """Copy a process's output to the log, and raise NotAccepted at its end."""
        if await copy_output(process, self._log, until=ready_text):
            ready.set()
            await copy_output(process, self._log)
        await process.wait()
        if (process.returncode or 0) < 0:
            raise NotAccepted(f"{self.name} was ended by a signal from outside the demonstration.")
        raise NotAccepted(
            f"{self.name} {'has exited' if ready.is_set() else 'did not start'}: {last_words(self._log)}"
        )
