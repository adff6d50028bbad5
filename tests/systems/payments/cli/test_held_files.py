"""What becomes of a command that runs under a claim, and of what it has started, on bad days."""

import asyncio
import os
import pty
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from ropewalk import open_engine, open_node
from ropewalk.coordination.locks.client import Coordination, connected
from ropewalk.coordination.locks.service import coordination as service
from ropewalk.http.server import serving
from tests.cli.running import ROOT
from tests.support.relay import Relay, relaying
from tests.support.waiting import Wait

IN_SHELL = ("sh", "-c", f"{sys.executable} -c 'import sys; print(\"runs\", flush=True); sys.stdin.read()'; exit 0")
"""A shell that waits for a program: it is the program that does the work."""


@asynccontextmanager
async def together() -> AsyncIterator[tuple[Coordination, Relay]]:
    async with (
        open_node(service, open_engine("memory:")) as node,
        serving(node, port=0) as url,
        relaying(url) as relay,
        connected(node) as here,
    ):
        yield here, relay


@asynccontextmanager
async def holding(
    relay: Relay, *words: str, command: Sequence[str] = IN_SHELL, by: Sequence[str] = ()
) -> AsyncIterator[Process]:
    """`ropewalk coordination WORDS` with a command, which writes to a pipe of its own."""
    line = [*by, sys.executable, "-m", "ropewalk", "coordination", *words, "--url", relay.url, "--", *command]
    pipes = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE}
    process = await asyncio.create_subprocess_exec(*line, cwd=ROOT, preexec_fn=heed_signals, **pipes)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


def heed_signals() -> None:
    """A shell that runs the tests in the background, or under nohup, lets them ignore these signals."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        signal.signal(number, signal.SIG_DFL)


async def line_of(process: Process) -> bytes:
    assert process.stdout is not None
    return await process.stdout.readline()


async def ended(process: Process) -> tuple[int, str]:
    """The exit code and what was said, once nobody has the pipes open any more: also no program of the command's."""
    assert process.stdout is not None
    assert process.stderr is not None
    await process.stdout.read()
    told = await process.stderr.read()
    return await process.wait(), told.decode()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT])
def test_a_signal_ends_all_that_a_command_has_started(number: signal.Signals) -> None:
    async def main() -> None:
        async with together() as (here, relay), holding(relay, "lock", "jobs/a") as process:
            assert await line_of(process) == b"runs\n"
            process.send_signal(number)
            code, _ = await ended(process)
            assert code == 128 + signal.SIGTERM
            assert list((await here.claims("jobs/a")).held) == []

    asyncio.run(main())


def test_a_command_runs_on_under_nohup_when_the_terminal_is_closed() -> None:
    async def main() -> None:
        async with together() as (_, relay), holding(relay, "lock", "jobs/a", by=["nohup"]) as process:
            assert await line_of(process) == b"runs\n"
            process.send_signal(signal.SIGHUP)
            assert process.stdin is not None
            process.stdin.close()
            code, _ = await ended(process)
            assert code == 0

    asyncio.run(main())


def test_a_signal_to_who_waits_gives_up_its_place() -> None:
    async def main() -> None:
        async with together() as (here, relay), here.lock("jobs/a"), holding(relay, "lock", "jobs/a") as process:
            await relay.wait_asked_again()
            process.terminate()
            code, _ = await ended(process)
            assert code == 128 + signal.SIGTERM
            assert list((await here.claims("jobs/a")).queue) == []

    asyncio.run(main())


def test_a_claim_that_is_lost_ends_all_that_a_command_has_started() -> None:
    async def main() -> None:
        async with together() as (_, relay), holding(relay, "lock", "jobs/a", "--ttl", "1") as process:
            assert await line_of(process) == b"runs\n"
            await relay.be_away()
            code, told = await ended(process)
            assert (code, "is lost" in told) == (75, True)

    asyncio.run(main())


