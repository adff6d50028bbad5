"""An id's backlog: the unread signals of runs that have continued as new, as rows that later runs leave alone.

    journal ──unread at a continuation──► backlog ──a wait for its name begins──► journal

So a turn reads and writes only the signals that it waits for. A queued name's new signals join its backlog, if it has
one, which keeps their order. The rows are deleted with the id's last run.

A run with many unread signals, in its journal or here, is in an index, from which a notice is made.

Pure:       no I/O, clock or randomness.
Promise:    a signal is either in the journal or in the backlog; the signals of one name leave in order of arrival.
Checked by: tests/app/node/effects/test_unread_signals.py, tests/coordination/workflows/test_backlog.py
"""

from bisect import insort
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Final, cast

from msgspec.structs import replace

from ropewalk.coordination.workflows.large_values import SMALL_BYTES_MAX
from ropewalk.coordination.workflows.limits import (
    CARRIED_MAX,
    CARRIED_REPORTED,
    EARLY_MAX,
    LARGE_VALUES_BYTES_MAX,
    SIGNALS_MAX,
)
from ropewalk.coordination.workflows.state import (
    UNREAD,
    Arrival,
    BacklogSize,
    Entry,
    Listing,
    QueuedRun,
    Run,
    Value,
    What,
    entry_key,
    home_of,
    index_prefix,
    journal_from,
    keys_in_index,
)
from ropewalk.core.attention import Finding
from ropewalk.core.codec import checksum
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after

_EMPTY: Final = BacklogSize()
_RUNS_SAMPLED: Final = 16
_QUEUES_SAMPLED: Final = 256


def size_of(run: Run) -> BacklogSize:
    """Return the size of a run's backlog."""
    return (run.backlog if isinstance(run, QueuedRun) else None) or _EMPTY


def resized(size: BacklogSize | None, signals: Iterable[Entry], sign: int) -> BacklogSize | None:
    """Return a backlog's size with some rows added (1) or removed (-1), or None if it is empty then."""
    size = size or _EMPTY
    queued, single, large_bytes = size.queued, size.single, size.large_bytes
    for each in signals:
        queued += sign * (each.what is What.SIGNALLED)
        single += sign * (each.what is What.ANSWERED)
        large_bytes += sign * large_bytes_of(each)
    return BacklogSize(queued, single, large_bytes) if queued or single else None


def large_bytes_of(signal: Entry) -> int:
    """Return the size of a signal's value if it is one of the `large_values`, else 0."""
    return len(signal.value) if len(signal.value) > SMALL_BYTES_MAX else 0


def key_of(id_: str, signal: Entry) -> str:
    """Return the key of a row. The keys of one name sort by arrival."""
    run_number, entry_number, serial = cast(Arrival, signal.arrival)
    return f"{_name_prefix(id_, signal.step)}{run_number:016x}{entry_number:08x}{serial:04x}"


def oldest(state: Mapping[str, Value], id_: str, run: Run, name: str) -> Entry | None:
    """Return the first signal of a name in a run's backlog, or None."""
    if size_of(run) is _EMPTY:
        return None
    prefix = _name_prefix(id_, name)
    return next(
        (cast(Entry, state[key]) for key in keys_after(state, prefix, limit=1) if key.startswith(prefix)), None
    )


def keys_of(state: Mapping[str, Value], id_: str, run: Run) -> list[str]:
    """Return the keys of a run's whole backlog, in order of arrival."""
    if not (count := size_of(run).count):
        return []
    prefix = _prefix(id_)
    keys = takewhile(lambda key: key.startswith(prefix), keys_after(state, prefix, limit=count))
    return sorted(keys, key=lambda key: key.rpartition("/")[2])


def signals_of(state: Mapping[str, Value], id_: str, run: Run) -> list[Entry]:
    """Return a run's whole backlog, in order of arrival."""
    return [cast(Entry, state[key]) for key in keys_of(state, id_, run)]


