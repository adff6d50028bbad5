"""The state machines of resilience and gossip are pure: time and randomness are arguments."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.style.tidy_rules import IMPURE_IMPORT, does_io

FOLDER = Path(__file__).parents[3] / "ropewalk" / "net"
MACHINES = (
    "admission",
    "bulkhead",
    "circuit_breaker",
    "deadlines",
    "hedging",
    "load_balancer",
    "outcomes",
    "retries",
    "retry_budget",
)
GOSSIP = ("datagrams", "limits", "member", "membership", "messages")


def impure(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                yield from (each.name for each in names if IMPURE_IMPORT.match(each.name))
            case ast.ImportFrom(module=str(name)) if IMPURE_IMPORT.match(name) or does_io(name):
                yield name
            case ast.AsyncFunctionDef(name=name):
                yield f"async {name}"


@pytest.mark.parametrize(
    "name", [*(f"resilience/{name}" for name in MACHINES), *(f"gossip/{name}" for name in GOSSIP)]
)
def test_a_machine_is_pure(name: str) -> None:
    assert list(impure((FOLDER / f"{name}.py").read_text())) == []


def test_a_planted_clock_is_found() -> None:
    assert list(impure("import time\nfrom random import Random\nasync def wait(): pass")) == [
        "time",
        "random",
        "async wait",
    ]
