"""Overlapping deploys of a FastAPI app with four partitions, under load, on disposable instances and PostgreSQL.

The platform only starts, probes and signals processes. The seed chooses the order of the deploys, and each one's
instances and signals. It can't fix their timing.

Promise:    no acknowledged payment, job or workflow step is lost or doubled; releases don't alternate; an unfit one
            is never healthy; no step needs an operator; the logs are trimmed, and stopped instances leave no rows.
"""

import asyncio
import signal
import subprocess
import time
from contextlib import ExitStack
from random import Random
from urllib.parse import quote

import psycopg

from ropewalk.advice.measurement.postgresql import installed
from ropewalk.runtime.cluster.balancer import BALANCE_S
from tests.hosting.bank import MISTAKES, Release
from tests.hosting.checker import anomalies, differences
from tests.hosting.instances import POLL_S, Platform
from tests.hosting.load import CALLERS, Load
from tests.storage.postgresql.conftest import running_server
from tests.support import patient_httpx as httpx
from tests.support.waiting import LIMIT_S, Wait, until

TWENTY = {
    "addition": 4,
    "migration": 1,
    "unfit_release": 2,
    "withdrawn_canary": 2,
    "withdrawn_leader": 2,
    "rollback": 2,
    "kills": 3,
    "freeze": 2,
    "scale_to_zero": 2,
}
"""The methods of `Deploys`, and how often the long form calls each."""

SHORT = ("scale_to_zero", "unfit_release", "withdrawn_leader", "migration", "addition")

HANDOVERS = (
    "withdrawn_release",
    "addition",
    "rollback",
    "three_releases",
    "killed_handovers",
    "moved_back",
    "migration",
)
"""The short form with `lead_on_traffic`, as methods of `TrafficDeploys`."""

PLANTED_FAULTS = ("no-keys", "stale-database")
"""Faults that a run must catch: a proxy drops the idempotency keys, or `scale_to_zero` loses the last commits."""

CONNECTIONS_MAX = 8
"""The most connections of one instance: its 7, and one that the server is still closing."""


def twenty_deploys(seed):
    """Return a shuffled plan. A rollback follows an addition, and the last release knows every field."""
    counts = TWENTY | {"addition": TWENTY["addition"] - TWENTY["rollback"] - 1}
    names = [name for name, times in counts.items() for _ in range(times)]
    Random(seed).shuffle(names)
    plan = []
    for name in names:
        plan += ["addition", name] if name == "rollback" else [name]
    return [*plan, "addition"]


