"""The hold on restored or copied data, as one process follows it.

    held ──`ropewalk resume`──► requested ──no original answers in the archive──► resuming
    resuming ──the archive is marked──► work begins ──timers are released──► running

The state is stored (`storage.local.identity`), and only the processes of held data poll it. Each of them takes all
steps, which are idempotent. So a resumption also works while no node runs, and survives a crash.

Promise:    held data begins no background work, except what its own reads need. Resumed data begins none before its
            archive has disowned the original.
Not given:  holding the timers inside a `Service`, which decides that by `core.restores`.
Checked by: tests/startup/test_copies.py, tests/cli/test_replaced_data.py,
            tests/app/callables/jobs/test_restored_work.py
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.core.attention import Finding
from ropewalk.errors import NotAccepted, Rejected, RopewalkError, sentence
from ropewalk.host.system import now_ns
from ropewalk.storage.local.identity import (
    DataIdentity,
    DataRecord,
    Hold,
    IdentityRegister,
    MemoryRegister,
    identify,
    located,
    requested,
    resumed,
    update_record,
)

LOG = logging.getLogger("ropewalk")

_POLL_S: Final = 1.0

HELD_KINDS: Final = frozenset(
    {
        "after_archive",
        "archive",
        "jobs",
        "link",
        "mirror",
        "reader",
        "retrying",
        "sites",
        "subscriber",
        "timers",
        "webhook",
        "workflow",
    }
)
"""The kinds of findings about work that waits because of the hold."""

_WAITING: Final = "Its jobs, workflows, timers, webhooks, Kafka topics, archive, link and mirror wait."
_RESUME: Final = "If it replaces the original, run `ropewalk resume`."
_COPY_OPTIONS: Final = "--copy, `copy=True` and ROPEWALK_COPY"
_ORIGINAL_RUNS: Final = (
    "The original still runs, and writes to the same archive. A resumption would end it, so this data stays held. "
    "To try this copy's work, start it without the archive, and resume it then. To replace the original, stop that "
    "first, or run `ropewalk resume --force`."
)


class DataHold:
    """One process's view of its data's identities and hold. Background work waits for `released`."""

    def __init__(self, node_name: str) -> None:
        self.identities: Mapping[str, DataIdentity] = {}
        self.released = asyncio.Event()
        self.released.set()
        self.is_copy = False
        """True if the process has the option `copy`, and so stays held for as long as it runs."""
        self.has_archive = False
        self.mark_archive: Callable[[str], Awaitable[None]] | None = None
        """Set by the archiver: makes the archive disown all data that lacks a claim."""
        self.ask_original: Callable[[], Awaitable[bool]] | None = None
        """Set by the archiver: returns True if another deployment still writes to the archive."""
        self.on_release: list[Callable[[], None]] = []
        self.timer_releases: list[Callable[[], Awaitable[bool]]] = []
        """Functions that end the holds in the logs of apps, and return whether there was one."""
        self._node_name = node_name
        self._register: IdentityRegister = MemoryRegister()
        self._names: Collection[str] = ()
        self._hold: Hold | None = None
        self._is_resuming = False
        self._failure = ""
        self._advancing = asyncio.Lock()

    @property
    def is_held(self) -> bool:
        """True while this process begins no background work."""
        return not self.released.is_set()

    @property
    def is_requested(self) -> bool:
        """True from `ropewalk resume` until a process has asked whether the original runs."""
        return self._hold is not None and self._hold.is_resume_requested

    async def load(self, register: IdentityRegister | None, names: Collection[str], *, is_copy: bool) -> DataRecord:
        """Read and return the record of these services, before any of them starts."""
        self._register, self._names, self.is_copy = register or self._register, names, is_copy
        record = DataRecord() if register is None else await identify(register, names)
        self._take(record)
        if is_copy or self._hold is not None or self._is_resuming:
            self.released.clear()
        return record

    async def store_copy(self) -> None:
        """Hold the data in later starts too, which may lack the option `copy`."""
        hold = Hold("copied", now_ns())

        def held(record: DataRecord) -> DataRecord:
            record = requested(record, self._names, is_requested=False)
            return record.changing(self._names, lambda each: each if each.hold else each.held(hold))

        self._take(await update_record(self._register, held))

    def findings(self) -> Iterator[Finding]:
        """Yield the finding that says why the data is held, and what to do."""
        if self.is_copy:
            action = f"If it replaces the original, start without {_COPY_OPTIONS}, and run `ropewalk resume`."
            yield Finding("copy", self._node_name, "This node serves a copy.", _WAITING, action, is_notice=True)
        elif self._failure and (self._hold is None or self.is_requested):
            problem = "The resumption of this data has not finished."
            yield Finding("held", self._node_name, problem, self._failure, "The node keeps trying.")
        elif self._hold is not None:
            problem = f"This data was {self._hold.cause}, and is held."
            reason = f"{_WAITING} So do writes, since the archive would lack them." if self.refusal() else _WAITING
            reason = f"{self._hold.evidence} {reason}".lstrip()
            action = f"{_RESUME} For a drill or a staging system, start it with --copy or `copy=True`."
            yield Finding("held", self._node_name, problem, reason, action, self._hold.since_ns)

    def refusal(self) -> str:
        """Return the reason why no write is accepted now, or an empty text."""
        if not (self.has_archive and self.is_held) or (self._hold is not None and self._hold.takes_writes):
            return ""
        return (
            f"This data is held, so its archive would lack this write. Nothing was changed. {_RESUME} To take writes "
            "before that, start without the archive. For a drill, start with --copy or `copy=True`."
        )

    async def resume(self, *, force: bool = False) -> bool:
        """End the hold on all nodes, and return whether there was one. The other processes follow within seconds.

        Raises Rejected if the original still writes to the same archive, unless `force` is set.
        """
        if self.is_copy:
            raise Rejected(f"This node serves a copy. Start it without {_COPY_OPTIONS}, and resume it then.")
        was_held, change = self.is_held, resumed if force else requested
        await update_record(self._register, lambda record: change(located(record, self._register), self._names))
        await self.advance()
        if self._failure:
            raise NotAccepted(f"The resumption has not finished, and the node keeps trying. {self._failure}")
        if self._hold is not None:
            raise Rejected(_ORIGINAL_RUNS)
        # Data that 0.9.0 has restored with --hold-timers has only the holds in its logs.
        return await self._release_timers() or was_held

    async def follow(self) -> None:
        """Poll the stored state until the data runs."""
        while not self.is_copy and (self.is_held or self._is_resuming):
            await asyncio.sleep(_POLL_S)
            await self.advance()

    async def advance(self) -> None:
        """Take the steps of a resumption that has been stored. A failure is reported among the `findings`."""
        async with self._advancing:
            try:
                if not self.is_copy and (self.is_held or self._is_resuming):
                    await self._advance()
                self._failure = ""
            except RopewalkError as error:
                self._failure = sentence(error)

    async def _advance(self) -> None:
        self._take(record := await identify(self._register, ()))
        if self.is_requested:
            if self.has_archive and self.ask_original is None:
                return
            self._take(record := await self._decide_request())
        if self._hold is not None or record.services.keys().isdisjoint(self._names):
            return
        resuming = [each for each in record.of(self._names) if each.is_resuming]
        if resuming and self.has_archive:
            if self.mark_archive is None:
                return
            await self.mark_archive(resuming[0].claims[-1])
        if self.is_held:
            self.released.set()
            for release in self.on_release:
                release()
        if resuming:
            await self._release_timers()
            self._take(await update_record(self._register, self._finished))

    async def _decide_request(self) -> DataRecord:
        """Grant or drop the request to resume. Of several processes that ask the original, the first decides."""
        is_refused = self.ask_original is not None and await self.ask_original()

        def decided(record: DataRecord) -> DataRecord:
            if not any(each.hold and each.hold.is_resume_requested for each in record.of(self._names)):
                return record
            if not is_refused:
                return resumed(record, self._names)
            LOG.warning("%s", _ORIGINAL_RUNS)
            return requested(record, self._names, is_requested=False)

        return await update_record(self._register, decided)

    def _finished(self, record: DataRecord) -> DataRecord:
        return record.changing(self._names, lambda each: replace(each, is_resuming=False))

    async def _release_timers(self) -> bool:
        were_held = [await release() for release in self.timer_releases]
        return any(were_held)

    def _take(self, record: DataRecord) -> None:
        self.identities = {name: each.identity for name, each in record.services.items() if name in self._names}
        self._hold = next((each.hold for each in record.of(self._names) if each.hold), None)
        self._is_resuming = any(each.is_resuming for each in record.of(self._names))
