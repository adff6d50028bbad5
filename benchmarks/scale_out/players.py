"""An app with one call of each kind that scales differently."""

from dataclasses import dataclass
from datetime import datetime

from benchmarks.capacity.slow_clock import inherited_clock
from ropewalk import App, Flow

CLOCK = inherited_clock()

app = App("players")


@dataclass
class Player:
    """A small row."""

    name: str
    score: int = 0


@dataclass
class Match:
    """A row that is only added."""

    name: str
    number: int
    at: datetime


players = app.table(Player, key="name")
matches = app.table(Match, key=("name", "number"))


@app.command
def register(name: str) -> None:
    """Add a player."""
    players.put(Player(name))


@app.command
def register_all(first: int, last: int) -> None:
    """Add the players with these numbers, and those between."""
    for number in range(first, last + 1):
        players.put(Player(f"p{number}"))


@app.command
def one_row(name: str) -> None:
    """Change one row."""
    players[name].score += 1


@app.command
def two_rows(name: str, rival: str) -> None:
    """Change two rows, which may be in different partitions."""
    players[name].score += 1
    players[rival].score -= 1


@app.command(owner={"league": "league"})
def league_match(league: str, name: str, rival: str) -> None:  # noqa: ARG001
    """Change two rows for a tenant."""
    players[name].score += 1
    players[rival].score -= 1


@app.command
def timed_match(name: str, rival: str, number: int) -> None:
    """Change two rows, and add one with the time."""
    players[name].score += 1
    players[rival].score -= 1
    matches.put(Match(name, number, app.now()))


@app.command
def job(name: str) -> None:
    """Change one row, and enqueue a job."""
    players[name].score += 1
    congratulate.enqueue(name)


@app.command
def workflow(name: str) -> None:
    """Change one row, and start a workflow."""
    players[name].score += 1
    promote.enqueue(name)


@app.command
def slow(name: str) -> None:
    """Change one row, after a few milliseconds of computing."""
    sum(range(200_000))
    players[name].score += 1


@app.query
def query(name: str) -> Player:
    """Read one row."""
    return players[name]


@app.query
def points() -> int:
    """Add up all scores, to check that each command took effect once."""
    return sum(each.score for each in players)


def count_end() -> None:
    """Tell a benchmark of capacity that a piece of work has ended."""
    if CLOCK is not None:
        CLOCK.count_end()


@app.job
async def congratulate(name: str) -> None:  # noqa: ARG001
    """Do nothing, so that only the platform's work is measured."""
    count_end()


async def announce(name: str) -> None:  # noqa: ARG001
    """Do nothing, as a workflow's plain step."""
    count_end()


@app.workflow
async def promote(flow: Flow, name: str) -> None:
    """Run a command and a plain step."""
    await flow.do(one_row, name)
    await flow.do(announce, name)