class Deploys:
    """The kinds of deploys. `history` has the releases that may have run commands, in order."""

    def __init__(self, platform, load, server, random, *, is_small, loses_commits):
        self.platform = platform
        self.load = load
        self.history = [Release()]
        self._server = server
        self._random = random
        self._is_small = is_small
        self._loses_commits = loses_commits
        self._mistakes = random.sample(MISTAKES, len(MISTAKES))
        self._databases = 0

    @property
    def current(self):
        return self.history[-1]

    async def addition(self):
        await self._replace(self._with_a_new_field())

    async def migration(self):
        await self._replace(self._with_a_new_field()._replace(is_migrated=True))

    async def rollback(self):
        await self._replace(self.history[-2])

    async def unfit_release(self):
        """The gate refuses a release. Deployed all the same, it exits before it is healthy."""
        self._mistakes.reverse()
        release = self._with_a_new_field()._replace(mistake=self._mistakes[0])
        instance = self.platform.launch(release)
        assert await self._gate(release) == 1
        assert not await self.platform.becomes_healthy(instance), f"{release} became healthy."
        assert "can't start on its stored data" in (log := instance.log.read_text()), log

    async def withdrawn_canary(self):
        """A canary takes requests. It must change nothing, even if it brings the migration."""
        canary = await self.start(self._with_a_new_field()._replace(is_migrated=True), count=1)
        balanced_s = time.monotonic() + BALANCE_S
        await until(lambda: time.monotonic() > balanced_s, every_s=POLL_S)
        await self.load.progresses()
        await self.platform.stop(canary, self._any_signal())

    async def withdrawn_leader(self):
        """A canary takes over from frozen instances, and is withdrawn. They must resume without a restart."""
        old = list(self.platform.routed)
        release = self._with_a_new_field()
        self.history += [release, self.current]
        canary = await self.start(release, count=1)
        self.platform.send_signal(old, signal.SIGSTOP)
        for _ in range(8):
            await self.load.pay()
        await self._thaw(old)
        await self.platform.stop(canary, self._any_signal())

    async def kills(self):
        """The old instances are killed, and so is a new one while it takes over."""
        old = list(self.platform.routed)
        self.history.append(self._with_a_new_field())
        new = await self.start(self.current, count=2)
        await self.platform.stop(old, signal.SIGKILL)
        await self.load.pay()
        await self.platform.stop(new[:1], signal.SIGKILL)

    async def freeze(self):
        """An instance has no processor through a whole deploy, loses its membership, and then serves again."""
        frozen = self._random.choice(self.platform.routed)
        self.platform.send_signal([frozen], signal.SIGSTOP)
        await self.addition()
        await until(lambda: frozen.folder.name not in self.members(), every_s=POLL_S)
        await self._thaw([frozen])
        await self.platform.stop([frozen])

    async def scale_to_zero(self):
        """All instances vanish at once. The next release has only the database."""
        stale_url = await self.copy_database() if self._loses_commits else None
        await self.load.progresses(2)
        await self.platform.stop(self.platform.routed, signal.SIGKILL)
        self.platform.database_url = stale_url or self.platform.database_url
        await self.addition()

    async def start(self, release, count=None):
        """Start instances side by side, and send requests to each once it is healthy."""
        instances = self._launch(release, count)
        await self.platform.route_to(instances)
        return instances

    def _launch(self, release, count):
        count = count or (1 if self._is_small else self._random.choice([1, 2, 2, 3]))
        is_reachable = not self._is_small and self._random.random() < 0.4
        workers = 2 if count == 1 and not self._is_small and self._random.random() < 0.4 else 1
        return [self.platform.launch(release, workers=workers, is_reachable=is_reachable) for _ in range(count)]

    def new_database(self):
        self._databases += 1
        self._server.run(f"CREATE DATABASE bank{self._databases} OWNER team")
        return f"postgres://team@127.0.0.1:{self._server.port}/bank{self._databases}"

    async def copy_database(self):
        """Restore a dump of the running database, as a provider's backup does. Return the copy's URL."""
        url = self.new_database()
        dump = self.platform.folder / "dump"
        for program, *words in (
            ["pg_dump", "--format=custom", f"--file={dump}", self.platform.database_url],
            ["pg_restore", f"--dbname={url}", dump],
        ):
            await asyncio.to_thread(subprocess.run, [installed() / program, *words], check=True)
        return url

    def rows(self, query):
        with psycopg.connect(self.platform.database_url) as connection:
            return connection.execute(query).fetchall()

    def members(self):
        """Return the names of the instances that have a place in the roster, or a hold on a log."""
        rows = self.rows("SELECT member FROM ropewalk.roster UNION SELECT member FROM ropewalk.needs")
        return {member.rpartition("-")[0] for (member,) in rows}

    async def _replace(self, release):
        old = list(self.platform.routed)
        self.history.append(release)
        # Side by side, to save time.
        exit_code, _ = await asyncio.gather(self._gate(release), self.start(release))
        assert exit_code == 0, f"The gate refused {release}."
        if self._random.random() < 0.5:
            await self.platform.stop(old)
            return
        for instance in old:
            await self.load.progresses()
            await self.platform.stop([instance])

    async def _thaw(self, instances):
        self.platform.send_signal(instances, signal.SIGCONT)
        await self.platform.route_to(instances)
        for instance in instances:
            await self.load.pay(instance)

    async def _gate(self, release):
        words = "schema", "check", "tests.hosting.web:app", "--engine", self.platform.database_url
        return await self.platform.run(release, *words)

    def _with_a_new_field(self):
        return self.current._replace(additions=1 + max(each.additions for each in self.history))

    def _any_signal(self):
        return self._random.choice([signal.SIGTERM, signal.SIGKILL])


