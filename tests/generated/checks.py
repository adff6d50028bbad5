"""The promises about time, order, limits and expiry, checked on the serial replay of a history.

Each check yields its violations. They name commands by their number in the order of commits.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations
from typing import NamedTuple

import msgspec

from ropewalk.app.database.messages import RESULT
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import CommandOverlay, scan
from ropewalk.app.database.store.schema import PREFIX_BYTES, QUEUE
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.expired_rows import is_expired
from ropewalk.app.database.transactions.expiry import EXPIRE
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.checkers.serializability import Replayed, RowId, SerialRun
from ropewalk.testing.verdict import Violation
from tests.generated.histories import GeneratedHistory

_STALE_NS = 2 * 10**9


def violations(history: GeneratedHistory) -> dict[str, str]:
    """Run a history, and return the first violation of each check. The simulation's own checks are `replay`."""
    if isinstance(verdict := history.run(), Violation):
        return {"replay": verdict.claim}
    with history.limited():
        return {check.__name__: found for check in CHECKS if (found := next(check(history), None))}


def conflict_time(history: GeneratedHistory) -> Iterator[str]:
    """A command's time is not before that of an earlier one with which it conflicts in a row."""
    for first, second in combinations(history.serial.commands, 2):
        if (back_ns := first.run.time_ns - second.run.time_ns) > 0 and _conflict(first, second):
            yield f"#{second.at} follows #{first.at} by a conflict, but its time is {back_ns / 1e9} s earlier"


def time_order(history: GeneratedHistory) -> Iterator[str]:
    """A replay in the order of `app.now()` gives the same answers. That covers ranges, counts and the queue."""
    serial = SerialRun(history.app.code)
    for each in sorted(history.serial.commands, key=lambda each: each.run.time_ns):
        try:
            serial.commit(each.run)
        except Broken as error:
            yield f"#{each.at} differs in the order of times: {error}"


def fresh_time(history: GeneratedHistory) -> Iterator[str]:
    """A command that has waited doesn't commit a time from before."""
    for each in history.serial.commands:
        age_ns = each.run.committed_ns - each.run.time_ns
        if age_ns > _STALE_NS and each.reply.startswith(RESULT):
            yield f"#{each.at} commits {age_ns / 1e9} s after its time"


def no_revival(history: GeneratedHistory) -> Iterator[str]:
    """No command renews a row that a command or a query has found expired."""
    serial = history.serial
    for seen in serial.commands + serial.queries:
        for row in sorted(seen.used):
            if _has_expired(serial, row, seen.at, seen.run.time_ns):
                for later in serial.commands[seen.at :]:
                    if later.written and not _has_expired(serial, row, later.at + 1, seen.run.time_ns):
                        if later.written.get(row) != b"" and not _has_expired(
                            serial, row, later.at, later.run.time_ns
                        ):
                            yield f"#{later.at} revives {row}, which {seen.run.call.name} found expired at #{seen.at}"
                        break


def event_order(history: GeneratedHistory) -> Iterator[str]:
    """Each event is handled once or held, and a subject's in commit order if their commands touched a common row."""
    commands = history.serial.commands
    events = [
        (each, event.subject, msgspec.msgpack.decode(event.data)[0])
        for each in commands
        for event in each.effects.events
    ]
    calls = [each.run.call for each in commands if each.run.call.name == "handle"]
    refused = [each.run.call for each in commands if each.run.call in calls and not each.reply.startswith(RESULT)]
    stopped = {msgspec.json.decode(each.arguments)["subject"] for each in refused}
    calls += [each for each in history.waiting_events() if msgspec.json.decode(each.arguments)["subject"] in stopped]
    handled = [msgspec.json.decode(each.arguments)["data"][0] for each in calls]
    if Counter(handled) != Counter(id_ for _, _, id_ in events):
        yield f"{len(events)} events were published, and {len(set(handled))} handled in {len(handled)} runs"
        return
    for (first, subject, one), (second, other_subject, other) in combinations(events, 2):
        if subject == other_subject and _conflict(first, second) and handled.index(one) > handled.index(other):
            yield f"event {other} of #{second.at} is handled before event {one} of #{first.at}"


class _Timer(NamedTuple):
    enqueuer: Replayed
    home: int | None
    due_ns: int
    is_undelayed: bool
    ran: Replayed


