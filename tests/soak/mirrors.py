"""`ropewalk mirror` under a supervisor, its faults, and its comparison with an export."""

import json
import os
import resource
import subprocess
import sys
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory

from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN
from tests.app.sql.conftest import Target
from tests.cli.running import ROOT

PARSERS = {
    "amount": lambda value: Decimal(str(value)),
    "until": lambda value: datetime.fromisoformat(value).replace(tzinfo=None),
    **dict.fromkeys(["digits", "postings"], lambda value: json.loads(value) if isinstance(value, str) else value),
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

    def fill_disk(self, *, is_full=True):
        """Make all of its writes to files fail."""
        _, most = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, (0 if is_full else most, most))

    def equals_export(self):
        if not self.has_said("Following"):
            return False
        with TemporaryDirectory() as folder:
            words = ["export", "--format", "jsonl", "--output", f"{folder}/out", *self.options]
            is_exported = CliRunner(env=self.environment).invoke(main, words).exit_code == 0
            return is_exported and all(map(self._equals, Path(folder, "out").iterdir()))

    def _equals(self, file):
        rows = self.target(f"SELECT * FROM {file.stem}")
        mirrored = [dict(zip(self.target.columns, row, strict=True)) for row in rows]
        return _comparable(mirrored) == _comparable(map(json.loads, file.read_text().splitlines()))


def mirror_of(deployment, folder):
    credentials = {"ROPEWALK_API_KEY": deployment.key, "ROPEWALK_CA": str(deployment.ca)}
    return Mirror(folder, deployment.nodes[-1].url, Target(folder / "mirror.db"), "--app", "untidy", **credentials)


def _comparable(rows):
    return sorted(
        sorted((name, PARSERS[name](value) if name in PARSERS else value) for name, value in row.items())
        for row in rows
    )
