"""The example's Django project on a database of its own. Django runs only in child processes."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from uuid import uuid4

import pytest

from ropewalk.advice.measurement.postgresql import USER
from tests.app.data_tools.sql.conftest import Target
from tests.cli.running import ROOT
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support import patient_httpx as httpx

EXAMPLE = ROOT / "examples" / "django_shop"


class Project:
    def __init__(self, server):
        server.run(f"CREATE DATABASE {(name := f'shop_{uuid4().hex}')}")
        self.name, self.url = name, f"postgresql://{USER}@127.0.0.1:{server.port}/{name}"
        self.sql = Target(self.url)
        self.environment = os.environ | {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(server.port),
            "PGUSER": USER,
            "PGDATABASE": name,
            "PYTHONPATH": os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", ".")]),
        }

    def python(self, *words, exit_code=0, folder=EXAMPLE, **variables):
        command, environment = [sys.executable, *words], self.environment | variables
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=300)
        assert done.returncode == exit_code, done.stdout + done.stderr
        return done.stdout + done.stderr

    @contextmanager
    def gunicorn(self, *words, **variables):
        """Yield a client, whose first request waits for a worker."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
            process = subprocess.Popen(
                [sys.executable, "-m", "gunicorn", "--no-control-socket", "--bind", f"fd://{descriptor}", *words],
                cwd=EXAMPLE,
                env=self.environment | variables,
                pass_fds=[descriptor],
                start_new_session=True,
            )
        with process, httpx.Client(base_url=url, headers={"Connection": "close"}) as client:
            try:
                self.master = process
                yield client
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def project(database, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    yield (made := Project(database))
    database.run(f"DROP DATABASE {made.name} WITH (FORCE)")
