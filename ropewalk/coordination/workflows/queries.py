"""The workflow machine's queries: views, lists and journal pages, and the check of its invariants.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, cast

import msgspec

from ropewalk.coordination.workflows import (
    backlog,
    continuation,
    direct_runs,
    dispatch,
    incidents,
    overdue,
    repeated_starts,
)
from ropewalk.coordination.workflows.key_history import terms_of
from ropewalk.coordination.workflows.limits import JOURNAL_PAGE_BYTES, JOURNAL_PAGE_MAX, RUNS_PAGE_MAX
from ropewalk.coordination.workflows.messages import (
    FindUnfinishedRuns,
    GetJournal,
    GetJournals,
    GetRun,
    GetSummary,
    Happened,
    JournalPage,
    Keyed,
    ListDirect,
    Listed,
    ListIncidents,
    ListNewest,
    ListOverdue,
    ListRepeatedStarts,
    ListRuns,
    Query,
    View,
)
from ropewalk.coordination.workflows.run_entries import find_entry, first_start, is_over, run_in, runs_in, summary_of
from ropewalk.coordination.workflows.signal_queues import signal_of
from ropewalk.coordination.workflows.state import (
    DROPPED,
    KEY_END,
    PARTITION,
    RETRYING,
    UNREAD,
    Arrival,
    AttemptDetails,
    Entry,
    Listing,
    Partition,
    Past,
    QueuedRun,
    Run,
    State,
    Value,
    What,
    home_of,
    index_keys,
    index_prefix,
    journal_from,
    key_index_prefix,
    newest_cursor,
    plain,
    queued_names,
)
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.errors import invariant

_HEXADECIMAL: Final = re.compile(r"[0-9a-f]{31,}")


def answer(state: Mapping[str, Value], query: Query) -> object:
    """Answer a query. Return None if it is about an unknown run."""
    match query:
        case GetRun():
            return _selected_view(state, query)
        case GetSummary(id_):
            run = run_in(state, id_)
            return None if run is None else summary_of(id_, run, with_result=True)
        case GetJournal():
            return _page(state, query)
        case GetJournals(asked):
            return _pages(state, asked)
        case ListRuns() | ListNewest():
            return _listed(state, query)
        case ListIncidents(after, limit):
            return incidents.listed(state, after=after, limit=limit)
        case ListDirect():
            return direct_runs.listed(state)
        case ListOverdue():
            return overdue.listed(state)
        case ListRepeatedStarts():
            return repeated_starts.listed(state)
        case FindUnfinishedRuns(ids, without_ended):
            runs = [(id_, dispatch.queued(run)) for id_ in ids if (run := run_in(state, id_)) is not None]
            if without_ended:
                runs = [(id_, run) for id_, run in runs if run.ended_ns is None]
            return [(id_, run.incarnation) for id_, run in runs if run.state is not State.COMPLETED]


def check(state: Mapping[str, Value]) -> None:
    """Check the invariants of all runs and their journals."""
    values = dict(state.items())
    state, runs, partition = values, dict(runs_in(values)), values.get(PARTITION)
    unended = len([run for run in runs.values() if run.ended_ns is None])
    invariant(
        not isinstance(partition, Partition) or (partition.remembered, partition.unended) == (len(runs), unended),
        "a partition knows how many runs it has",
        partition=partition,
        runs=len(runs),
        unended=unended,
    )
    indexed = {key for id_, run in runs.items() if isinstance(run, QueuedRun) for key in index_keys(id_, run)}
    listed = {key for key, value in values.items() if isinstance(value, Listing)}
    invariant(indexed == listed, "the indexes list the runs", wrong=sorted(indexed ^ listed))
    sizes = {id_: run.backlog for id_, run in runs.items() if isinstance(run, QueuedRun) and run.backlog}
    invariant(backlog.sizes_in(values) == sizes, "each run knows the size of its backlog", sizes=sizes)
    for id_, run in runs.items():
        if isinstance(run, QueuedRun) and run.can_progress:
            invariant(run.is_active or run.seen == run.entries, "a parked run has seen its journal", id=id_, run=run)
        entries = [entry for _, entry in journal_from(state, run.last)]
        numbers = [entry.number for entry in entries]
        invariant(numbers == list(range(run.entries, 0, -1)), "a journal has no gap", id=id_, numbers=numbers)
        waits = {entry.step for entry in entries if entry.what is What.WAITING}
        heard = {entry.step for entry in entries if entry.what in (What.ANSWERED, What.TIMED_OUT, What.RECEIVED)}
        unread = sum((entry.what is What.SIGNALLED) - (entry.what is What.RECEIVED) for entry in entries)
        invariant(dispatch.queued(run).unread == unread, "a run counts its unread signals", id=id_, run=run)
        invariant(
            (run.waits, run.early) == (len(waits - heard), len(heard - waits)),
            "a run knows how many waits have no answer, and how many answers nothing has waited for",
            id=id_,
            run=run,
        )


def _listed(state: Mapping[str, Value], query: ListRuns | ListNewest) -> list[Listed]:
    id_prefix, states = (query.id_prefix, query.states) if isinstance(query, ListRuns) else ("", ())
    index = RETRYING if query.retrying else UNREAD if query.unread else query.state
    indexes: list[str] = [index] if index else [*dict.fromkeys(states or State)]
    if State.STUCK in indexes:
        indexes.append(DROPPED)
    limit, is_by_time = max(0, min(query.limit, RUNS_PAGE_MAX)), isinstance(query, ListNewest)
    ids = listed_ids(state, indexes, query.after, limit, is_by_time=is_by_time, id_prefix=id_prefix)
    if not id_prefix:
        return [_in_list(state, id_, run) for id_ in ids if (run := run_in(state, id_)) is not None]
    places = sorted([*zip(ids, ids, strict=True), *_by_key(state, indexes, query.after, limit, id_prefix)])[:limit]
    return [_in_list(state, id_, run, at) for at, id_ in places if (run := run_in(state, id_)) is not None]


def _by_key(
    state: Mapping[str, Value], chosen: Sequence[str], after: str, limit: int, id_prefix: str
) -> Iterator[tuple[str, str]]:
    """Yield `NAME:KEY` and the id for the first `limit` runs in each `chosen` index by key."""
    for prefix in map(key_index_prefix, chosen):
        for key in _keys_with(state, prefix + id_prefix, prefix + max(id_prefix, f"{after}\1"), limit):
            position, _, id_ = key.removeprefix(prefix).partition(KEY_END)
            yield position, id_


def _keys_with(state: Mapping[str, Value], prefix: str, after: str, limit: int) -> Sequence[str]:
    """Return the keys that have a prefix, among the first `limit` keys after `after`."""
    # Most indexes have no such key, which the first one shows.
    first = keys_after(state, after, limit=1)
    if not first or first[0][: len(prefix)] > prefix:
        return []
    return [key for key in keys_after(state, after, limit=limit) if key.startswith(prefix)]


def listed_ids(
    state: Mapping[str, Value],
    chosen: Sequence[str],
    after: str,
    limit: int,
    *,
    is_by_time: bool = False,
    id_prefix: str = "",
) -> list[str]:
    """Return the ids of the first `limit` runs in the `chosen` states, after the id or the cursor `after`."""
    if id_prefix:
        # The last text that precedes all such ids. U+E000 follows the surrogates, which have no UTF-8.
        before = "\ud7ff" if id_prefix[-1] == "\ue000" else chr(max(0, ord(id_prefix[-1]) - 1))
        after = max(after, id_prefix[:-1] + before + chr(sys.maxunicode))
    if PARTITION in state:
        # Runs of version 1 are in no index.
        runs = [(id_, run) for id_, run in runs_in(state) if run.state in chosen]
        cursors = [newest_cursor(id_, run.began_ns) if is_by_time else id_ for id_, run in runs]
    else:
        cursors = [
            key.removeprefix(prefix)
            for prefix in [index_prefix(each, is_by_time=is_by_time) for each in chosen]
            for key in _keys_with(state, prefix + id_prefix, prefix + after, limit)
        ]
    selected = [each for each in cursors if each > after and each.startswith(id_prefix)]
    return [each.rpartition("/")[2] for each in sorted(selected)[:limit]]


def _in_list(state: Mapping[str, Value], id_: str, run: Run, position: str = "") -> Listed:
    """Return a run's list item: its summary, and since when it is stuck. A list by prefix gives its `position`."""
    run = dispatch.queued(run)
    keyed: Keyed | msgspec.UnsetType = msgspec.UNSET
    if position:
        key = _key_of(state, id_, run) if position == id_ else position.partition(":")[2]
        keyed = Keyed(key, position, _open_waits(state, id_, run))
    stuck_ns = None
    if run.state is State.STUCK:
        stuck_ns = next((each.time_ns for _, each in journal_from(state, run.last) if each.what is What.STUCK), None)
    return Listed(
        id_,
        run.workflow,
        run.state,
        run.why,
        run.stuck,
        run.began_ns,
        run.changed_ns,
        stuck_ns=stuck_ns,
        version=run.version or 1,
        failed_step=run.failed_step,
        retrying_step=run.retrying_step,
        is_dropped=run.is_dropped,
        unread_signals=backlog.unread_count(run),
        keyed=keyed,
    )


