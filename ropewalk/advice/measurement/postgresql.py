"""A PostgreSQL benchmark using psql and pgbench, on a temporary server or one given by URL.

It works in a schema of its own, which is dropped afterwards.

Checked by: tests/advice/test_measurement.py
"""

import os
import re
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from ropewalk.advice.measurement.load_generator import Served, summed_up
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.system import end_with_parent
from ropewalk.net.unix_sockets import SHORT_TEMPORARY_FOLDER

CLIENTS: Final = (1, 16, 64)

USER: Final = "postgres"
_READY_S: Final = 60
_STOP_S: Final = 60
_SETTINGS: Final = {"listen_addresses": "", "max_wal_size": "256MB"}
_PROGRAMS: Final = ("initdb", "postgres", "pgbench", "psql", "pg_isready")
_PLACES: Final = ("/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/opt/homebrew/opt/postgresql*/bin")
"""Folders in which distributions install PostgreSQL's programs outside the PATH."""

_SOCKET_FOLDER: Final = re.compile(r"[\w/.-]{1,88}", re.ASCII)
"""A socket's path has up to 103 bytes, of which its name takes 15. Commas and spaces are separators to libpq."""

_TABLE: Final = (
    "CREATE TABLE {schema}.written (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, amount int NOT NULL)"
)
_INSERT: Final = "INSERT INTO {schema}.written (amount) VALUES (1);\n"


def installed() -> Path:
    """Return the folder of PostgreSQL's programs: on the PATH, else the newest installed version.

    Raises NotAccepted if no folder has them all.
    """
    path = [Path(each) for each in os.environ.get("PATH", "").split(os.pathsep)]
    others = [each for pattern in _PLACES for each in sorted(Path("/").glob(pattern[1:]), key=_version)]
    for folder in [*path, *reversed(others)]:
        if all(shutil.which(name, path=str(folder)) for name in _PROGRAMS):
            return folder
    raise NotAccepted("PostgreSQL is not installed. Install its server package, which has pgbench too.")


def _version(folder: Path) -> list[int]:
    digits = "".join(each if each.isdigit() else " " for each in str(folder))
    return [int(each) for each in digits.split()]


@contextmanager
def server(
    folder: Path, programs: Path, settings: Mapping[str, str] = {}, *, copy_of: Path | None = None
) -> Iterator[Path]:
    """Run a server in `folder` for the duration of the block, and yield the folder of its Unix socket.

    It starts empty, or as a standby of the server in the folder `copy_of`.
    """
    data = folder / "data"
    data.mkdir(mode=0o700)
    # PostgreSQL refuses to run as root.
    user = USER if os.geteuid() == 0 else None
    if user is not None:
        try:
            shutil.chown(data, user)
            shutil.chown(folder, user)
        except LookupError as error:
            raise NotAccepted(f"PostgreSQL doesn't run as root, and there is no user {user}.") from error
    command: list[str | Path] = [programs / "initdb", "--auth=trust", f"--username={USER}", "--encoding=UTF8"]
    command += ["--no-locale", data]
    if copy_of is not None:
        command = [programs / "pg_basebackup", f"--dbname={address(copy_of)}", "--write-recovery-conf", "-D", data]
    options = [part for name, value in {**_SETTINGS, **settings}.items() for part in ("-c", f"{name}={value}")]
    with (folder / "log").open("wb") as log, _socket_folder(folder, user) as sockets:
        if subprocess.run(command, check=False, stdout=log, stderr=log, user=user, cwd=folder).returncode:
            raise NotAccepted(f"PostgreSQL can't be started: {_said(folder)}")
        running = subprocess.Popen(
            [programs / "postgres", "-D", data, "-k", sockets, *options],
            stdout=log,
            stderr=log,
            user=user,
            cwd=folder,
            # Ctrl-C is for the program that started it, which stops it in order.
            start_new_session=True,
            preexec_fn=end_with_parent(),
        )
        try:
            _wait_ready(folder, sockets, programs, running)
            yield sockets
        finally:
            # The fast way: the usual one would wait for what waits for a standby that has gone.
            running.send_signal(signal.SIGINT)
            running.wait(_STOP_S)


@contextmanager
def _socket_folder(folder: Path, user: str | None) -> Iterator[Path]:
    """Yield the server's own folder if its path suits a socket, and otherwise a temporary one."""
    if _SOCKET_FOLDER.fullmatch(str(folder)):
        yield folder
        return
    with tempfile.TemporaryDirectory(prefix="ropewalk-", dir=SHORT_TEMPORARY_FOLDER) as short:
        if user is not None:
            shutil.chown(short, user)
        yield Path(short)