def timer_order(history: GeneratedHistory) -> Iterator[str]:
    """Timers with one home are never early, and keep the order in which calls with one home have enqueued them."""
    for timer in _timers(history):
        if timer.ran.run.time_ns < timer.due_ns:
            yield f"#{timer.ran.at} runs before it is due"
    for first, second, text in _reversed_timers(history):
        if first is second or (None is not _home(first) == _home(second) and first.at < second.run.follows):
            yield text


def related_timer_order(history: GeneratedHistory) -> Iterator[str]:
    """They also keep the order of enqueuers that conflict in a row, whatever homes those have."""
    return (text for first, second, text in _reversed_timers(history) if _conflict(first, second))


def limits(history: GeneratedHistory) -> Iterator[str]:
    """No command is refused as too large unless it has more rows than the limit."""
    for each in history.serial.commands:
        if each.reply.startswith(b'!["too_large"') and each.run.call.name != EXPIRE:
            unlimited = history.serial.replay(msgspec.structs.replace(each.run, reply=RESULT), each.at)
            if len(unlimited.used) <= history.limits["REMOTE_READS_MAX"]:
                yield f"#{each.at} uses {len(unlimited.used)} rows, and gets {each.reply.decode()}"


def expiry_progress(history: GeneratedHistory) -> Iterator[str]:
    """No expiry fails, and in the end no expired row is stored."""
    serial = history.serial
    for each in serial.commands:
        if each.run.call.name == EXPIRE and not each.reply.startswith(RESULT):
            yield f"the expiry #{each.at} is a dead letter: {each.reply.decode()}"
    last = serial.commands[-1]
    for table in last.effects.tables.values():
        for key, _ in scan(serial.states[-1], table.prefix, table.prefix + END):
            if _has_expired(serial, row := (table.definition.name, key[PREFIX_BYTES:]), -1, last.run.time_ns):
                yield f"{row} has expired, and is never deleted"


CHECKS = (
    conflict_time,
    time_order,
    fresh_time,
    no_revival,
    event_order,
    timer_order,
    related_timer_order,
    limits,
    expiry_progress,
)


def _conflict(one: Replayed, other: Replayed) -> bool:
    return not (one.used.isdisjoint(other.written) and other.used.isdisjoint(one.written))


def _has_expired(serial: SerialRun, row: RowId, at: int, time_ns: int) -> bool:
    model = serial.commands[0].effects
    [table] = [each for each in model.tables.values() if each.definition.name == row[0]]
    transaction = Transaction(CommandOverlay(serial.states[at]), model.tables, model.place, time_ns, "")
    return bool(table.definition.expires_by) and is_expired(transaction, table, row[1])


def _home(command: Replayed) -> int | None:
    """Return the value that selects a command's home, if the call alone shows it."""
    run = command.run
    is_shown = run.call.name == "hinted" or (run.call.name == "plain" and not run.timer)
    return msgspec.json.decode(run.call.arguments)["home"] if is_shown else None


def _timers(history: GeneratedHistory) -> Iterator[_Timer]:
    """Yield the app's own timers that have run, in the order of `enqueue`."""
    ran = {each.run.timer: each for each in history.serial.commands if each.run.call.name in ("plain", "hinted")}
    for each in history.serial.commands:
        for key, value in each.effects.store.writes.items():
            if value and key.startswith(QUEUE) and key in ran:
                home = _home(ran[key] if ran[key].run.call.name == "hinted" else each)
                yield _Timer(each, home, queue.due_ns_of(key), queue.ENQUEUED.decode(value).is_undelayed, ran[key])


def _reversed_timers(history: GeneratedHistory) -> Iterator[tuple[Replayed, Replayed, str]]:
    """Yield the enqueuers of two timers with one home that ran in reverse.

    A deferred one may be passed. While one awaits events, only a command without a delay may pass it.
    """
    for first, second in combinations(_timers(history), 2):
        is_reversed = first.due_ns <= second.due_ns and first.ran.at > second.ran.at
        if (
            is_reversed
            and None is not first.home == second.home
            and first.ran.run.timer not in history.recording.deferred
            and not (history.awaits_events and second.is_undelayed and not first.is_undelayed)
        ):
            text = f"timer #{second.ran.at} of #{second.enqueuer.at} passes #{first.ran.at} of #{first.enqueuer.at}"
            yield first.enqueuer, second.enqueuer, text