def test_what_a_command_leaves_running_does_not_run_beside_the_next_holder() -> None:
    command = (
        "sh",
        "-c",
        f"{sys.executable} -c 'import signal; print(\"runs\", flush=True); signal.pause()' & exit 3",
    )

    async def main() -> None:
        async with together() as (here, relay), holding(relay, "lock", "jobs/a", command=command) as process:
            code, told = await ended(process)
            assert (code, "What it has left running is ended too" in told) == (3, True)
            assert list((await here.claims("jobs/a")).held) == []

    asyncio.run(main())


def test_a_command_that_has_ended_counts_though_the_service_is_away() -> None:
    async def main() -> None:
        async with together() as (_, relay), holding(relay, "lock", "jobs/a", "--ttl", "60") as process:
            assert await line_of(process) == b"runs\n"
            await relay.be_away()
            assert process.stdin is not None
            process.stdin.close()
            code, told = await ended(process)
            assert (code, "Can't release 'jobs/a': the service does not answer" in told) == (0, True)

    asyncio.run(main())


def test_a_standby_leads_after_an_outage_that_was_longer_than_its_time_to_live() -> None:
    words = ("election", "lead", "cluster/primary", "--ttl", "2")

    async def main() -> None:
        async with together() as (here, relay), AsyncExitStack() as first:
            await first.enter_async_context(here.lead("cluster/primary"))
            async with holding(relay, *words) as standby:
                await relay.wait_asked_again()
                await relay.be_away()
                wait = Wait()
                while (await here.claims("cluster/primary", "election")).queue:
                    await wait.pause(0)
                await relay.come_back()
                await first.aclose()
                assert await line_of(standby) == b"runs\n", await ended(standby)
                standby.terminate()
                await ended(standby)

    asyncio.run(main())


IN_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.executable, [sys.executable, "-m", "ropewalk", "coordination", *sys.argv[1:]])
"""


@asynccontextmanager
async def terminal(relay: Relay, program: str) -> AsyncIterator[tuple[Process, int]]:
    """A command that runs under a lock in a terminal; what it prints and is typed goes through the descriptor."""
    typed, shown = pty.openpty()
    words = ["lock", "jobs/a", "--url", relay.url, "--", sys.executable, "-c", program]
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        IN_TERMINAL,
        *words,
        cwd=ROOT,
        stdin=shown,
        stdout=shown,
        stderr=shown,
        start_new_session=True,
    )
    os.close(shown)
    try:
        yield process, typed
        await process.wait()
    finally:
        os.close(typed)


async def shown_until(terminal: int, words: str) -> str:
    """What a terminal shows, until these words."""
    shown = ""
    while words not in shown:
        shown += (await asyncio.to_thread(os.read, terminal, 1_024)).decode()
    return shown


@pytest.mark.parametrize("typed_first", [b"", b"\x1a"], ids=["", "Ctrl-Z"])
def test_a_command_can_ask_in_a_terminal(typed_first: bytes) -> None:
    """No shell looks after this terminal. So Ctrl-Z stops nobody for good: there is nobody to have it go on."""

    async def main() -> None:
        async with together() as (_, relay), terminal(relay, "print('hello', input('name? '))") as (process, typed):
            await shown_until(typed, "name? ")
            os.write(typed, typed_first)
            os.write(typed, b"ada\n")
            await shown_until(typed, "hello ada")
            assert await process.wait() == 0

    asyncio.run(main())


@pytest.mark.parametrize("asks", [True, False])
def test_ctrl_c_in_a_terminal_ends_the_command(asks: bool) -> None:
    # The system ends it: Python notices a signal that comes just before it waits only after the wait.
    signals = "import signal; signal.signal(signal.SIGINT, signal.SIG_DFL)"
    program = f"{signals}; print('runs', flush=True); {'input()' if asks else 'signal.pause()'}"

    async def main() -> None:
        async with together() as (_, relay), terminal(relay, program) as (process, typed):
            await shown_until(typed, "runs")
            os.write(typed, b"\x03")
            assert await process.wait() == 128 + signal.SIGINT

    asyncio.run(main())
