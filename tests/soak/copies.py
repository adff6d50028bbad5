"""The soak run's copies: a clone and a restore that start beside production, and copies of an encoded value."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from click.testing import CliRunner
from msgspec.structs import replace

from ropewalk.cli.main import main
from ropewalk.host.ports import claim_ports
from ropewalk.storage.local.identity import FolderRegister, update_record
from tests.soak import model, untidy
from tests.soak.nodes import Node


class Pins:
    """Secrets that commands copy into a reply, a timer and a job."""

    def __init__(self, wait):
        self._wait, self._count = wait, 0

    def issue(self):
        self._count = id_ = self._count + 1
        assert self._wait(untidy.issue_pin.using(key=f"pin-{id_}").call_sync, id_) == f"{untidy.PIN_PREFIX}{id_}"

    def check(self, folder):
        """Each timer has got its secret, and no file of a node or of the engine has one in the clear."""
        self._wait(lambda: untidy.pin_copies.call_sync() == dict.fromkeys(range(1, self._count + 1), 1))
        files = [each for name in ("data", "n[0-9]", "nats") for each in folder.glob(f"{name}/**/*")]
        assert files
        for file in filter(_has_pin, files):
            raise AssertionError(f"{file} has a secret in the clear.")


def _has_pin(file):
    try:
        return untidy.PIN_PREFIX.encode() in file.read_bytes()
    except OSError:
        return False  # It is a folder or a socket, or was deleted meanwhile.


class Drills:
    """Copies that get production's archive by mistake. They must stay held, and leave production running."""

    def __init__(self, deployment, folder, wait, pins, partitions):
        self._deployment, self._folder, self._wait, self._pins = deployment, folder, wait, pins
        self._options = ["--archive", deployment.archive.where, "--partitions", str(partitions)]

    def take_snapshot(self):
        """Kill a lone node, and copy its folder as a disk's snapshot would."""
        if len(self._deployment.nodes) == 1:
            [node] = self._deployment.nodes
            node.is_lost = True
            node.end()
            shutil.copytree(self._folder / "data", clone := self._folder / "clone", ignore=lambda *_: [".workers"])
            node.is_lost = False
            register = FolderRegister(clone)
            asyncio.run(update_record(register, partial(replace, origin=register.origin())))

    def run(self, done):
        """Start the snapshot and a restore. The archive must be current, and all operations must have ended."""
        if (self._folder / "clone").exists():
            with self._held("clone") as (_, reason):
                assert "older than its archive" in reason
        words = [self._deployment.archive.where, "--engine", f"sqlite:{self._folder}/drill"]
        result = CliRunner().invoke(main, ["restore", *words, "--access", str(self._folder / "access/node")])
        assert result.exit_code == 0, result.output
        with self._held("drill") as (node, _):
            books = self._wait(self._deployment.get, node, "/queries/books").json()["answer"]
            assert {int(id_): cents for id_, cents in books["balances"].items()} == model.books_of(done).balances

    @contextmanager
    def _held(self, name):
        deployment, [port] = self._deployment, claim_ports(1)
        node = Node(self._folder, name, f"sqlite:{self._folder / name}", port, self._options, deployment.kafka, "1")
        try:
            attention = self._wait(deployment.get, node, "/health").json()["attention"]
            [reason] = [each["reason"] for each in attention if each["kind"] == "held"]
            with ThreadPoolExecutor(1) as thread:
                resuming = thread.submit(deployment.http.post, f"{node.url}/cluster/resume", json={})
                # Its own steps show that production runs, however late it sees the question.
                while not resuming.done():
                    self._pins.issue()
            assert "The original still runs" in resuming.result().text
            yield node, reason
        finally:
            node.end()
        deployment.check()
