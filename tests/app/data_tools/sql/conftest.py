"""A served app that can be deployed again, and an empty database of each kind."""

import sqlite3
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from uuid import uuid4

import psycopg
import pytest

from ropewalk.advice.measurement.postgresql import USER
from ropewalk.app.data_tools.cli.sql_session import SqlSession
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.app.data_tools.sql.postgresql import open_postgresql
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.cli_toolkit.client import open_command_client
from ropewalk.runtime.service.operations import BYTES
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support import patient_httpx as httpx


def selected(statement, *session, with_zones=True, **options):
    """Return the rows of a statement as `ropewalk sql` gets them."""
    with SqlSession(*session, **options) as opened, opened.answer(statement, with_zones=with_zones) as answer:
        return list(answer.rows)


class Billing(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder

    def deploy(self, code, data="data"):
        self.close()
        engine = f"sqlite:{self.folder / data}"
        self.server = self.enter_context(
            running("serve", f"tests.app.data_tools.sql.billing:{code}", "--engine", engine)
        )
        self.url = self.server.url
        self.http = self.enter_context(httpx.Client(base_url=self.url))
        # Each partition stores the code's schema with its first record.
        for account in "ae":
            self.call("cancel", account=account, number=0)

    def call(self, command, **arguments):
        response = self.http.post(f"/commands/{command}", json=arguments)
        assert response.is_success, response.text

    def book(self, accounts, amount="0.10", **more):
        for account in accounts:
            self.call("book", account=account, number=1, amount=amount, **more)

    def mirror(self, target, *words, exit_code=0):
        done = run("mirror", "--once", "--url", self.url, "--to", target.url, *words)
        assert done.exit_code == exit_code, done.output
        return done.output

    @contextmanager
    def open_mirror(self, target, **options):
        with open_command_client(self.url) as client, target.open() as self.target:
            self.reader = ChangeReader(lambda step: client.download("/backup", media=BYTES, body=step), self.url)
            with closing(self.reader):
                yield SqlMirror(self.reader, self.target, **options)


class Target:
    def __init__(self, place):
        self.place, self.is_sqlite = place, not isinstance(place, str)
        self.url = f"sqlite:{place}" if self.is_sqlite else place
        self.open = partial(open_sqlite if self.is_sqlite else open_postgresql, place)

    @classmethod
    def in_new_schema(cls, server):
        server.run(f"CREATE SCHEMA {(schema := f's{uuid4().hex}')}")
        return cls(f"postgresql://{USER}@127.0.0.1:{server.port}/postgres?options=-csearch_path%3D{schema}")

    def __call__(self, statement):
        if self.is_sqlite:
            connection = sqlite3.connect(self.place, isolation_level=None, timeout=60)
        else:
            connection = psycopg.connect(self.place, autocommit=True)
        with closing(connection):
            cursor = connection.execute(statement)
            self.columns = [each[0] for each in cursor.description or ()]
            return cursor.fetchall() if self.columns else None

    def audit(self, table, event, name):
        """Add a trigger that writes its name into the table `audit`."""
        self("CREATE TABLE IF NOT EXISTS audit (event text)")
        body = f"INSERT INTO audit VALUES ('{name}');"
        if not self.is_sqlite:
            self(f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {body} RETURN new; END$$")
        action = f"BEGIN {body} END" if self.is_sqlite else f"EXECUTE FUNCTION {name}()"
        self(f"CREATE TRIGGER {name} {event} ON {table} FOR EACH ROW {action}")

    def events(self):
        return dict(self("SELECT event, count(*) FROM audit GROUP BY 1"))

    def indexes(self):
        own = "SELECT indexname FROM pg_indexes WHERE schemaname = current_schema()"
        return str(self("SELECT name FROM sqlite_master WHERE type = 'index'" if self.is_sqlite else own))


@pytest.fixture
def billing(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with Billing(tmp_path) as app:
        app.deploy("APP")
        yield app


@pytest.fixture
def file(tmp_path):
    return Target(tmp_path / "mirror.db")


@pytest.fixture(params=["sqlite", "postgresql"])
def target(request, file):
    return file if request.param == "sqlite" else Target.in_new_schema(request.getfixturevalue("database"))
