"""The kinds of calls of `benchmarks.players` that capacity is measured with."""

from collections.abc import Callable
from random import randint
from typing import NamedTuple


def one_player(rows: int) -> bytes:
    """Return the arguments for a random row."""
    return b'{"name":"p%d"}' % randint(1, rows)


def two_players(rows: int) -> bytes:
    """Return the arguments for two random rows."""
    return b'{"name":"p%d","rival":"p%d"}' % (randint(1, rows), randint(1, rows))


class Load(NamedTuple):
    """A function of the app, and a source of its arguments, which gets the number of rows.

    A GET has its arguments as a query string. Each answered call adds `points` to the sum of all scores. With
    `backlog_max`, each call starts a job or a run, and callers wait while so many are unfinished for each process.
    """

    words: str
    path: str
    arguments: Callable[[int], bytes] = one_player
    points: int = 0
    backlog_max: int = 0
    method: str = "POST"


ONE_ROW = Load("commands on one row", "/commands/one_row", points=1)
TWO_ROWS = Load("commands on two random rows", "/commands/two_rows", two_players)
JOB = Load("commands that enqueue a job", "/commands/job", points=1, backlog_max=256)
WORKFLOW = Load("commands that start a workflow", "/commands/workflow", points=2, backlog_max=96)
QUERY = Load("queries of one row", "/queries/query")
QUERY_BY_GET = Load(
    "queries of one row by GET", "/queries/query", lambda rows: b"name=p%d" % randint(1, rows), method="GET"
)