def _key_of(state: Mapping[str, Value], id_: str, run: QueuedRun) -> str | None:
    """Return the key in the id of an app's run, unless it is a child, its id was generated, or it stores its key."""
    key = id_.partition(":")[2]
    if run.parent is not None or run.key:
        return None
    # Any other key is a user's, which saves reading the run's input.
    if _HEXADECIMAL.fullmatch(key) and (started := first_start(state, id_, run)):
        return key if terms_of(run, started, is_in_app=True).is_keyed else None
    return key


def _open_waits(state: Mapping[str, Value], id_: str, run: Run) -> list[str]:
    """Return the signals that a run waits for. It reads the journal only back to the oldest such wait."""
    if run.ended_ns is not None or run.is_turned_back or not run.waits:
        return []
    signals: list[str] = []
    for _, entry in journal_from(state, run.last):
        if entry.what is What.WAITING and not is_over(state, id_, run, What.TIMED_OUT, entry.step):
            signals.append(signal_of(entry.step, queued_names(run)))
            if len(signals) == run.waits:
                break
    return signals if len(signals) == 1 else [*dict.fromkeys(reversed(signals))]


def _selected_view(state: Mapping[str, Value], asked: GetRun) -> View | None:
    id_, run = asked.id, run_in(state, asked.id)
    if run is None:
        return None
    last_number = dispatch.queued(run).number
    number = asked.number or last_number
    if number == last_number:
        view = _view(state, id_, run, backlog.keys_of(state, id_, run))
    elif number < last_number and (earlier := continuation.earlier_run(state, id_, number)):
        view = _view({earlier.run.last: earlier.journal}, id_, earlier.run, [])
    else:
        return None
    if asked.with_first_input and (started := first_start(state, id_, run)):
        view = msgspec.structs.replace(view, input=plain(started.value), stamp=started.stamp)
    has_previous = continuation.earlier_run(state, id_, number - 1) is not None
    return msgspec.structs.replace(view, number=number, last_number=last_number, has_previous=has_previous)


