"""The attempts of a batch as one, which the leader decodes, validates and logs at a fraction of their cost.

Promise:    if the merged attempt is valid, so is each of its attempts in turn, and they have the same effects.
Checked by: tests/app/node/optimistic/test_merged_attempts.py, test_simulation.py
"""

from collections import Counter
from collections.abc import Collection, Sequence

from ropewalk.app.database import messages
from ropewalk.app.node.optimistic.messages import Attempt, MergedAttempts, PageRead


def merged(attempts: Sequence[Attempt], summaries: list[bytes]) -> MergedAttempts | None:
    """Return consecutive attempts as one, or None if the leader must validate them one by one."""
    reads: dict[bytes, bytes | None] = {}
    pages: list[PageRead] = []
    writes: dict[bytes, bytes] = {}
    added_rows = Counter[bytes]()
    for attempt in attempts:
        for key, value in zip(attempt.keys, attempt.values, strict=True):
            expected = (writes[key] or None) if key in writes else reads.setdefault(key, value)
            if value != expected:
                return None
        for page in attempt.pages or ():
            if _may_include(page, writes) or _may_include(page, added_rows):
                return None
            pages.append(page)
        writes |= attempt.writes
        if attempt.added_rows is not None:
            added_rows.update(attempt.added_rows)
    if any(key in reads or key in writes for key in added_rows):
        # A command has used a table's row count, which others change by a difference.
        return None
    replies = [each.reply for each in attempts]
    reads_clock = any(each.reads_clock for each in attempts)
    size = sum(each.size for each in attempts)
    whole = Attempt("", [*reads], [*reads.values()], pages, reads_clock, b"", writes, added_rows, None, size)
    effects = {index: each.effects for index, each in enumerate(attempts) if each.effects is not None}
    returned = Counter(each.name for each in attempts if each.reply.startswith(messages.RESULT))
    refused = Counter(each.name for each in attempts) - returned
    return MergedAttempts(whole, summaries, replies, effects, returned, refused)


def _may_include(page: PageRead, keys: Collection[bytes]) -> bool:
    """Return True if a write of one of these keys may have changed a page."""
    if page.has_totals:
        return bool(keys)
    start, stop = page.start, page.stop
    return any(start <= key and (stop is None or key < stop) for key in keys)
