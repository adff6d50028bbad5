"""The relay that a node runs for `--link`: it moves batches from PostgreSQL's outbox into the app.

    PostgreSQL      claim batch n, with a random token ─┐                ┌─► delete its entries
    the app                                             └─► apply it, ───┘
                                                            and store n and the token

After any crash the app is at the last claimed batch, or just before it while that is pending. Any other position
means that one side has lost history, or that this app is not the linked one. The relay then waits for an operator.
Only lost heartbeats need none: see `link.outbox`.

Promise:    each committed entry reaches the app once, even with two relays at a time.
            A call waits while a followed table may lack a change from before its commit.
            Findings quote no error, which might have a row or an address. The node's log does.
Checked by: tests/app/data_tools/link/test_relay.py
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from typing import Final

from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.data_tools.link.catch_up import LISTED_NS, LinkCatchUp
from ropewalk.app.data_tools.link.commit_pruning import prune_commits
from ropewalk.app.data_tools.link.database import open_database
from ropewalk.app.data_tools.link.ddl import capture_function
from ropewalk.app.data_tools.link.freeze import writable_tables
from ropewalk.app.data_tools.link.outbox import LinkOutbox, NotLinked, divergence_of, lacks_only_heartbeats, new_token
from ropewalk.app.data_tools.link.receiver import LinkReceiver
from ropewalk.app.data_tools.link.sources import SourceTable, catalog_versions, inspect_source, unfit_problem
from ropewalk.app.data_tools.link.start_checks import local_links
from ropewalk.app.data_tools.link.take_back import closed_tables
from ropewalk.app.data_tools.link.unfinished_work import report_unfinished_work, work_request_time
from ropewalk.app.database.limits import LINK_WHOLE_CHANGES
from ropewalk.app.database.transactions.link_gate import OUTDATED
from ropewalk.app.node.background.link_progress import begin_progress
from ropewalk.app.state_machine.followed_tables.messages import FollowedTable, LinkedCall
from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.errors import Rejected, RopewalkError, sentence
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.node.node import Node

LOG = logging.getLogger("ropewalk")

_POLL_S: Final = 0.02
_CHECK_S: Final = 1.0
"""The time between two looks at the catalog, and before a retry."""

_FAILURE_PATIENCE_S: Final = 3

_HEARTBEATS: Final = 2
"""Heartbeats after the last write. A partition reports a write before it is logged, so the first may precede it."""


async def run_link(url: str, tables: Mapping[str, FollowedTable], node: Node) -> None:
    """Relay an app's outbox until this is cancelled."""
    relay = _OutboxRelay(node, tables)
    with node.cluster.attention.watching(relay.findings):
        pruning = prune_commits(url, node, relay._progress)
        async with background_tasks(relay.catch_up.renew_leases(), relay.catch_up.confirm_calls(), pruning):
            while True:
                try:
                    await relay.catch_up.renew_all()
                    async with open_database(url) as database:
                        try:
                            await relay.run(outbox := LinkOutbox(database, link_schema(node.name)))
                        except NotLinked:
                            await relay.check_unlinked(outbox)
                            raise
                except RopewalkError as error:
                    relay.note_failure(error)
                    relay.catch_up.has_stopped |= isinstance(error, NotLinked)
                await asyncio.sleep(_CHECK_S)


async def wait_for_own_link(url: str, node: Node) -> None:
    """Wait while the app was never linked, and the database may be linked to other data. The relay reports that."""
    while not any(link.cursor.token for link in local_links(node)):
        try:
            async with open_database(url) as database:
                if not (await LinkOutbox(database, link_schema(node.name)).read()).token:
                    return
        except RopewalkError as error:
            if isinstance(error, NotLinked):
                return
        await asyncio.sleep(_CHECK_S)


