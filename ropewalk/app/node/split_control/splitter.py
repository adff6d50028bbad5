"""Starts or cancels an app's split from any node, and reports its progress.

Promise:    a request is refused before anything changes, and repeating it starts no second split.
Checked by: tests/cli/test_online_split.py
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, Literal, cast

import msgspec

from ropewalk.app.callables.calls.load import SIGNIFICANT_RUNS
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.messages import Call, value_in
from ropewalk.app.database.store.schema import WAITING
from ropewalk.app.errors import Refuse
from ropewalk.app.node.split_control.sizes import child_bytes, key_bytes
from ropewalk.app.node.split_control.tenant_keys import readings_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.splits.protocol import COORDINATOR, SplitStage
from ropewalk.app.state_machine.splits.requests import CANCEL_CALL, begin_call
from ropewalk.app.state_machine.splits.resharder import SplitProgress
from ropewalk.core.callers import Caller
from ropewalk.core.machine import NO_ID
from ropewalk.core.partitioning import PartitionMap, log_name, map_of, partition_of
from ropewalk.errors import NotAccepted, Rejected, sentence
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.pipeline import request_for
from ropewalk.runtime.cluster.scale_out import measured_costs
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.node.split_preflight import check_headroom
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.online_split import SplitPlan, SplitRequest, SplitStatus
from ropewalk.storage.ports.read_levels import STRONG

_ANSWER_S: Final = 3.0
"""How long a partition may take to report before it counts as down."""

_INSPECTED_MAX: Final = 32
"""How many partitions are asked at once."""

_DELIVERY_S: Final = 5.0
"""How long another service may accept no message before a split is refused. It outlasts a failover."""

_POLL_S: Final = 0.1

_LOSS_REPORTED: Final = 0.05
"""A smaller loss of capacity is within the error of its estimate."""


class _Report(msgspec.Struct, frozen=True):
    """A leader's state. `undelivered` has the number of the first waiting message for each other service's log."""

    map: PartitionMap
    progress: SplitProgress
    obstacles: Sequence[str]
    undelivered: Mapping[str, int] = {}
    is_cancelled: bool = False
    spanning_share: float = 0.0


class AppSplitter:
    """An app's `Splitter`."""

    def __init__(self, code: Registry, node: Node) -> None:
        self._code, self._node, self.service = code, node, node.name

    async def begin(self, request: SplitRequest, caller: Caller | None) -> SplitPlan:
        """Start a split, unless it is running or done. Raises Rejected, with the cause, before anything changes."""
        node = self._node
        members = await node.cluster.living_members()
        report = await self._report(COORDINATOR)
        await node.refresh_topology()
        before, running = report.map, report.progress.target
        if report.progress.stage is SplitStage.CANCEL:
            raise Rejected(f"A split of {node.name} is being cancelled. Follow that with `ropewalk split --cancel`.")
        key, warnings = await self._key(request, before)
        if plan := self._earlier(report, request.partitions, key):
            return plan
        if running is not None:
            raise Rejected(
                f"{node.name} is already being split into {running.partitions} partitions, and only one split runs "
                "at a time. Wait until it has ended, or cancel it with `ropewalk split --cancel`."
            )
        after = before.grown(request.partitions or 0) if key is None else before.with_pinned(key)
        await self._check_deliveries(before.partitions)
        disk_bytes = await check_headroom(node, members, await child_bytes(node, before, after, key))
        down = {each.name for each in node.cluster.silent} - {each.name for each in members}
        warnings += [f"{name} is down, so its disk was not checked." for name in sorted(down)]
        if key is None:
            hosts = [each.node or each.name for each in members if not each.drained]
            warnings += _capacity_warnings(before.partitions, after.partitions, hosts, report.spanning_share)
        if not request.dry_run:
            call = begin_call(partitions=after.partitions, key=key)
            try:
                is_planned = int(await self._submit(call, caller)) == after.partitions
            except Refuse as refusal:
                if refusal.code == "may_not":
                    raise
                is_planned = False
            if not is_planned:
                # Another request came first, perhaps an equal one.
                return await self.begin(request, caller)
        state: Literal["possible", "started"] = "possible" if request.dry_run else "started"
        own = None if key is None else before.partitions
        return SplitPlan(node.name, state, after.partitions, own, disk_bytes, warnings)

    async def cancel(self, caller: Caller | None) -> bool:
        """Cancel the split, or return False if it is cancelled. Raises Rejected if none runs, or it has switched."""
        try:
            if await self._submit(CANCEL_CALL, caller) == b"true":
                return True
        except Refuse as refusal:
            if refusal.code == "may_not":
                raise
            raise Rejected(refusal.detail) from refusal
        if not (await self._report(COORDINATOR)).is_cancelled:
            raise Rejected(f"{self.service} is not being split. A split that has ended can't be undone.")
        return False

    async def _submit(self, call: Call, caller: Caller | None) -> bytes:
        answers = await self._node.submit([request_for(NO_ID, msgspec.msgpack.encode(call), caller)])
        return value_in(answers.replies[0] or b"")

    async def _check_deliveries(self, partitions: int) -> None:
        """Raise NotAccepted if another service accepts none of its messages, and Rejected if it is not served."""

        async def first_messages(numbers: Iterable[int]) -> set[tuple[int, str, int]]:
            reports = await self._reports(sorted(numbers))
            return {(number, *lane) for number, each in reports.items() for lane in each.undelivered.items()}

        stuck, now_s = await first_messages(range(partitions)), asyncio.get_running_loop().time
        ends_s = now_s() + _DELIVERY_S
        while stuck and now_s() < ends_s:
            await asyncio.sleep(_POLL_S)
            stuck &= await first_messages({number for number, _, _ in stuck})
        if not (receivers := {receiver.partition("/")[0] for _, receiver, _ in stuck}):
            return
        problem = (
            f"{self.service} has messages for {' and '.join(sorted(receivers))} that were not accepted within "
            f"{_DELIVERY_S:g} s, and a split must deliver them first."
        )
        if absent := " and ".join(sorted(receivers - {*self._node.colocated, *self._node.companions})):
            raise Rejected(f"{problem} Serve {absent} with it, then split again. Nothing was changed.")
        # It may only be failing over.
        raise NotAccepted(f"{problem} See /health. Nothing was changed.")

    def _earlier(self, report: _Report, partitions: int | None, key: str | None) -> SplitPlan | None:
        """Return the running or finished split that has the requested result, if any."""
        newest = report.progress.target or report.map
        last, is_running = newest.partitions - 1, report.progress.target is not None
        own = None if key is None else partition_of(key, newest)
        if own is None:
            is_equal = partitions == newest.partitions and not (is_running and newest.is_pinned(last))
        else:
            is_equal, is_running = newest.is_pinned(own), is_running and own == last
        return SplitPlan(self._node.name, "running" if is_running else "done", last + 1, own) if is_equal else None

    async def _key(self, request: SplitRequest, current: PartitionMap) -> tuple[str | None, list[str]]:
        """Return the requested partition key, if any, and warnings. Of several readings, the one with rows counts."""
        if request.key is None:
            return None, []
        readings, shown = readings_of(request.key, self._code.tables, request.table), repr(request.key[:100])
        used = [key for key in readings if await key_bytes(self._node, current, key)]
        key, *others = used or readings
        if others:
            kinds = " than in ".join(", ".join(readings[each]) for each in (key, *others))
            raise Rejected(f"{shown} is ambiguous: it is another key in {kinds}. Choose one with --table.")
        return key, [] if used else [
            f"{shown} has no rows in {', '.join(readings[key])}. Its partition begins empty."
        ]

    async def status(self) -> SplitStatus:
        """Return the progress of the current split. Raises NotAccepted while its coordinator is down."""
        name, first = self._node.name, await self._report(COORDINATOR)
        progress, target = first.progress, first.progress.target
        if target is None:
            return SplitStatus(name, first.map.partitions, "done", is_cancelled=first.is_cancelled)

        async def report_of(number: int) -> _Report:
            try:
                return first if number == COORDINATOR else await self._report(number)
            except NotAccepted as error:
                return _Report(target, SplitProgress(None, fraction=0), [str(error)])

        await self._node.topology.poll()
        reports = await asyncio.gather(*map(report_of, progress.awaited[:_INSPECTED_MAX]))
        waits_for = [obstacle for each in reports for obstacle in each.obstacles]
        if progress.stage is SplitStage.CANCEL:
            return SplitStatus(name, first.map.partitions, "cancelling", None, waits_for, is_cancelled=True)
        if progress.stage in (SplitStage.PAUSE, SplitStage.SWITCH):
            return SplitStatus(name, target.partitions, "switching", None, waits_for)
        percent = int(100 * min((each.progress.fraction for each in reports), default=1))
        if progress.stage is SplitStage.CLEAN:
            return SplitStatus(name, target.partitions, "cleaning", percent, waits_for)
        if progress.timeouts and not progress.awaited:
            waits_for.append("The last pause took too long. All partitions are ready now, and it is repeated soon.")
        return SplitStatus(name, target.partitions, "copying", percent, waits_for)

    async def _reports(self, numbers: Sequence[int]) -> dict[int, _Report]:
        """Return the reports of the partitions that answer."""
        reports: dict[int, _Report] = {}

        async def ask(number: int) -> None:
            with suppress(NotAccepted):
                reports[number] = await self._report(number)

        for start in range(0, len(numbers), _INSPECTED_MAX):
            await asyncio.gather(*map(ask, numbers[start : start + _INSPECTED_MAX]))
        return reports

    async def _report(self, number: int) -> _Report:
        node, log = self._node, log_name(self._node.name, number)
        if number >= len(node.partitions):
            raise NotAccepted(node.topology.failure or f"{log} is not open yet.")
        try:
            async with asyncio.timeout(_ANSWER_S):
                return await _REPORT.of(node.partitions[number], None, deadline_s=_ANSWER_S, on_leader=True)
        except (TimeoutError, NotAccepted) as error:
            raise NotAccepted(f"The partition {log} does not answer. See `ropewalk status`.") from error


