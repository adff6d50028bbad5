"""Reading a run and its journal entries from the state, and adding an entry to it.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.workflows import continuation, dispatch
from ropewalk.coordination.workflows.limits import JOURNAL_PAGE_BYTES, JOURNAL_PAGE_MAX, WORKFLOWS_KEPT_S
from ropewalk.coordination.workflows.messages import ENTRY, Forget, Reason, Refused, Summary
from ropewalk.coordination.workflows.state import (
    NO_OUTLINE,
    PARTITION,
    SLOTS,
    Arrival,
    Entry,
    Outline,
    Partition,
    Past,
    QueuedRun,
    Run,
    Value,
    What,
    entry_key,
    journal_from,
    plain,
    queued_names,
)
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import At, Effect, Publish
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after

Writes = Mapping[str, Value | None]
UNKNOWN: Final = Refused("unknown", "No run with this id is remembered.")
SUPERSEDED: Final = Refused("superseded", "Another worker runs this workflow now.")
_S: Final = 10**9


class Overlay(ChainMap[str, Any]):
    """The state as it is after some `writes`, for the next command of the same change."""

    def __init__(self, writes: Writes, stored: Mapping[str, Value]) -> None:
        super().__init__(cast(Any, writes), cast(Any, stored))

    def keys_behind(self, after: str, *, limit: int) -> Sequence[str]:
        """Answer `keys_after` without a scan of the whole state."""
        writes, stored = self.maps
        keys = {*keys_after(stored, after, limit=limit + len(writes)), *(key for key in writes if key > after)}
        return [key for key in sorted(keys) if key not in writes or writes[key] is not None][:limit]


def run_in(state: Mapping[str, Value], id_: str) -> Run | None:
    """Return the run with an id, or None."""
    found = state.get(id_)
    return found if isinstance(found, Run) else None


def runs_in(state: Mapping[str, Value]) -> Iterator[tuple[str, Run]]:
    """Yield all runs with their ids."""
    return ((key, value) for key, value in state.items() if isinstance(value, Run))


def partition_in(state: Mapping[str, Value]) -> Partition:
    """Return the term and the counts of version 1."""
    found = state.get(PARTITION)
    return found if isinstance(found, Partition) else Partition()


def find_entry(state: Mapping[str, Value], id_: str, run: Run, what: What, step: str = "") -> Entry | None:
    """Return a step's existing journal entry of the kind `what`, or of a kind that excludes it; else None."""
    slot = SLOTS[what]
    found = state.get(entry_key(id_, slot, step))
    if isinstance(found, Entry) or run.ended_ns is None or not isinstance(state.get(run.last), Past):
        return found if isinstance(found, Entry) else None
    said = (entry for _, entry in journal_from(state, run.last))
    return next((entry for entry in said if (SLOTS.get(entry.what), entry.step) == (slot, step)), None)


def first_start(state: Mapping[str, Value], id_: str, run: Run) -> Entry | None:
    """Return the entry with the input that a caller has given, even if that run has continued as new."""
    if dispatch.queued(run).number > 1:
        return cast(Entry, state[continuation.first_start_key(id_)])
    return find_entry(state, id_, run, What.STARTED)


def is_over(state: Mapping[str, Value], id_: str, run: Run, end: What, step: str) -> bool:
    """Return True if a sleep or a wait, whose timer would add the entry `end`, has ended."""
    if find_entry(state, id_, run, end, step) is not None:
        return True
    return bool(queued_names(run)) and find_entry(state, id_, run, What.RECEIVED, step) is not None


def summary_of(id_: str, run: Run, *, with_result: bool = False) -> Summary:
    """Return the summary of a run."""
    result = plain(run.result) if with_result else None
    return Summary(id_, run.workflow, run.state, run.why, run.stuck, run.began_ns, run.changed_ns, result)


def refusal(reason: Reason, detail: str) -> Applied[Value]:
    """Return a refusal that changes nothing."""
    return Applied(Refused(reason, detail))


def settings_of(kept_s: int) -> bytes:
    """Encode the retention time as the settings of version 1. The default is empty, as in older releases' logs."""
    return b"" if kept_s == WORKFLOWS_KEPT_S else encode_value({"kept_s": kept_s})


def with_entry(
    id_: str,
    run: Run,
    what: What,
    now_ns: int,
    *,
    step: str = "",
    value: bytes = b"",
    digest: bytes = b"",
    why: str = "",
    who: str = "",
    stamp: bytes = b"",
    changes: Mapping[str, object] = {},
) -> Applied[Value]:
    """Add a journal entry from outside the run's activation, such as an answer, and publish it to the workers."""
    writes = entry_writes(
        id_, run, what, now_ns, step=step, value=value, digest=digest, why=why, who=who, stamp=stamp, changes=changes
    )
    entry, after = writes.values()
    return Applied(summary_of(id_, cast(Run, after)), writes, [Publish(ENTRY, id_, entry)])


def entry_writes(
    id_: str,
    run: Run,
    what: What,
    now_ns: int,
    *,
    step: str = "",
    value: bytes = b"",
    digest: bytes = b"",
    why: str = "",
    who: str = "",
    slot: str = "",
    stamp: bytes = b"",
    arrival: Arrival | msgspec.UnsetType = msgspec.UNSET,
    is_repeatable: bool = False,
    outline: Outline = NO_OUTLINE,
    changes: Mapping[str, object] = {},
) -> Writes:
    """Return the writes for the next journal entry and the updated run."""
    number = run.entries + 1
    key = entry_key(id_, slot or SLOTS.get(what) or str(number), step)
    entry = Entry(
        number, what, step, now_ns, value, digest, why, who, run.last, stamp or msgspec.UNSET, arrival,
        is_repeatable or msgspec.UNSET, msgspec.UNSET if outline == NO_OUTLINE else outline,
    )  # fmt: skip
    return {key: entry, id_: msgspec.structs.replace(run, entries=number, last=key, changed_ns=now_ns, **changes)}


def published(state: Mapping[str, Value], id_: str, writes: Writes, *, kept_s: int) -> tuple[Writes, list[Effect]]:
    """Publish a run's new state. If the state is final, compact the journal and schedule its deletion."""
    run = cast(Run, writes[id_])
    effects: list[Effect] = [Publish(run.state, id_, summary_of(id_, run, with_result=True))]
    if run.ended_ns is None:
        return writes, effects
    if isinstance(run, QueuedRun) and run.is_forgotten:
        kept_s = 0
    effects.append(At(run.ended_ns + kept_s * _S, Forget(id_, run.ended_ns)))
    partition = partition_in(state)
    counted = msgspec.structs.replace(partition, unended=partition.unended - 1)
    return {**_folded(state, id_, run, writes), PARTITION: counted}, effects


def _folded(state: Mapping[str, Value], id_: str, run: Run, writes: Writes) -> Writes:
    """Return writes that compact an ended run's journal into one value, unless it exceeds a page."""
    last = writes[run.last]
    if not isinstance(last, Entry) or run.entries > JOURNAL_PAGE_MAX:
        return writes
    before = dict(journal_from(state, last.before))
    entries = [msgspec.structs.replace(entry, before="") for entry in (last, *before.values())]
    if sum([len(entry.value) + len(entry.stamp or b"") for entry in entries]) >= JOURNAL_PAGE_BYTES:
        return writes
    key = entry_key(id_, "past", "")
    return {**dict.fromkeys(before), key: Past(encode_value(entries)), id_: msgspec.structs.replace(run, last=key)}