def address(folder: Path) -> str:
    """Return the libpq connection string of the server whose socket is in `folder`."""
    return f"host={folder} user={USER} dbname=postgres"


def _wait_ready(folder: Path, sockets: Path, programs: Path, running: subprocess.Popen[bytes]) -> None:
    until = time.monotonic() + _READY_S
    while subprocess.run([programs / "pg_isready", "-q", "-h", sockets, "-U", USER], check=False).returncode != 0:
        if running.poll() is not None or time.monotonic() > until:
            raise NotAccepted(f"PostgreSQL can't be started: {_said(folder)}")
        time.sleep(0.05)


def _said(folder: Path) -> str:
    """Return the end of a server's log in one line."""
    return " ".join((folder / "log").read_text(errors="replace")[-1_000:].split())


class Database:
    """A database accessed through `psql` and `pgbench`.

    Its connection parameters are passed in a private file, so that other users can't see the password.
    """

    def __init__(self, folder: Path, programs: Path, parameters: Mapping[str, str]) -> None:
        self._folder = folder
        self._programs = programs
        service = folder / "service.conf"
        service.touch(mode=0o600)
        lines = (f"{name}={value}\n" for name, value in parameters.items())
        service.write_text(f"[measured]\n{''.join(lines)}")
        self._environment = {**os.environ, "PGSERVICEFILE": str(service), "PGSERVICE": "measured"}

    def run(self, statement: str) -> None:
        """Run an SQL statement. Raises NotAccepted with the server's error message if it fails."""
        self._done([self._programs / "psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-c", statement])

    @contextmanager
    def schema(self) -> Iterator[str]:
        """Create a temporary schema with the benchmark table, and yield its name."""
        name = f"ropewalk_measure_{secrets.token_hex(4)}"
        try:
            self.run(f"CREATE SCHEMA {name}; {_TABLE.format(schema=name)}")
            yield name
        finally:
            self.run(f"SET client_min_messages = error; DROP SCHEMA IF EXISTS {name} CASCADE")

    def insert(self, schema: str, *, clients: int, seconds: int) -> Served:
        """Benchmark inserts by `clients` concurrent clients, one row per transaction."""
        script = self._folder / "insert.sql"
        script.write_text(_INSERT.format(schema=schema))
        command: list[str | Path] = [self._programs / "pgbench", "-n", "-M", "prepared", "-f", script]
        command += ["-c", str(clients), "-j", str(min(clients, os.cpu_count() or 1)), "-T", str(seconds)]
        command += ["-l", "--log-prefix", self._folder / "took", "service=measured"]
        self._done(command)
        logs = list(self._folder.glob("took.*"))
        took = [float(line.split()[2]) / 1e6 for path in logs for line in path.read_text().splitlines()]
        for path in logs:
            path.unlink()
        # Clients insert all the time, so what their inserts took is the time that passed.
        return summed_up(took, callers=clients, seconds=sum(took) / clients or seconds)

    def _done(self, command: Sequence[str | Path]) -> None:
        done = subprocess.run(
            command, env=self._environment, cwd=self._folder, capture_output=True, text=True, start_new_session=True
        )
        if done.returncode:
            raise NotAccepted(
                f"PostgreSQL can't be measured: {' '.join(done.stderr.split()) or 'no reason was given'}"
            )


def own_parameters(folder: Path) -> Mapping[str, str]:
    """Return the connection parameters of the server whose socket is in `folder`."""
    return {"host": str(folder), "user": USER, "dbname": "postgres"}


def parameters_of(url: str) -> Mapping[str, str]:
    """Parse a URL into libpq connection parameters. Raises Rejected if it is not a PostgreSQL URL."""
    parts = urlsplit(url)
    if parts.scheme not in ("postgresql", "postgres") or any(not each.isprintable() for each in unquote(url)):
        raise Rejected("This is no URL of PostgreSQL. Use one like postgresql://USER:PASSWORD@HOST:5432/DATABASE.")
    user, _, hosts = parts.netloc.rpartition("@")
    name, _, password = user.partition(":")
    places = [re.fullmatch(r"\[?(.*?)\]?(?::(\d+))?", each) for each in hosts.split(",")]
    found = {
        "host": ",".join(place[1] for place in places if place),
        "port": ",".join(place[2] or "5432" for place in places if place),
        "user": name,
        "password": password,
        "dbname": parts.path.removeprefix("/"),
    }
    given = {key: unquote(value) for key, value in found.items() if value}
    return {"connect_timeout": "5", **given, **dict(parse_qsl(parts.query))}
