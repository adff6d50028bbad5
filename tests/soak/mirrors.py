"""`ropewalk mirror` under a supervisor, its faults, and its comparison with an export."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory

from click.testing import CliRunner

from ropewalk.app.database.rows.arguments.cells import EXACT
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN
from tests.app.data_tools.sql.conftest import Target
from tests.cli.running import ROOT
from tests.storage.postgresql.conftest import running_server

PARSERS = {
    "amount": lambda value: Decimal(str(value)),
    "until": lambda value: _in_utc(datetime.fromisoformat(str(value))),
    **dict.fromkeys(
        ["amounts", "digits", "postings"], lambda value: json.loads(value) if isinstance(value, str) else value
    ),
}
"""For the columns that a mirror and an export spell differently."""


class Mirror:
    def __init__(self, folder, url, target, *options, **environment):
        self.options = ["--url", url, *options]
        self.target, self.output = target, b""
        self.environment = {"TMPDIR": str(folder), **environment}
        self.start()

    def start(self):
        command = [sys.executable, "-B", "-m", "ropewalk", "mirror", "--private", *self.options]
        self.process = subprocess.Popen(
            [*command, "--to", self.target.url],
            cwd=ROOT,
            env=os.environ | self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        os.set_blocking(self.process.stdout.fileno(), False)

    def end(self):
        with self.process:
            self.process.kill()

    def crash(self):
        self.has_said("")
        self.output = b""
        self.end()
        self.start()

    def has_said(self, words):
        """Look for words in its output. It may only have ended if it was started while the node was down."""
        code = self.process.poll()
        self.output += self.process.stdout.read() or b""
        if code is not None:
            assert code in (NO_SERVICE, TRY_AGAIN), self.output[-3_000:]
            self.end()
            self.start()
        return words.encode() in self.output

    def has_table(self, name):
        return self.has_said("Following") and self.target(f"SELECT 1 FROM pg_tables WHERE tablename = '{name}'")

    def fill_disk(self, *, is_full=True):
        """Make all of its writes to files fail."""
        limit = "0" if is_full else "unlimited"
        subprocess.run(["prlimit", f"--pid={self.process.pid}", f"--fsize={limit}:"], check=True)

    def equals_export(self):
        if not self.has_said("Following"):
            return False
        with TemporaryDirectory() as folder:
            words = ["export", "--format", "jsonl", "--output", f"{folder}/out", *self.options]
            is_exported = CliRunner(env=self.environment).invoke(main, words).exit_code == 0
            return is_exported and all(map(self._equals, Path(folder, "out").glob("*.jsonl")))

    def _equals(self, file):
        rows = self.target(f"SELECT * FROM {file.stem}")
        mirrored = [dict(zip(self.target.columns, row, strict=True)) for row in rows]
        return _comparable(mirrored) == _comparable(map(json.loads, file.read_text().splitlines()))


class UsersObjects:
    """A team's trigger, foreign key and view on the postings in a PostgreSQL mirror. The app deletes none."""

    def __init__(self, mirror):
        self.mirror, self.sql = mirror, mirror.target
        self.sql(
            """CREATE TABLE review (posting bigint REFERENCES posting ON DELETE CASCADE);
            CREATE FUNCTION review() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN INSERT INTO review VALUES (new.id); RETURN new; END';
            CREATE TRIGGER review AFTER INSERT ON posting FOR EACH ROW EXECUTE FUNCTION review();
            CREATE VIEW reviewed AS SELECT id, account FROM posting JOIN review ON review.posting = id"""
        )
        self.sql.audit("posting", "BEFORE INSERT", "inserted")
        self.sql.audit("review", "AFTER DELETE", "deleted")

    def force_copy(self):
        self.mirror.has_said("")
        self.mirror.end()
        self.sql("DROP TABLE IF EXISTS _ropewalk_values")
        self.mirror.start()

    def check(self, postings):
        assert self.sql("SELECT id FROM reviewed ORDER BY id") == sorted(zip(postings))
        assert self.sql.events() == {"inserted": len(postings)}


@contextmanager
def mirrors_of(deployment, folder):
    """Run a mirror to SQLite, and one to PostgreSQL."""
    credentials = {"ROPEWALK_API_KEY": deployment.key, "ROPEWALK_CA": str(deployment.ca)}
    with running_server() as server, ExitStack() as stack:
        mirrors = []
        for target in Target(folder / "mirror.db"), Target.in_new_schema(server):
            mirrors.append(Mirror(folder, deployment.nodes[-1].url, target, "--app", "untidy", **credentials))
            stack.callback(mirrors[-1].end)
        yield mirrors


def _in_utc(moment):
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def _comparable(rows):
    return sorted(
        sorted(
            (name, PARSERS[name](value) if name in PARSERS else value) for name, value in row.items() if name != EXACT
        )
        for row in rows
    )