def _capacity_warnings(before: int, after: int, hosts: Sequence[str], spanning_share: float) -> list[str]:
    """Return a warning if a split would lower capacity. `hosts` has the node of each process."""
    processes, nodes = len(hosts), len(set(hosts))
    old, new = (
        measured_costs().capacity(partitions=each, processes=processes, spanning_share=spanning_share, nodes=nodes)
        for each in (before, after)
    )
    if not spanning_share or new / old > 1 - _LOSS_REPORTED:
        return []
    return [
        f"On {processes} process{'es' * (processes != 1)}, this split would lower capacity, to about {new / old:.0%} "
        f"for small commands: {spanning_share:.0%} of recent calls use rows of several keys. Until its switch, "
        "`ropewalk split --cancel` stops it."
    ]


async def _report(replica: LocalPartition, _: None) -> _Report:
    await replica.read_snapshot(lambda _, __: None, level=STRONG)
    machine = cast(AppMachine, replica.partition.machine)
    progress, obstacles = machine.resharder.progress(), []
    if progress.waits_for_migration:
        obstacles.append(" ".join([f"{replica.log_name} must finish a migration first.", *machine.warnings]))
    if replica.write_failure is not None:
        obstacles.append(f"{replica.log_name} can't write its log. {replica.write_failure}")
    mailbox, participant = machine.mailbox, machine.resharder.state.participant
    if participant.pending in (SplitStage.COPY, SplitStage.PAUSE) and progress.fraction == 1:
        obstacles += _pending_work(machine)
    others = [each for each in mailbox.receivers() if each.partition("/")[0] != machine.name]
    load = machine.meter.report()
    return _Report(
        map_of(machine.topology.partitioning),
        progress,
        obstacles,
        {each: mailbox.settled(each) + 1 for each in others},
        is_cancelled=participant.order is not None and participant.order.stage is SplitStage.CANCEL,
        spanning_share=load.spanning / load.runs if load.runs >= SIGNIFICANT_RUNS else 0.0,
    )


def _pending_work(machine: AppMachine) -> list[str]:
    """Describe the messages and commands that must end before a partition's switch."""
    log, work = machine.place.log_name, []
    if receivers := ", ".join(sorted(machine.mailbox.receivers())):
        work.append(f"{log} must deliver its messages to {receivers}.")
    task = next(iter(machine.leader.scheduler.locking_tasks.values()), None) if machine.leader else None
    if task is not None and task.waiter is not None:
        work.append(f"{log} must finish the enqueued command {task.call.name}. {sentence(task.waiter.reason)}")
    elif machine.resharder.is_paused and machine.store.get(WAITING):
        work.append(f"{log} must finish its commands that span partitions.")
    return work


_REPORT: Final = Inspection("app.split_progress", _report, question=None, result=_Report)
