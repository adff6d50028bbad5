"""Real cache servers on this machine, which tests may kill, stop, fill and start again."""

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from benchmarks.servers.debian import program
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent


class Server:
    """A server that keeps its port. `words` are what it is started with there."""

    def __init__(self, kind: str, *words: str) -> None:
        self.port = claim_ports(1)[0]
        self.url = f"{kind}://127.0.0.1:{self.port}"
        self._command = [
            str(program(PACKAGES[kind], package=PACKAGES[kind])),
            *words,
            *USUAL[kind],
            *PORT[kind],
            str(self.port),
        ]
        self.start()

    def start(self) -> None:
        """Start it, and return when it listens."""
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL, preexec_fn=end_with_parent())
        while True:
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", self.port)):
                return
            assert self._process.poll() is None, f"{self._command} has ended"

    def hang(self) -> None:
        """Keep its connections open, and answer nothing. Returns when all of its threads have stopped."""
        self._process.send_signal(signal.SIGSTOP)
        os.waitpid(self._process.pid, os.WUNTRACED)

    def kill(self) -> None:
        """End it as a crash does."""
        self._process.kill()
        self._process.wait()


PACKAGES = {"redis": "redis-server", "sentinel": "redis-server", "memcached": "memcached"}
USUAL = {
    "redis": ["--save", "", "--appendonly", "no", "--dir", "/"],
    "sentinel": ["--sentinel"],
    "memcached": ["-u", "nobody", "-l", "127.0.0.1"],
}
PORT = {
    "redis": ["--bind", "127.0.0.1", "--port"],
    "sentinel": ["--bind", "127.0.0.1", "--port"],
    "memcached": ["-p"],
}


@contextmanager
def cache_server(kind: str, *words: str) -> Iterator[Server]:
    """Run a server until the block ends."""
    server = Server(kind, *words)
    try:
        yield server
    finally:
        server.kill()
