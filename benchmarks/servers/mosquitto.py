"""Mosquitto, an MQTT server, on a port of this machine."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.servers.debian import program
from ropewalk.host.system import end_with_parent, free_ports

_CONFIG = """
listener {port} 127.0.0.1
allow_anonymous true
max_queued_messages 0
persistence false
user root
"""


class Mosquitto:
    """A server that keeps its port. `settings` are more lines of its configuration."""

    def __init__(self, folder: Path, *settings: str) -> None:
        self.port = free_ports(1)[0]
        self.url = f"mqtt://127.0.0.1:{self.port}"
        self._config = folder / "mosquitto.conf"
        self._config.write_text(_CONFIG.format(port=self.port) + "\n".join([*settings, ""]))
        self.start()

    def start(self) -> None:
        """Start it, and return when it listens."""
        command = [str(program("mosquitto", package="mosquitto")), "-c", str(self._config)]
        self._process = subprocess.Popen(command, stderr=subprocess.DEVNULL, preexec_fn=end_with_parent())
        while True:
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", self.port)):
                return
            assert self._process.poll() is None, "mosquitto has ended"

    def kill(self) -> None:
        """End it as a crash does."""
        self._process.kill()
        self._process.wait()


@contextmanager
def mosquitto(folder: Path, *settings: str) -> Iterator[Mosquitto]:
    """Run a server until the block ends."""
    server = Mosquitto(folder, *settings)
    try:
        yield server
    finally:
        server.kill()
