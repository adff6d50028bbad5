"""`read_snapshot` on a replica in another process.

A `look` function's queries are known only when it runs. So it runs until it makes a new query, and is then restarted
with the answers to all its queries so far, taken from one later state. `Queries` needs only one round trip.

Checked by: tests/runtime/calls/test_remote_partition.py, tests/runtime/calls/test_absent_replicas.py
"""

from collections.abc import Awaitable, Callable, Sequence

from ropewalk.runtime.service.handles import Queries

FetchAnswers = Callable[[Sequence[bytes]], Awaitable[tuple[Sequence[bytes], int]]]
"""A function that answers queries from one state, and also returns the number of that state's last event."""


async def read_remote_snapshot[T](look: Callable[[Callable[[bytes], bytes], int], T], fetch: FetchAnswers) -> T:
    """Call `look` on one consistent state that `fetch` reads, and return its result."""
    queries = list(look.queries) if isinstance(look, Queries) else []
    while True:
        answers, last = await fetch(queries)
        try:
            return look(_Answers(zip(queries, answers, strict=True)).__getitem__, last)
        except _NewQuery as new:
            queries.append(new.args[0])


class _NewQuery(Exception):
    """Raised inside a `look` function for a query whose answer has not been fetched yet."""


class _Answers(dict[bytes, bytes]):
    """The fetched answers, by query."""

    def __missing__(self, query: bytes) -> bytes:
        raise _NewQuery(query)
