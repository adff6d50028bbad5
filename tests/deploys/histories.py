"""A seed's deploys, skips, rollbacks, hotfixes, splits, restores and kills during a pass, checked against a model.

A real node runs in virtual time, with a worker and a client of other releases. The client speaks HTTP in memory.
Each value must be right, or be refused for a reason that the model knows. At the end, all work must have run.
"""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, field, replace
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.client import remote
from ropewalk.app.node.preflight.jobs import unended_runs
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.http.application import Edge
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.http.clients import transport
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, seeded, virtual_loop
from tests.deploys.releases import Program, Release, releases
from tests.runtime.partition.test_leader import seconds_pass
from tests.support import patient_httpx as httpx
from tests.support.splitting import split

RELEASES, STARTS, CALLS, IDS = 6, 6, 12, range(6)
CARDS = 10
REFUSED = object()


@dataclass
class Model:
    """The state in a backup. `versions` has each order's values, oldest first, and None for a deletion."""

    versions: dict = field(default_factory=lambda: {each: [None] for each in IDS})
    tables: dict = field(default_factory=dict)
    replies: dict = field(default_factory=dict)
    waiting: set = field(default_factory=set)
    deployed: set = field(default_factory=set)
    is_rolled_back: bool = False
    cards: dict = field(default_factory=dict)
    """Each card's uses, and its tags by their identities."""
    hotfixes: set = field(default_factory=set)
    unreadable: set = field(default_factory=set)
    """The orders with an earlier version whose member a hotfix has removed."""
    newest: Release | None = None
    running: Release | None = None

    def deploy(self, release):
        """Give the cards the tags that they lack. A migration first reads them as the newest release did."""
        migrates = self.newest is not None and release.card_migrations > self.newest.card_migrations
        for tag in (*self.newest.tags, *release.tags) if migrates else release.tags:
            for card in self.cards.values():
                card.setdefault(tag.identity, tag.default)
        self.is_rolled_back = release.number < max(self.deployed, default=0)
        if not self.is_rolled_back:
            self.newest = release
        self.running = release
        self.deployed.add(release.number)

    def add_hotfix(self, hotfix):
        """Note what a hotfix may remove, as any new release may: the members that no row uses."""
        self.hotfixes.add(hotfix)
        for id_, values in self.versions.items():
            if any(each and each["state"] >= hotfix.members for each in values):
                self.unreadable.add(id_)


