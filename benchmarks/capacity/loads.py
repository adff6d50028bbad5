"""The kinds of calls of `benchmarks.scale_out.players` that capacity is measured with."""

from collections.abc import Callable
from functools import cache
from itertools import accumulate, count
from random import choices, randint
from typing import NamedTuple

_ZIPF_EXPONENT = 0.99
"""The skew of YCSB's workloads."""

_MATCHES = count()


def one_player(rows: int) -> bytes:
    """Return the arguments for a random row."""
    return b'{"name":"p%d"}' % randint(1, rows)


def two_players(rows: int) -> bytes:
    """Return the arguments for two random rows."""
    return b'{"name":"p%d","rival":"p%d"}' % (randint(1, rows), randint(1, rows))


def timed_match(rows: int) -> bytes:
    """Return the arguments for two random rows and a new one."""
    return b'{"name":"p%d","rival":"p%d","number":%d}' % (randint(1, rows), randint(1, rows), next(_MATCHES))


def two_popular_players(rows: int) -> bytes:
    """Return the arguments for two rows from a Zipf distribution."""
    name, rival = choices(range(1, rows + 1), cum_weights=_zipf_weights(rows), k=2)
    return b'{"name":"p%d","rival":"p%d"}' % (name, rival)


@cache
def _zipf_weights(rows: int) -> list[float]:
    return [*accumulate(rank**-_ZIPF_EXPONENT for rank in range(1, rows + 1))]


def one_rival(rows: int) -> bytes:
    """Return the arguments for a random row, and the row that all calls change."""
    return b'{"name":"p%d","rival":"p1"}' % randint(1, rows)


class Load(NamedTuple):
    """A function of the app, and a source of its arguments, which gets the number of rows.

    A GET has its arguments as a query string. Each answered call adds `points` to the sum of all scores. With
    `backlog_max`, each call starts a job or a run, and callers wait while so many are unfinished for each process.
    With `is_limited`, each caller sends a tenant's key, and that tenant as the argument `league`.
    """

    words: str
    path: str
    arguments: Callable[[int], bytes] = one_player
    points: int = 0
    backlog_max: int = 0
    method: str = "POST"
    is_limited: bool = False
    opens_shards_of: str = ""
    """The suffix of the app's companion that gives each process a shard under this load."""


ONE_ROW = Load("commands on one row", "/commands/one_row", points=1)
TWO_ROWS = Load("commands on two random rows", "/commands/two_rows", two_players)
TENANTS = Load("commands of tenants on two random rows", "/commands/league_match", two_players, is_limited=True)
TIMED = Load("commands on two random rows, with an insert and app.now()", "/commands/timed_match", timed_match)
ZIPF = Load("commands on two rows from Zipf 0.99", "/commands/two_rows", two_popular_players)
HOT_ROW = Load("commands on a random row and one hot row", "/commands/two_rows", one_rival)
JOB = Load("commands that enqueue a job", "/commands/job", points=1, backlog_max=256, opens_shards_of="-jobs")
WORKFLOW = Load(
    "commands that start a workflow", "/commands/workflow", points=2, backlog_max=96, opens_shards_of="-workflows"
)
QUERY = Load("queries of one row", "/queries/query")
QUERY_BY_GET = Load(
    "queries of one row by GET", "/queries/query", lambda rows: b"name=p%d" % randint(1, rows), method="GET"
)
