"""An app's dead letters as failed timers, by command and by key, on any node.

Checked by: tests/console/test_failed_work.py
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Final, cast

import msgspec

from ropewalk.app.database.transactions.queue import marker_of
from ropewalk.app.state_machine.failed_calls import Term, enqueued_in
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.console.masking import masked_key
from ropewalk.errors import NotAccepted
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.scatter_gather import ask_each

_WAIT_S: Final = 0.5


class FailedTimer(msgspec.Struct, frozen=True):
    """An enqueued command that has failed, with the masked key of `using`. Lists leave out the `arguments`."""

    partition: int
    number: int
    command: str
    key: str
    error: str
    time_ns: int
    arguments: str = ""
    is_cancelled: bool = False

    @property
    def name(self) -> str:
        """Its command and key, written as a job's id is."""
        return f"{self.command}:{self.key}" if self.key else self.command


class TimerFilter(msgspec.Struct, frozen=True):
    """A selection of failed timers. `after` is the partition and number of the previous page's last."""

    command: str = ""
    key: str = ""
    after: tuple[int, int] = (0, 0)
    limit: int = 0


class FailedTimers(msgspec.Struct):
    """A page of timers, with the number of all matches and the `oldest` of them by command.

    The `missing` partitions have not answered.
    """

    items: list[FailedTimer] = []
    counts: dict[str, int] = {}
    oldest: dict[str, FailedTimer] = {}
    missing: list[str] = []


async def failed_timers(node: Node, selection: TimerFilter) -> FailedTimers:
    """Return the selected timers of all partitions, by partition and number."""
    partitions = node.partitions

    async def ask(number: int) -> FailedTimers:
        try:
            return await _LIST.of(partitions[number], selection, deadline_s=_WAIT_S)
        except NotAccepted:
            return FailedTimers(missing=[partitions[number].log_name])

    parts = await ask_each(partitions, ask)
    candidates = sorted((each for part in parts for each in part.oldest.values()), key=lambda each: -each.time_ns)
    return FailedTimers(
        [each for part in parts for each in part.items][: selection.limit],
        dict(sum((Counter(part.counts) for part in parts), Counter[str]())),
        {each.command: each for each in candidates},
        [each for part in parts for each in part.missing],
    )


async def failed_timer(node: Node, partition: int, number: int) -> FailedTimer | None:
    """Return one timer with its arguments, or None if it is no dead letter now."""
    if partition >= len(node.partitions):
        return None
    return await _GET.of(node.partitions[partition], number)


async def _list(replica: LocalPartition, selection: TimerFilter) -> FailedTimers:
    letters = replica.partition.aside

    def matches(command: str, after: int = 0) -> Iterator[int]:
        key = Term.MARKER + marker_of(command, selection.key) if selection.key else Term.COMMAND + command.encode()
        return (number for number, _ in letters.with_key(key, after=after))

    def timers(numbers: Iterable[int]) -> list[FailedTimer]:
        whole = (_timer_in(replica, number) for number in numbers)
        return [msgspec.structs.replace(each, arguments="") for each in whole if each is not None]

    counts = {name: count for name, count in letters.counts.items() if name and selection.command in ("", name)}
    if selection.key:
        counts = {name: count for name in counts if (count := sum(1 for _ in matches(name)))}
    own, (partition, number) = replica.identity.partition, selection.after
    later = [matches(name, number if own == partition else 0) for name in counts if own >= partition]
    return FailedTimers(
        timers(islice(merge(*later), selection.limit)),
        counts,
        {each.command: each for each in timers(next(matches(name)) for name in counts)},
    )


async def _get(replica: LocalPartition, number: int) -> FailedTimer | None:
    return _timer_in(replica, number)


def _timer_in(replica: LocalPartition, number: int) -> FailedTimer | None:
    letter = replica.partition.aside.get(number)
    if letter is None or (enqueued := enqueued_in(letter.message.command)) is None:
        return None
    call = enqueued.call
    arguments = call.arguments.decode(errors="replace")
    private = cast(AppMachine, replica.partition.machine).code.private_names
    key = enqueued.key and masked_key(enqueued.key, msgspec.json.decode(arguments), private)
    return FailedTimer(
        replica.identity.partition,
        number,
        call.name,
        key,
        letter.error,
        letter.time_ns,
        arguments,
        letter.is_cancelled,
    )


_LIST: Final = Inspection("app.failed_timers", _list, question=TimerFilter, result=FailedTimers)
_GET: Final = Inspection("app.failed_timer", _get, question=int, result=FailedTimer | None)