class DeployHistory:
    def __init__(self, seed):
        self.seed, self.random, self.partitions = seed, Random(seed), (1, 4)[seed % 2]
        self.cards = Random(f"cards {seed}")
        self.releases = releases(self.random, self.cards, RELEASES)
        self.kills, self.hotfixes = Random(f"kills {seed}"), Random(f"hotfixes {seed}")
        self.engine, self.model, self.backup = MemoryEngine(), Model(), None
        self.tickets, self.sent = count(), {}
        self.trace, self.violations, self.totals = [], [], Counter()

    def run(self):
        """Return the violations."""
        with seeded(self.seed):
            run_virtual(self.play())
        return self.violations

    def note(self, kind, detail=""):
        self.totals[kind] += 1
        self.trace.append(f"{virtual_loop().time():6.1f} {kind}: {detail}")

    def require(self, holds, violation):
        if not holds:
            self.violations.append(violation)
            self.note("VIOLATION", violation)

    # Deploys.

    async def play(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("time.time_ns", virtual_loop().now_ns)
            patch.setattr(migrations, "BACKFILL_ROWS", 1)
            patch.setattr(migrations, "INDEX_BUILD_ROWS", 2)
            number = 0
            for _ in range(STARTS):
                await self.start(self.releases[number], self.serve)
                while self.model.is_rolled_back and self.hotfixes.random() < 0.5:
                    await self.start(replace(self.model.running, hotfix=next(self.tickets) + 1), self.serve)
                if self.backup and self.random.random() < 0.2:
                    (self.engine, self.model), self.backup = self.backup, None
                    self.note("restores")
                number = self.release_after(number)
            await self.start(self.releases[-1], self.finish)

    def release_after(self, number):
        newest, draw = max(self.model.deployed), self.random.random()
        level = [each for each in self.releases[:newest] if each.migrations == self.releases[newest].migrations]
        earlier = sorted(self.model.deployed & {each.number for each in level} - {number})
        if earlier and draw < (0.7 if number == newest else 0.3):
            return self.random.choice(earlier)
        if draw > 0.85:
            return self.random.randrange(newest + 1)
        return min(RELEASES - 1, newest + self.random.choice([1, 1, 1, 2, int(number == newest)]))

    async def start(self, release, work):
        newest = self.releases[max(self.model.deployed, default=0)]
        is_behind = len(release.migrations) < len(newest.migrations)
        is_unknown = release.number < newest.number and release.number not in self.model.deployed
        is_hotfix = self.model.is_rolled_back and bool(is_unknown or release.hotfix)
        # A hotfix may lack the later fields, but no later table, function or member that is in use.
        lacks_more = any(getattr(release, each) != getattr(newest, each) for each in ("tables", "work", "members"))
        may_be_refused = is_behind or is_unknown or (is_hotfix and lacks_more)
        if self.model.deployed and not may_be_refused and self.kills.random() < 0.6:
            await self.kill_during_pass(release)
        self.server, self.works = Program(release, self.report), work == self.finish or self.random.random() < 0.5
        async with AsyncExitStack() as stack:
            options = {"partitions": self.partitions, "work": self.works, "clock_ns": virtual_loop().now_ns}
            try:
                self.node = await stack.enter_async_context(self.server.app.open(self.engine, **options))
            except Rejected as refusal:
                self.note("refused starts", f"{release.number}: {refusal}")
                self.require(may_be_refused, f"Release {release.number} must start: {refusal}")
                return
            step = release.number - newest.number
            kind = "rollbacks" if step < 0 else "skips" if step > 1 else "deploys"
            self.note("hotfixes" if is_hotfix else kind, release.number)
            is_lacking = is_unknown and (release.fields, release.members) != (newest.fields, newest.members)
            self.require(not is_behind and (is_hotfix or not is_lacking), f"Release {release.number} must not start.")
            self.model.deploy(release)
            # The schema's history can't tell a hotfix from a later start of the release that it has fixed.
            if is_hotfix or any(each.number == release.number for each in self.model.hotfixes):
                self.model.add_hotfix(release)
            await self.use_cards()
            await work()

    async def use_cards(self):
        """Add or change two cards from any partition. Then compare all cards and their versions with the model."""
        tags = self.server.release.tags
        for id_ in self.cards.sample(range(CARDS), 2):
            await self.server.use_card.call(self.cards.randrange(CARDS), id_)
            self.model.cards.setdefault(id_, {"uses": 0} | {each.identity: each.default for each in tags})[
                "uses"
            ] += 1
        actual = await self.server.card_versions.call(["uses", *(each.name for each in tags)])
        expected = {
            id_: [
                [uses, *(card[each.identity] for each in tags)]
                for uses in (card["uses"], *range(card["uses"], 0, -1))
            ]
            for id_, card in self.model.cards.items()
        }
        self.totals["changed defaults"] += sum(
            card[each.identity] != each.default for card in self.model.cards.values() for each in tags
        )
        self.require(actual == expected, f"The cards are {actual}, not {expected}.")

    async def kill_during_pass(self, release):
        """Start a release, and keep the engine as it was at one step of its pass. The node shuts down on a copy."""
        engine, backfilled = self.engine, migrations.backfilled
        steps_left = self.kills.randint(2, 5)

        def step(*arguments, **options):
            nonlocal steps_left
            steps_left -= 1
            if not steps_left:
                self.note("kills during a pass", release.number)
                self.engine = MemoryEngine()
                self.engine._opened = deepcopy(engine._opened)
            return backfilled(*arguments, **options)

        self.server = Program(release, lambda *run: self.engine is engine and self.report(*run))
        options = {"partitions": self.partitions, "work": False, "clock_ns": virtual_loop().now_ns}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(migrations, "backfilled", step)
            async with self.server.app.open(engine, **options):
                await seconds_pass(0.3)

    async def serve(self):
        other = Program(self.releases[self.random.choice(sorted(self.model.deployed))], self.report)
        self.note("workers and clients", other.release.number)
        async with connected(other.app, self.node), running_jobs(self.node, kinds_of(other.app.code)):
            for _ in range(CALLS):
                operation = self.random.choice([self.save, self.send] * 3 + [self.visit, self.use_row, self.add] * 2)
                await operation(self.random.choice([self.server, self.server, other]), self.random.choice(IDS))
            await seconds_pass(1)
            for replica in self.node.replicas:
                replica.partition.machine.check()
            if self.random.random() < 0.1:
                self.note("splits")
                await split(self.node, partitions=len(self.node.partitions) + 1)
            if self.backup is None and self.random.random() < 0.3:
                async with open_backup(self.node) as backup:
                    self.backup = MemoryEngine(), deepcopy(self.model)
                    await restore(backup.frames(), self.backup[0], on_part=len)
            # It may still be on its way at the next start.
            await self.send(self.server, 0)

    async def finish(self):
        for _ in range(90):
            await seconds_pass(1)
            if not self.model.waiting and not self.unended_runs():
                break
        await seconds_pass(1)
        self.require(not (runs := self.unended_runs()), f"Runs have not ended: {runs}")
        self.require(not self.model.waiting, f"The work {sorted(self.model.waiting)} has not run.")
        # Failed attempts stay listed for a while after their work has run.
        entries = [each.text for each in health_of(self.node).attention if each.kind != "errors"]
        self.require(not entries, f"{entries}")
        rows = [each[-1] for each in self.model.versions.values() if each[-1]]
        self.compare_all("the index", sorted(await self.server.listed.call(), key=lambda each: each.id), rows)
        for name, values in self.model.tables.items():
            self.compare_all(name, await getattr(self.server, f"all_{name}").call(), values)
        for id_, values in self.model.versions.items():
            if id_ not in self.model.unreadable:
                self.compare_all("a history", (await self.server.versions.call(id_))[::-1], values[1:])
        for replica in self.node.replicas:
            replica.partition.machine.check()

    def unended_runs(self):
        return list(
            unended_runs([self.node.companions["shop-workflows"].replicas[0].partition.machine], with_stuck=True)
        )

    # Calls.

    def draw(self, program, id_):
        """Return a value of a program's order. Some fields have their defaults."""
        draw, release = self.random.randrange, program.release
        value = {"id": id_, "visits": next(self.tickets) * 100, "amount": draw(1, 99), "state": draw(release.members)}
        return value | {each: draw(100, 999) if draw(3) else each for each in sorted(release.identities)}

    async def save(self, caller, id_):
        value, before = self.draw(caller, id_), self.model.versions[id_][-1]
        known = self.server.release.identities
        resets = any((before or {}).get(each, each) != each for each in known - caller.release.identities)
        if (
            await self.call(caller, "save", caller.order(value), gives=value, reads=before, resets=resets)
            is not REFUSED
        ):
            self.require(not resets, f"Release {caller.release.number} has reset a field of {before}.")
            kept = {key: each for key, each in (before or {}).items() if type(key) is int and key not in known}
            self.model.versions[id_].append(kept | {key: each for key, each in value.items() if each != key})

    async def visit(self, caller, id_):
        """Change a row from any partition, or repeat an earlier such call."""
        if self.model.replies and self.random.random() < 0.5:
            key, value = self.random.choice(list(self.model.replies.items()))
            reply = await self.call(caller, "visit", key, value["id"], key=key, gets=value, is_retry=True)
        elif (before := self.model.versions[id_][-1]) and before["state"] < caller.release.members:
            key, value = next(self.tickets), before | {"visits": before["visits"] + 1}
            reply = await self.call(caller, "visit", key, id_, key=key, reads=before, gets=value)
            if reply is not REFUSED:
                self.model.versions[id_].append(value)
                value = self.model.replies[key] = self.as_served(value)
        else:
            return
        if reply is not REFUSED:
            self.compare("a reply", caller, reply, value, via=self.server)

    async def use_row(self, caller, id_):
        if (value := self.model.versions[id_][-1]) is None:
            return
        if self.random.random() < 0.2:
            if await self.call(caller, "remove", id_, reads=value) is not REFUSED:
                self.model.versions[id_].append(None)
        elif (row := await self.call(caller, "load", id_, reads=value, gets=value)) is not REFUSED:
            self.compare("a row", caller, row, value, via=self.server)

    async def add(self, caller, _):
        if names := [each for each in caller.release.tables if each in self.server.release.tables]:
            name, value = self.random.choice(names), self.draw(caller, next(self.tickets))
            if (
                await self.call(caller, f"add_{name}", value["id"], caller.order(value).price, gives=value)
                is not REFUSED
            ):
                self.model.tables.setdefault(name, []).append(value)

    async def send(self, caller, id_):
        name, ticket = self.random.choice(self.server.release.work), next(self.tickets)
        value = self.sent[ticket] = self.draw(caller, id_)
        self.model.waiting.add(ticket)
        arguments = name, ticket, caller.order(value), self.random.randrange(6)
        if await self.call(caller, "send", *arguments, gives=value) is REFUSED:
            self.model.waiting.remove(ticket)

    async def call(
        self, caller, name, *arguments, key=None, gives=None, reads=None, gets=None, is_retry=False, resets=False
    ):
        """Return a call's result, or REFUSED. It `gives` a value, `reads` a stored one, and `gets` one back."""
        own, server = caller.release, self.server.release
        is_newer = gives and loses(server, gives)
        options = {"deadline_s": 0.2 if is_newer else 5} | ({} if key is None else {"key": str(key)})
        self.note("calls", f"release {own.number}: {name}{arguments}")
        try:
            return await getattr(caller, name).using(**options).call(*arguments)
        except (RopewalkError, AppUsageError) as error:
            self.note("refused calls", repr(error))
            code = error.code if isinstance(error, Refuse) else ""
            is_expected = (
                (is_newer and isinstance(error, NotAccepted))
                or (reads and reads["state"] >= server.members and "only a later release" in str(error))
                or (resets and code == "outdated_caller")
                or (gets and own.unit != server.unit and code == "outdated_caller")
                or (gets and gets["state"] >= own.members and "`state`" in str(error))
                or (is_retry and (loses(server, gets) or own.unit != server.unit) and code == "result_outdated")
            )
            self.require(is_expected, f"{name} of release {own.number} on {server.number} raised {error!r}")
            return REFUSED

    # Comparisons.

    def as_served(self, value):
        known = self.server.release.identities
        return {key: each for key, each in value.items() if type(key) is str or key in known}

    def report(self, program, ticket, order):
        value = self.sent[ticket]
        self.note("runs" if program is self.server else "runs of other workers", ticket)
        self.model.waiting.discard(ticket)
        current = {key: each for key, each in value.items() if key not in self.server.release.dropped}
        self.require(not loses(program.release, current), f"Release {program.release.number} ran {ticket}: {value}")
        self.compare(f"the work {ticket}", program, order, value)

    def compare(self, where, program, row, value, via=None):
        """Compare the fields that a program has, unless they are dropped, or unknown to the server it read `via`."""
        self.totals["values"] += 1
        for key, actual in program.value_of(row).items():
            is_lost = key in self.server.release.dropped or (via and key not in via.release.identities)
            expected = (value.get(key, key), *([key] if is_lost and type(key) is int else []))
            self.require(actual in expected, f"Release {program.release.number} read {row} in {where}, not {value}.")

    def compare_all(self, where, rows, values):
        self.require([*map(bool, rows)] == [*map(bool, values)], f"{where} has {rows}, not {values}.")
        for row, value in zip(rows, values, strict=False):
            if row and value:
                self.compare(where, self.server, row, value)


def loses(release, value):
    """Return True if a value has a member, or a field other than its default, that a release doesn't know yet."""
    unknown = {key for key in value if type(key) is int} - release.identities - {*release.dropped}
    return value["state"] >= release.members or any(value[key] != key for key in unknown)


@asynccontextmanager
async def connected(app, node):
    """Do as `app.connect` does, but on this loop and without a socket."""
    edge, opened = httpx.ASGITransport(Edge(node)), []

    def on_this_loop(opening, **_):
        opened.append(opening())
        return SimpleNamespace(resource=lambda: handoff, close=lambda: None)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(remote, "BackgroundLoop", on_this_loop)
        patch.setattr(transport, "is_plain", lambda _: False)
        patch.setattr(transport, "is_direct", lambda _: False)
        patch.setattr(
            transport, "async_http_client", lambda url, **_: httpx.AsyncClient(transport=edge, base_url=url)
        )
        with app.connect("http://localhost"):
            async with opened[0] as handoff:
                yield