class _OutboxRelay:
    def __init__(self, node: Node, tables: Mapping[str, FollowedTable]) -> None:
        self._node, self._app, self._tables = node, node.name, tables
        self._now_ns = node.cluster.attention.now_ns
        self._current_ns, self._progress = self._now_ns(), begin_progress(node)
        self.catch_up = LinkCatchUp(node, self._progress)
        self._receiver = LinkReceiver(node, self.catch_up)
        self._sources: dict[str, SourceTable] = {}
        self._outage: Finding | None = None
        self._logged = ""
        self._checked: dict[str, int] = {}
        """The `catalog_versions` from before the last complete check."""
        self._owes_batch = self._is_taking_back = False
        self._copies = 0
        self._last_writes: dict[int, int] = {}
        self._owed_heartbeats, self._next_heartbeat_s = 0, 0.0
        self._unfit: Mapping[str, int] | None = None
        self._unfrozen: dict[str, Finding] = {}
        self._exposed_ns: dict[str, int] = {}
        """The last time at which readers could see part of a bulk update, by table."""

    def findings(self) -> Iterator[Finding]:
        yield self._outage or Finding(
            "link",
            self._app,
            f"The link of {self._app} is behind.",
            "Calls wait for the copy of a table, or entries arrive faster than the app takes them.",
            "See `ropewalk link --status`.",
            self._current_ns,
            STALLED_S,
        )
        for name, source in self._sources.items():
            if source.risk:
                yield Finding.from_text("link", f"{self._app}/{name}", source.risk)
        yield from self._unfrozen.values()
        yield from map(self._bulk_finding, filter(self._was_exposed, self._exposed_ns))
        yield from self.catch_up.findings()

    def _was_exposed(self, table: str) -> bool:
        return self._now_ns() < self._exposed_ns.get(table, -LISTED_NS) + LISTED_NS

    def _bulk_finding(self, table: str) -> Finding:
        return Finding(
            "link",
            f"{self._app}/{table} bulk",
            f"Readers of the table {table} of {self._app} may have seen part of a transaction.",
            f"It has over {LINK_WHOLE_CHANGES:,} changes, so the link applies it in steps.",
            "If they must wait instead, remove the table's atomic=False. Or commit smaller transactions.",
        )

    def note_failure(self, error: RopewalkError) -> None:
        if isinstance(error, NotLinked) and any(link.cursor.token for link in local_links(self._node)):
            action = (
                "If you have taken a table back, stop the app now: its commands no longer reach that table. To keep "
                "the app without a link, start with --link off. Otherwise check --link, or run `ropewalk link "
                "MODULE:APP URL --resume`."
            )
            self._note_outage("has stopped.", "The database has no outbox for this app any more.", action)
        elif isinstance(error, NotLinked):
            self._note_outage("can't start.", str(error))
        else:
            reason = "It has lost its connection to PostgreSQL, or a request has failed."
            self._note_outage("is interrupted.", reason, "See the node's log. It keeps trying.", error)

    def _note_outage(self, problem: str, reason: str, action: str = "", error: RopewalkError | None = None) -> None:
        problem = f"The link of {self._app} {problem}"
        since_ns = self._outage.since_ns if self._outage else self._now_ns()
        patience_s = _FAILURE_PATIENCE_S if error else 0
        self._outage = Finding("link", self._app, problem, reason, action, since_ns, patience_s)
        if (text := f"{problem} {sentence(error) if error else f'{reason} {action}'}") != self._logged:
            LOG.warning("%s", text)
            self._logged = text

    async def run(self, outbox: LinkOutbox) -> None:
        await outbox.read()
        try:
            await self._receiver.read()
        except Rejected:
            self.catch_up.has_stopped = True
            raise
        self._owes_batch |= bool(self._receiver.moved_sources)
        functions, are_stored = [capture_function(outbox.schema, each) for each in self._tables.values()], False
        stored_report = None
        while True:
            agrees = await self._agree(outbox)
            self.catch_up.has_stopped = not agrees
            report = self._outage.text if self._outage and not agrees else ""
            if report != stored_report:
                await outbox.store_stop(stored_report := report)
            are_stored = agrees and (are_stored or await outbox.store_tables(functions, self._receiver.moved_sources))
            await self._check_freezes(outbox)
            await self._check_take_backs(outbox)
            if agrees and await self._check_tables(outbox):
                await self._report_unfit(outbox)
                await self._relay_for(outbox, _CHECK_S)
                if self._receiver.moved_sources:
                    await self._answer_take_back(outbox)
            else:
                await asyncio.sleep(_CHECK_S)
            before = outbox.head
            if await outbox.read() != before or self._receiver.state.is_paused:
                await self._receiver.read()

    async def check_unlinked(self, outbox: LinkOutbox) -> None:
        """Check the tables of a database without an outbox. A dump from before the link has no freeze."""
        if (await self._receiver.read()).token:
            await self.catch_up.mark_broken(sorted(each.name for each in self._tables.values()))
        await self._check_freezes(outbox)

    async def _agree(self, outbox: LinkOutbox) -> bool:
        """Return True if the sides share one history, after beginning one for a new or resumed link."""
        head, app = outbox.head, self._receiver.state
        divergence, is_new = divergence_of(head, app), not head.token and app.batch == 0
        moved = ", ".join(await outbox.moved_to_newer(app))
        await self.catch_up.mark_outdated(bool(moved))
        if moved:
            reason = f"{moved} has moved to newer data than this, so no command runs."
            self._note_outage("has stopped.", reason, OUTDATED)
            return False
        if (is_new or head.resumes) and not head.is_recreated:
            if app.is_paused:
                action = "If this is the right app, run `ropewalk resume`."
                self._note_outage("is waiting.", "The app was restored, and is held.", action)
                return False
            has_begun = head.is_pending and app.token == head.token
            if has_begun and not (await self._check_tables(outbox) and await self._deliver(outbox)):
                return False
            # The numbers tell older data from newer, so they must not go back with a restored database.
            await self._receiver.reset(batch := max(head.batch, app.batch), token := new_token())
            await outbox.restart(batch, token)
            self._unfit = None
        elif head.token and not app.token:
            reason = "The database is linked to an app with other data. This one is empty, or was never linked."
            action = "Check the folder or URL in --engine, and --link. If that data is lost, restore its backup."
            self._note_outage("has stopped.", reason, action)
            return False
        elif divergence:
            action = "If this is the right app, run `ropewalk link --resume`, which copies the followed tables again."
            self._note_outage("has stopped.", f"{divergence} Calls may be lost or repeated.", action)
            return False
        elif lacks_only_heartbeats(head, app):
            if head.is_pending:
                await outbox.acknowledge()
            await outbox.restart(app.batch, app.token)
        return True

    async def _check_tables(
        self, outbox: LinkOutbox, requested: Collection[str] = (), *, only_altered: bool = False
    ) -> bool:
        """Make the copies that are due or `requested`. Return False if the app lacks one that can't be made."""
        state = self._receiver.state
        if state.has_closed_tables and not (requested or state.uncopied):
            # A copy would show half of this transaction, which was checked before it began.
            return True
        versions = await catalog_versions(outbox.database, outbox.schema, self._sources.values())
        unaltered = dict(versions.items() & self._checked.items()) if only_altered and not requested else {}
        tables, self._checked = {name: each for name, each in self._tables.items() if name not in unaltered}, {}
        for name, table in tables.items():
            source, before = await inspect_source(outbox.database, outbox.schema, table), self._sources.get(name)
            self._sources[name] = source
            if source.risk and (before is None or before.risk != source.risk):
                LOG.warning("The link of %s: %s", self._app, source.risk)
            if source.problem and outbox.head.fingerprints.get(name):
                await outbox.store_fingerprint(name, "")
        if self._waits_for(self._receiver.state.uncopied):
            await self._hold_readers()
            return False
        gaps: dict[str, bool] = {}
        for name in tables:
            if (source := self._sources[name]).problem:
                continue
            has_gap = name in requested or await source.has_gap(outbox)
            if has_gap or name in self._receiver.state.uncopied:
                gaps[name] = has_gap
            elif source.fingerprint != outbox.head.fingerprints[name]:
                await outbox.store_fingerprint(name, source.fingerprint)
        # Another copy first waits for the delivered commands, which may wait for these tables.
        for name in sorted(gaps, key=lambda each: self._tables[each].name not in self.catch_up.broken_tables):
            await self._hold_readers(gaps, copying=name)
            await self._copy(outbox, self._sources[name], has_gap=gaps.pop(name))
        await self._hold_readers()
        self._checked = versions
        return True

    async def _hold_readers(self, due: Collection[str] = (), *, copying: str = "") -> None:
        """Let the readers of broken tables wait, and those of a copy. None stops waiting before a `due` copy."""
        held = {name for name, each in self._tables.items() if each.name in self.catch_up.broken_tables}
        held = self._receiver.atomic_sources & {*due, *self._receiver.state.uncopied} & {*held, copying}
        held |= {name for name, each in self._sources.items() if each.is_broken}
        await self.catch_up.mark_broken(sorted(self._tables[name].name for name in held))

    async def _check_freezes(self, outbox: LinkOutbox) -> None:
        """Report the moved tables that can have a second writer."""
        unfrozen = {
            name: Finding(
                "link",
                f"{self._app}/{name}",
                f"The table {name} has moved to {self._app}, but PostgreSQL accepts writes to it.",
                "It is not frozen, and neither side sees the other's changes.",
                "Check it for new writes, then freeze or drop it. If you have taken it back, stop the app now.",
            )
            for name in await writable_tables(outbox.database, self._receiver.moved_sources)
        }
        for name in sorted(unfrozen.keys() - self._unfrozen.keys()):
            LOG.warning("%s", unfrozen[name].text)
        self._unfrozen = unfrozen

    async def _check_take_backs(self, outbox: LinkOutbox) -> None:
        closed = await closed_tables(outbox.database, self._app, self._receiver.moved_tables)
        self._is_taking_back = not all(closed.values())
        await self.catch_up.close_tables(closed)

    async def _answer_take_back(self, outbox: LinkOutbox) -> None:
        """Report the unfinished work, which also confirms that the tables locked before the request are closed."""
        if asked_at := await work_request_time(outbox):
            await self._check_take_backs(outbox)
            if await self.catch_up.has_closed_tables():
                await report_unfinished_work(self._node, outbox, asked_at)

    async def _report_unfit(self, outbox: LinkOutbox) -> None:
        """Log a table's first unfit rows, without the reasons, which may quote values."""
        if (unfit := self._receiver.state.unfit_rows) == self._unfit:
            return
        await outbox.store_unfit_rows(unfit)
        for name in sorted(unfit.keys() - (self._unfit or {}).keys()):
            LOG.warning("The link of %s: %s", self._app, unfit_problem(name, unfit[name]))
        self._unfit = unfit

    def _waits_for(self, names: Collection[str]) -> bool:
        if broken := [name for name in names if self._sources[name].problem]:
            self._note_outage("is waiting.", f"Calls stay in the outbox until {', '.join(broken)} can be copied.")
        return bool(broken)

    async def _relay_for(self, outbox: LinkOutbox, duration_s: float) -> None:
        clock = asyncio.get_running_loop().time
        ends_s = clock() + duration_s
        while clock() < ends_s and not self._receiver.state.uncopied:
            asked_s, asked_ns, age_s = clock(), self.catch_up.now_ns(), await outbox.oldest_age_s()
            has_time = age_s is None or 0 < age_s < asked_s - self.catch_up.began_s
            if has_time and not self._receiver.state.has_closed_tables:
                await self.catch_up.advance(asked_ns - int((age_s or 0) * 1e9))
            self._progress.current_s = asked_s - (age_s or 0)
            self._current_ns = int(max(self._current_ns, self._now_ns() - (age_s or 0) * 1e9))
            # During a take-back, calls stay in the outbox: it may yet roll back.
            may_claim = not outbox.head.is_pending and not self._is_taking_back
            # Even an empty batch exposes a later restore to a time before a copy or a move.
            if (age_s is not None or self._owes_batch or outbox.head.open_transaction) and may_claim:
                await outbox.claim()
                self._owes_batch = False
            elif may_claim:
                await self._claim_due_heartbeat(outbox, clock())
            if not outbox.head.is_pending:
                await asyncio.sleep(_POLL_S)
            elif not await self._deliver(outbox, is_first_try=may_claim):
                await asyncio.sleep(_CHECK_S)
                return
            self._outage, self._logged, self._progress.progressed_s = None, "", clock()

    async def _claim_due_heartbeat(self, outbox: LinkOutbox, now_s: float) -> None:
        if (writes := self.catch_up.last_writes) != self._last_writes and self._receiver.moved_sources:
            self._last_writes, self._owed_heartbeats = writes, _HEARTBEATS
        if self._owed_heartbeats and now_s >= self._next_heartbeat_s:
            await outbox.claim_heartbeat()
            self._owed_heartbeats, self._next_heartbeat_s = self._owed_heartbeats - 1, now_s + _CHECK_S

    async def _deliver(self, outbox: LinkOutbox, *, is_first_try: bool = False) -> bool:
        """Deliver the pending batch. Return False if it must wait for a table."""
        (entries, bounds, requested), receiver, copies = await outbox.entries(), self._receiver, self._copies
        # The batch's transactions have committed, so the catalog shows any change of theirs that fired no trigger.
        if not await self._check_tables(outbox, requested, only_altered=True):
            return False
        if self._copies != copies:
            entries, bounds, _ = await outbox.entries()
        if outdated := [
            name
            for name, each in self._sources.items()
            if each.has_other_names(entries) or each.has_lost_partition(entries)
        ]:
            if not await self._check_tables(outbox, outdated):
                return False
            entries, bounds, _ = await outbox.entries()
        # A large transaction may have calls further on, and must not wait with closed tables.
        may_call = outbox.head.open_transaction or any(isinstance(entry, LinkedCall) for entry in entries)
        if may_call and not receiver.state.has_closed_tables and self._waits_for(self._tables):
            return False
        await receiver.deliver(outbox.head.batch, outbox.head.token, entries, bounds, is_first_try)
        while receiver.exposed_tables:
            if not self._was_exposed(table := receiver.exposed_tables.pop()):
                LOG.warning("%s", self._bulk_finding(table).text)
            self._exposed_ns[table] = self._now_ns()
        await outbox.acknowledge()
        self.catch_up.note_batch(entries)
        return True

    async def _copy(self, outbox: LinkOutbox, source: SourceTable, *, has_gap: bool) -> None:
        name, self._outage = source.table.source, None

        async def pages() -> AsyncIterator[list[bytes]]:
            if has_gap:
                # Waiting changes may be older than one that no trigger saw. By now, the app knows that it lacks them.
                await outbox.discard_changes(name)
            async for page in source.pages(outbox.database):
                yield page

        LOG.info("The link of %s is copying %s.", self._app, name)
        try:
            await self._receiver.copy(name, pages(), source.column_types, source.enum_labels)
            await outbox.store_fingerprint(name, source.fingerprint)
        except RopewalkError:
            self.catch_up.failing_since_s = min(self.catch_up.failing_since_s, asyncio.get_running_loop().time())
            raise
        self._owes_batch, self._copies, self.catch_up.failing_since_s = True, self._copies + 1, math.inf
