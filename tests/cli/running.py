"""The real command in a process of its own, stopped when the block ends."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sized
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from threading import Thread, Timer
from typing import Any, NamedTuple

from tests.support.preloaded import Forked

ROOT = Path(__file__).parents[2]


class Running(NamedTuple):
    process: Forked | subprocess.Popen[str]
    started: dict[str, Any]

    @property
    def url(self) -> str:
        return str(self.started["url"])

    def stop(self) -> int:
        """As an operator would; the exit code."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=20)


@contextmanager
def running(*words: str, environment: Mapping[str, str] | None = None, folder: Path = ROOT) -> Iterator[Running]:
    """`ropewalk WORDS --json --port 0`, from when it answers requests."""
    words = (*_in_memory(words), "--json", "--port", "0")
    with _started(words, folder) if environment is None else _started_anew(words, folder, environment) as process:
        try:
            assert process.stdout is not None
            line = process.stdout.readline()
            assert line, f"{words} stopped with {process.wait()}"
            yield Running(process, json.loads(line))
        finally:
            process.kill()


def _in_memory(words: tuple[str, ...]) -> tuple[str, ...]:
    """Keep `serve` from storing its data in the repository, unless the test says where it goes."""
    has_place = any(str(each).startswith(("--engine", "--nodes")) for each in words)
    return (*words, "--engine", "memory:") if words[:1] == ("serve",) and not has_place else words


def _started(words: tuple[str, ...], folder: Path) -> Forked:
    answers, theirs = os.pipe()
    with open(theirs, "wb"):
        return Forked(words, folder, [0, theirs, 2], open(answers))


def _started_anew(words: tuple[str, ...], folder: Path, environment: Mapping[str, str]) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "ropewalk", *words]
    return subprocess.Popen(command, cwd=folder, env={**os.environ, **environment}, stdout=subprocess.PIPE, text=True)


def load_until_killed(
    service: Running, call: Callable[[Running], None], *, callers: int, seconds: float, acknowledged: Sized
) -> None:
    """Call a service from some threads, kill it in the middle, and wait until every caller has noticed.

    The seconds begin when more is `acknowledged`: on a slow machine each round still has something to lose.
    """
    before = len(acknowledged)
    threads = [Thread(target=call, args=(service,)) for _ in range(callers)]
    for thread in threads:
        thread.start()
    while len(acknowledged) == before and any(thread.is_alive() for thread in threads):
        threads[0].join(0.01)
    Timer(seconds, service.process.kill).start()
    for thread in threads:
        thread.join()
    service.process.wait()


def ropewalk(*words: str, given: str = "") -> subprocess.CompletedProcess[str]:
    """One command, run to its end. What it is given comes through a pipe, which has room for 64 KiB."""
    theirs, ours = os.pipe()
    with open(ours, "w") as pipe:
        pipe.write(given)
    with open(theirs) as stdin, TemporaryFile("w+") as stdout, TemporaryFile("w+") as stderr:
        with Forked(_in_memory(words), ROOT, [file.fileno() for file in (stdin, stdout, stderr)]) as command:
            try:
                code = command.wait(timeout=60)
            finally:
                command.kill()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(words, code, stdout.read(), stderr.read())


def asked(service: Running, *words: str, code: int = 0) -> list[Any]:
    """What a command prints as JSON, one object a line."""
    done = ropewalk(*words, "--url", service.url, "--json")
    assert done.returncode == code, done.stderr + done.stdout
    return [json.loads(line) for line in done.stdout.splitlines()]
