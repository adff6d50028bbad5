"""The soak run's archive, its outages, and restores to many moments."""

import asyncio
import io
import json
import time
from collections import Counter

import pytest
from click.testing import CliRunner

from ropewalk.access import AccessFolder
from ropewalk.cli.main import main
from ropewalk.runtime.archive.audit import audit_timeline
from ropewalk.runtime.archive.recovery import plan_recovery
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.storage.transfer.backup_format import FrameWriter
from ropewalk.storage.transfer.buckets import open_bucket
from tests.soak import model
from tests.support.object_store import object_store


class Archive:
    """An archive in S3, whose server is killed, or in a folder, where all writes fail as on a full disk."""

    def __init__(self, folder, stack, *, is_s3):
        self.folder, self.server, self.where = folder, None, str(folder / "archive")
        self.sent_ns, self.answered_ns = {}, {}
        if is_s3:
            self.server, self.where = stack.enter_context(object_store(folder / "s3")), "s3://bucket/soak"
            self.server.configure(stack.enter_context(pytest.MonkeyPatch.context()))

    def fail(self):
        if self.server:
            self.server.kill()
            return
        staging = self.folder / "archive/.staging"
        while not staging.is_file():
            staging.rename(self.folder / f"staging-{time.time_ns()}")
            staging.touch()

    def recover(self):
        if self.server:
            self.server.start()
            self.server.wait_ready()
        else:
            (self.folder / "archive/.staging").unlink()

    def timed(self, send, operations):
        """Send operations, and note between which times they were accepted."""
        self.sent_ns.update((each.id, time.time_ns()) for each in operations)
        replies = send(operations)
        self.answered_ns.update((each.id, time.time_ns()) for each in operations)
        return replies

    def wait_current(self, wait, deployment):
        def is_current():
            asked_s, health = time.monotonic(), deployment.get(deployment.nodes[0], "/health")
            return health and asked_s - health.json()["archive_lag_s"] > since_s

        wait(deployment.is_healthy)
        since_s = time.monotonic()
        wait(is_current)

    def check(self, done, random, *, processes):
        """Compare restores with the model. An operation that was under way may or may not have taken effect."""
        key = AccessFolder(self.folder / "access/node").data_key
        store = asyncio.run(ArchiveStore.open(open_bucket(self.where), key))
        [audited] = [asyncio.run(audit_timeline(each)) for each in asyncio.run(store.timelines())]
        assert (len(audited.restorable_ns), audited.damages) == (1, [])
        moments = random.sample(sorted(self.answered_ns.values()), min(40, len(done) // 30))
        for number, at_ns in enumerate([None, *moments]):
            sure_ns, time_ns, postings, balances = self._restored(store, at_ns, self.folder / f"restored-{number}")
            assert time_ns <= (at_ns or time_ns)
            if processes > 1:
                # A leader that was replaced while it stalled may still answer for a cut.
                sure_ns = time_ns - 10 * 10**9
            certain = [each for each in done if each.route == "command" and self.answered_ns[each.id] <= sure_ns]
            possible = [each for each in done if self.sent_ns[each.id] <= time_ns]
            least, most = (model.books_of(each).postings.items() for each in (certain if at_ns else done, possible))
            assert least <= postings.items() <= most, at_ns
            assert balances == model.books_of([each for each in done if each.id in postings]).balances, at_ns

    def _restored(self, store, at_ns, output):
        backup = self.folder / "restored.backup"

        async def write():
            recovery, writer = await plan_recovery(store, io.BytesIO(), at_ns=at_ns), FrameWriter()
            backup.write_bytes(b"".join([writer.encode(frame) async for frame in recovery.frames()]))
            return recovery.complete_ns, recovery.head.time_ns

        def rows(table):
            return [json.loads(line) for file in output.glob(f"{table}.*") for line in file.read_text().splitlines()]

        times_ns = asyncio.run(write())
        words = ["export", "--app", "untidy", "--backup", str(backup), "--format", "jsonl", "--output", str(output)]
        words += ["--code", "tests.soak.untidy:app"]
        assert (exported := CliRunner().invoke(main, words)).exit_code == 0, exported.output
        postings = {each["id"]: (each["times"], len(each["note"])) for each in rows("Posting")}
        return *times_ns, postings, Counter({each["id"]: each["cents"] for each in rows("Account")})
