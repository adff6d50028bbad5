"""Deletes the parts of an archive that no restore within the retention period needs.

Promise:    every moment of the period stays restorable, wherever the deletion is interrupted. Another writer's
            timeline is kept for at least as long as that writer asked.
Checked by: tests/runtime/archive/test_pruning.py, tests/runtime/archive/test_archive.py
"""

from itertools import pairwise

from ropewalk.errors import Damaged
from ropewalk.runtime.archive.layout import SHARD_STEPS, files_of
from ropewalk.runtime.archive.store import Timeline
from ropewalk.runtime.archive.timeline_writer import BASE_NS, CLOCK_JUMP_NS


async def prune(own: Timeline, *, now_ns: int, keep_ns: int) -> None:
    """Prune all timelines. The caller writes to `own`, which must have a base. Raises Damaged at the end."""
    timelines = await own.store.timelines()
    base_times = [base.time_ns for timeline in timelines for base in await timeline.bases()]
    problems = []
    for timeline in timelines:
        try:
            if (last := await timeline.last_step()) is not None:
                end = await timeline.step(last)
                horizon_ns = _horizon_ns(base_times, now_ns=now_ns, keep_ns=max(keep_ns, end.keep_ns))
                has_expired = timeline.number != own.number and end.head.time_ns < horizon_ns
                await _prune(timeline, last, horizon_ns, has_expired=has_expired)
        except Damaged as error:
            problems.append(f"Timeline {timeline.number} is not pruned: {error} Delete it when it is not needed.")
    if problems:
        raise Damaged(" ".join(problems))


def _horizon_ns(base_times: list[int], *, now_ns: int, keep_ns: int) -> int:
    """Return when the period begins. Its longest pause between bases doesn't count, since a clock may have jumped."""
    times = sorted(min(each, now_ns) for each in (*base_times, now_ns))
    pause_ns = max((end - start for start, end in pairwise(times) if end > now_ns - keep_ns), default=0)
    return now_ns - keep_ns - (pause_ns if pause_ns > min(BASE_NS, keep_ns) + CLOCK_JUMP_NS else 0)


async def _prune(timeline: Timeline, last: int, horizon_ns: int, *, has_expired: bool) -> None:
    store, bases = timeline.store, await timeline.bases()
    old = len(bases) if has_expired else sum(each.time_ns <= horizon_ns for each in bases) - 1
    if old < 0:
        return
    await store.bucket.delete([timeline.base_name(each) for each in bases[:old]])
    # The files of a step that was never completed have the number after the last.
    first = min((each.step for each in bases[old:]), default=last + 2)
    unused = {name for name, (step, _) in (await timeline.chunks()).items() if step < first}
    for base in bases[old:]:
        for file in files_of(await timeline.base(base)) if unused else ():
            unused.difference_update(timeline.chunk_names(file))
    await store.bucket.delete(sorted(unused))
    for shard in await store.numbers(f"{timeline.prefix}/steps"):
        if shard * SHARD_STEPS < first:
            numbers = await store.numbers(f"{timeline.prefix}/steps/{shard}")
            await store.bucket.delete([timeline.step_name(each) for each in numbers if each < first])