def merged_journal(state: Mapping[str, Value], run: Run, keys: Sequence[str]) -> Iterator[Entry]:
    """Yield a journal for display, newest first, with the rows at `keys`. Each signal stands where it has arrived."""
    number = run.number if isinstance(run, QueuedRun) else 1

    def place_of(entry: Entry) -> Arrival:
        return (0, 0, 0) if entry.what is What.STARTED else entry.arrival_in(number)

    # Rows are read only as far as the caller goes.
    rows = (cast(Entry, state[key]) for key in reversed(keys))
    signals = list(islice(rows, 1))
    for _, entry in journal_from(state, run.last):
        if entry.arrival:
            insort(signals, entry, key=place_of)
            continue
        while signals and place_of(signals[-1]) > place_of(entry):
            signal = signals.pop()
            yield replace(signal, time_ns=max(signal.time_ns, run.began_ns))
            for row in islice(rows, 1):
                insort(signals, row, key=place_of)
        yield entry


def sizes_in(values: Mapping[str, Value]) -> dict[str, BacklogSize | None]:
    """Count the rows of all backlogs, by id."""
    sizes: dict[str, BacklogSize | None] = {}
    for key, value in values.items():
        if isinstance(value, Entry) and (id_ := home_of(key)) and key.startswith(_prefix(id_)):
            sizes[id_] = resized(sizes.get(id_), [value], 1)
    return sizes


def unread_count(run: QueuedRun) -> int:
    """Return the number of signals that wait for a run, in its journal and its backlog."""
    return run.unread + run.early + size_of(run).count


def indexed(applied: Applied[Value], id_: str) -> Applied[Value]:
    """Return a run's change with `has_many_unread` and its index brought up to date."""
    run = applied.writes.get(id_)
    if not isinstance(run, QueuedRun) or run.has_many_unread == _has_many_unread(run):
        return applied
    run = replace(run, has_many_unread=not run.has_many_unread)
    listing = dict.fromkeys(keys_in_index(UNREAD, id_, run), Listing() if run.has_many_unread else None)
    return Applied(applied.reply, {**applied.writes, id_: run, **listing}, applied.effects)


def findings(state: Mapping[str, Value], log: str) -> Iterator[Finding]:
    """Yield a notice if runs have many unread signals. Ids and names may be private, and are left out."""
    prefix = index_prefix(UNREAD, is_by_time=False)
    keys = keys_after(state, prefix, limit=_RUNS_SAMPLED)
    runs = [cast(QueuedRun, state[key.removeprefix(prefix)]) for key in keys if key.startswith(prefix)]
    if runs:
        yield Finding(
            "unread_signals",
            log,
            f"Runs of {', '.join(sorted({run.workflow for run in runs}))} have many unread signals in {log}.",
            f"One has {max(map(unread_count, runs)):,}. A run refuses signals once it has {SIGNALS_MAX:,} queued "
            f"ones, or {CARRIED_MAX:,} others, or {EARLY_MAX} others from one turn.",
            "See `ropewalk workflow list --unread`. If no wait will read them, declare "
            "@app.workflow(drop_unread=True).",
            is_notice=True,
        )


def long_queues(state: Mapping[str, Value]) -> dict[str, int]:
    """Return the number of queued signals of the first runs that have half of the limit or more, by id."""
    prefix = index_prefix(UNREAD, is_by_time=False)
    keys = keys_after(state, prefix, limit=_QUEUES_SAMPLED)
    ids = [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]
    runs = {id_: cast(QueuedRun, state[id_]) for id_ in ids}
    lengths = {id_: run.unread + size_of(run).queued for id_, run in runs.items()}
    return {id_: length for id_, length in lengths.items() if 2 * length >= SIGNALS_MAX}


def _has_many_unread(run: QueuedRun) -> bool:
    size = size_of(run)
    return (
        2 * (run.unread + size.queued) >= SIGNALS_MAX
        or 2 * run.early >= EARLY_MAX
        or size.single >= CARRIED_REPORTED
        or 2 * size.large_bytes >= LARGE_VALUES_BYTES_MAX
    )


def _prefix(id_: str) -> str:
    return entry_key(id_, "backlog", "")


def _name_prefix(id_: str, name: str) -> str:
    # As a checksum, no name is the beginning of another.
    return f"{_prefix(id_)}{checksum(name.encode()).hex()}/"
