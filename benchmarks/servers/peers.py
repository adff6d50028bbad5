"""Other products that the rows compare with: Python packages in an environment of their own, and Redis."""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

DBOS: Final = "dbos==3.9.0"

_READY_S: Final = 10.0


def install(environment: Path, *requirements: str) -> Path:
    """Create a virtual environment with these packages, and return its Python."""
    python = environment / "bin" / "python"
    for command in (
        [sys.executable, "-m", "venv", str(environment)],
        [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *requirements],
    ):
        subprocess.run(command, check=True, capture_output=True)
    return python


@contextmanager
def synced_redis(redis: Path, folder: Path) -> Iterator[Path]:
    """Run a Redis that syncs each write before it answers, and yield its Unix socket."""
    socket = folder / "redis.socket"
    command = [redis, "--port", "0", "--unixsocket", socket, "--dir", folder, "--save", "", "--appendonly", "yes"]
    with subprocess.Popen([*command, "--appendfsync", "always"], stdout=subprocess.DEVNULL) as server:
        try:
            until = time.monotonic() + _READY_S
            while not socket.exists():
                if server.poll() is not None or time.monotonic() > until:
                    raise RuntimeError("Redis did not start")
                time.sleep(0.05)
            yield socket
        finally:
            server.terminate()
