"""A real PostgreSQL server, started once for the tests of a process."""

import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest

from ropewalk.advice.measurement.postgresql import USER, address, installed, server
from ropewalk.host.ports import claim_ports
from tests.support.waiting import until_sync


class Server:
    """A server on loopback, which every test leaves as it was."""

    def __init__(self, folder: Path, sockets: Path, port: int) -> None:
        self.sockets = sockets
        self.folder = folder
        self.port = port

    def url(self, folder: Path, *, port: int = 0, more: str = "") -> str:
        return f"postgresql://{USER}@127.0.0.1:{port or self.port}/postgres?folder={folder}{more}"

    def run(self, *statements: str) -> list[tuple[object, ...]]:
        """Run each as an administrator; return the rows of the last one."""
        with psycopg.connect(address(self.sockets), port=self.port, autocommit=True) as connection:
            for statement in statements:
                cursor = connection.execute(statement)  # type: ignore[arg-type]
            return cursor.fetchall() if cursor.description else []


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="session")
def database() -> Iterator[Server]:
    with running_server() as running:
        yield running


@contextmanager
def running_server(**settings: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as made, ExitStack() as stack:
        Path(made).chmod(0o755)
        [port] = claim_ports(1)
        with pytest.MonkeyPatch.context() as patch:
            # The server and all that looks for it take it from here.
            patch.setenv("PGPORT", str(port))
            settings["listen_addresses"] = "127.0.0.1"
            sockets = stack.enter_context(server(Path(made), installed(), settings))
        yield Server(Path(made), sockets, port)


@contextmanager
def running_pooler(database: Server, folder: Path, settings: str, *, options: str = "") -> Iterator[int]:
    """Run PgBouncer in front of a server, and yield its port."""
    [port] = claim_ports(1)
    (folder / "pooler.ini").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={database.port} user={USER} {options}\n[pgbouncer]\n"
        f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"{settings}\n" + "user = nobody\n" * (os.geteuid() == 0)
    )
    with subprocess.Popen(["pgbouncer", "--quiet", folder / "pooler.ini"]) as process:
        try:
            until_sync(_listens, port)
            yield port
        finally:
            process.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