class TrafficDeploys(Deploys):
    """The kinds of deploys with `lead_on_traffic`. `handovers_s` has a caller's longest wait at each handover."""

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.handovers_s = []

    async def withdrawn_release(self):
        """A canary gets traffic, and so leads. The old instances resume when it is withdrawn."""
        before = self.current
        release = self._with_a_new_field()
        canary = await self._start_without_traffic(release, count=1)
        await self._hand_over(release, canary)
        self.history.append(before)
        await self.platform.stop(canary, self._any_signal())
        assert await self.load.pay() == before

    async def withdrawn_canary(self):
        await (self.withdrawn_release() if self.current.is_migrated else super().withdrawn_canary())

    async def three_releases(self):
        """Two more releases start, and get traffic one after the other. All three then have some."""
        old = list(self.platform.routed)
        second = self._with_a_new_field()
        third = second._replace(additions=second.additions + 1)
        middle = await self._start_without_traffic(second, count=1)
        newest = await self._start_without_traffic(third, count=1)
        await self._hand_over(second, middle)
        await self._hand_over(third, newest)
        await self.platform.stop([*old, *middle])

    async def killed_handovers(self):
        """As soon as a partition has moved, the new instance is killed. At the next try, the old ones are."""
        old = list(self.platform.routed)
        before = self.current
        for kills_new in True, False:
            release = self._with_a_new_field()
            new = await self._start_without_traffic(release, count=1)
            self.history += [release, before] if kills_new else [release]
            lost = _partitions_lost(old)
            self.platform.routed += new
            await until(lambda lost=lost: _partitions_lost(old) > lost, every_s=0.002)
            await self.platform.stop(new if kills_new else old, signal.SIGKILL)
            assert await self.load.pay() == self.current

    async def moved_back(self):
        """The traffic returns to instances that still run, and `ropewalk move` gives them the lead again."""
        before = self.current
        old = self.platform.routed[0]
        release = self._with_a_new_field()
        new = await self._start_without_traffic(release, count=1)
        await self._hand_over(release, new)
        self.history.append(before)
        [(name,)] = self.rows(f"SELECT member FROM ropewalk.roster WHERE member LIKE '{old.folder.name}-%'")
        assert await self.platform.run(before, "move", "bank/0", name, "--url", f"{old.url}/ops") == 0
        await self._check_leader()
        await self.platform.stop(new)

    async def _replace(self, release):
        old = list(self.platform.routed)
        exit_code, new = await asyncio.gather(self._gate(release), self._start_without_traffic(release))
        assert exit_code == 0, f"The gate refused {release}."
        if old and release.is_migrated == self.current.is_migrated:
            await self._hand_over(release, new)
        else:
            await self.platform.route_to(new)
            if old:
                await self._check_leader()
            self.history.append(release)
        await self.platform.stop(old)

    async def _start_without_traffic(self, release, count=None):
        instances = self._launch(release, count)
        for instance in instances:
            assert await self.platform.becomes_healthy(instance), instance.log.read_text()[-3_000:]
        return instances

    async def _hand_over(self, release, instances):
        """Send traffic to a release. It must run its first command and all later ones, and no call may be refused."""
        await self.load.progresses(1)
        await self._check_leader()
        calls = len(self.load.waits_s)
        retries = self.load.retries.copy()
        self.history.append(release)
        self.platform.routed += instances
        assert await self.load.pay(instances[0]) == release
        await self._check_leader()
        await self.load.progresses()
        self.handovers_s.append(max(self.load.waits_s[calls:]))
        assert not (self.load.retries - retries).keys() & {503, 504}, "A call was refused: see retries.log."

    async def _check_leader(self):
        for instance in self.platform.routed:
            assert await self.load.pay(instance) == self.current


def _partitions_lost(instances):
    return sum(each.log.read_text().count("This one follows.") for each in instances)