def _view(state: Mapping[str, Value], id_: str, run: Run, carried: Sequence[str]) -> View:
    shown: list[Happened] = []
    size = 0
    for entry in backlog.merged_journal(state, run, carried):
        size += len(entry.value)
        if len(shown) == JOURNAL_PAGE_MAX or size > JOURNAL_PAGE_BYTES:
            break
        value = None if entry.what is What.STARTED else plain(entry.value)
        if entry.what in (What.ATTEMPT_FAILED, What.UNDO_FAILED) and AttemptDetails.of(entry).receipts:
            # Nothing could mask the private fields in them.
            value = None
        why = "" if entry.what in (What.CHILD_STARTED, What.ENQUEUED) else entry.why
        shown.append(Happened(entry.time_ns, entry.step, entry.what, value, why, entry.who))
    started = find_entry(state, id_, run, What.STARTED)
    return View(
        summary_of(id_, run, with_result=True),
        plain(started.value) if started is not None else None,
        _open_waits(state, id_, run),
        shown[::-1],
        run.entries + len(carried) - len(shown),
        run.parent.id if isinstance(run, QueuedRun) and run.parent else "",
        incidents.listed(state, id_=id_),
        started.stamp if started is not None else msgspec.UNSET,
        dispatch.queued(run).version or 1,
        dispatch.queued(run).failed_step,
        dispatch.queued(run).retrying_step,
        unread_signals=backlog.unread_count(dispatch.queued(run)),
    )


def _page(state: Mapping[str, Value], asked: GetJournal) -> JournalPage | None:
    run = run_in(state, asked.id)
    if run is None or (asked.before and not _is_entry(state, asked.id, asked.before)):
        return None
    rows = journal_from(state, asked.before or run.last)
    carried = backlog.keys_of(state, asked.id, run) if asked.with_backlog else []
    following = carried[0] if carried else ""
    after = asked.after
    if asked.before in carried:
        rows = ((key, cast(Entry, state[key])) for key in carried[carried.index(asked.before) :])
        following, after = "", -1
    entries: list[Entry] = []
    size = 0
    for key, entry in rows:
        if entry.number <= after:
            break
        size += len(entry.value) + len(entry.stamp or b"")
        if len(entries) == JOURNAL_PAGE_MAX or (size > JOURNAL_PAGE_BYTES and entries):
            following = key
            break
        entries.append(entry)
    page = JournalPage(run.workflow, run.state, run.began_ns, entries, following, dispatch.queued(run).incarnation)
    if not asked.racing:
        return page
    signals = filter(None, (backlog.oldest(state, asked.id, run, name) for name in asked.racing))
    return msgspec.structs.replace(page, arrivals={each.step: cast(Arrival, each.arrival) for each in signals})


def _pages(state: Mapping[str, Value], asked: Iterable[GetJournal]) -> list[JournalPage | None]:
    pages: list[JournalPage | None] = []
    count = size = 0
    for each in asked:
        page = _page(state, each)
        count += 1 if page is None else max(1, len(page.entries))
        size += 0 if page is None else sum([len(entry.value) + len(entry.stamp or b"") for entry in page.entries])
        if size > JOURNAL_PAGE_BYTES and pages:
            break
        pages.append(page)
        if count >= JOURNAL_PAGE_MAX:
            break
    return pages


def _is_entry(state: Mapping[str, Value], id_: str, key: str) -> bool:
    return home_of(key) == id_ and isinstance(state.get(key), Entry | Past)