async def deploy_and_check(
    folder, plan, *, seed, rate=10, is_small=False, planted=None, leads_on_traffic=False, report=print
):
    """Run the deploys of a plan, and return the number of payments.

    A run that `is_small` has one instance of each release, and leaves out the archive and the restores.
    """
    with running_server() as server, ExitStack() as stack:
        server.run("CREATE ROLE team LOGIN")
        async with httpx.AsyncClient(trust_env=False) as http:
            archive = None if is_small else folder / "archive"
            if archive is not None:
                archive.mkdir(parents=True)
            platform = Platform(folder, "", http, stack, archive=archive, leads_on_traffic=leads_on_traffic)
            load = Load(platform, Random(seed), rate=rate, sends_keys=planted != "no-keys")
            loses_commits = planted == "stale-database"
            kind = TrafficDeploys if leads_on_traffic else Deploys
            deploys = kind(platform, load, server, Random(seed), is_small=is_small, loses_commits=loses_commits)
            platform.database_url = deploys.new_database()
            await deploys.start(deploys.current)
            log_ends = await _deploy_under_load(deploys, plan, report)
            faults = anomalies(load.replies, deploys.history)
            assert not faults, "\n".join(faults[:5])
            await _check_books(deploys)
            await _check_cluster(deploys, log_ends[len(plan) // 3])
            if not is_small:
                await _check_restores(deploys)
            report(f"{platform.late_exits} stops needed SIGKILL.")
            if leads_on_traffic and (waits_s := deploys.handovers_s):
                listed = ", ".join(f"{each:.2f}" for each in waits_s)
                report(f"A caller's longest wait at a handover was {max(waits_s):.2f} s. By handover: {listed}.")
    return len(load.replies)


async def _deploy_under_load(deploys, plan, report):
    """Return the end of each partition's log before each deploy."""
    load = deploys.load
    log_ends = []
    async with asyncio.TaskGroup() as callers:
        for number in range(CALLERS):
            callers.create_task(load.run_caller(number))
        await load.progresses()
        for number, name in enumerate(plan, start=1):
            log_ends.append(dict(deploys.rows("SELECT id, last FROM ropewalk.logs WHERE service = 'bank'")))
            began_s = time.monotonic()
            await getattr(deploys, name)()
            await load.progresses()
            connections = _connections(deploys)
            assert max(connections.values()) <= CONNECTIONS_MAX, connections
            report(
                f"{number:2} {name}: {time.monotonic() - began_s:.0f} s, {len(load.replies)} payments, the longest "
                f"took {max(load.waits_s):.1f} s, retries {dict(load.retries)}, connections {connections}"
            )
            load.waits_s.clear()
            load.retries.clear()
        load.is_running = False
    return log_ends


def _connections(deploys):
    query = "SELECT application_name, count(*) FROM pg_stat_activity WHERE application_name LIKE 'web-%' GROUP BY 1"
    return dict(deploys.rows(query))


async def _check_books(deploys):
    """Compare all rows with the model, once the jobs and workflows have ended."""
    platform = deploys.platform
    ends_s = time.monotonic() + LIMIT_S / 2
    wait = Wait()
    while True:
        response = await platform.http.post(f"{platform.routed[0].url}/queries/books", json={})
        faults = [response.text]
        if response.status_code == 200:
            faults = differences(deploys.load.replies, response.json()["answer"], deploys.current.additions)
        if not faults:
            return
        assert time.monotonic() < ends_s, "\n".join(faults[:10])
        await wait.pause(1)


async def _check_cluster(deploys, log_ends):
    """Check that only the running instances are members, nothing needs attention, and the logs are trimmed."""
    platform = deploys.platform
    running = {each.folder.name for each in platform.routed}
    await until(lambda: deploys.members() == running, every_s=POLL_S)
    url = f"{platform.routed[0].url}/ops"
    wait = Wait("`ropewalk status --check` to pass")
    while await platform.run(deploys.current, "status", "--check", "--url", url):
        await wait.pause(1)
    oldest = "SELECT log, min(position) FROM ropewalk.records WHERE log > 0 GROUP BY log"
    wait = Wait(f"the logs to be trimmed through {log_ends}")
    while any(position <= log_ends.get(log, 0) for log, position in deploys.rows(oldest)):
        await wait.pause(1)


async def _check_restores(deploys):
    """Check the books in a restored dump of the database, and in a restore of the archive."""
    platform = deploys.platform
    from_dump = await deploys.copy_database()
    await platform.stop(platform.routed)
    from_archive = deploys.new_database()
    engine = f"{from_archive}?ephemeral=on&folder={quote(str(platform.folder / 'restore'))}"
    assert await platform.run(deploys.current, "restore", str(platform.archive), "--engine", engine) == 0
    platform.archive = None
    for url in from_dump, from_archive:
        assert await platform.run(deploys.current, "resume", "--engine", engine.replace(from_archive, url)) == 0
        platform.database_url = url
        instances = await deploys.start(deploys.current, count=1)
        await _check_books(deploys)
        await platform.stop(instances, signal.SIGKILL)
