"""`ropewalk prove --partitions`."""

import secrets
import time
from dataclasses import dataclass

import pytest
from click.testing import CliRunner

from ropewalk import App
from ropewalk.cli.proving.prove import prove
from ropewalk.errors import Rejected
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Passed
from tests.app.state_machine.spanning_commands import contended


@dataclass
class Token:
    id: str


def tokens_app(draw=secrets.token_hex, *, count_max=1_000, partitions=1):
    app = App("tokens", partitions=partitions)
    tokens = app.table(Token)

    @app.command(partition_by="user")
    def issue(user: int) -> None:
        tokens.add(Token(str(draw())))

    @app.invariant
    def has_few_tokens() -> bool:
        return len(tokens) <= count_max

    return app


# Only the concurrent calls are so many.
limited = tokens_app(count_max=60)


@pytest.mark.parametrize("seed", range(6))
def test_concurrent_calls_under_faults_are_serializable(seed):
    verdict = run_concurrently(contended.app, seed, partitions=2 + seed % 3)
    assert isinstance(verdict, Passed), verdict.claim
    assert verdict.acknowledged > 20


def test_a_seed_repeats_its_run_though_the_app_draws_secrets():
    first, second = (run_concurrently(tokens_app(), 6, partitions=3) for _ in range(2))
    assert isinstance(first, Passed)
    assert first == second


def test_an_app_that_has_no_serial_run_is_refused():
    with pytest.raises(Rejected, match=r"app\.now"):
        run_concurrently(tokens_app(time.time_ns), 0, partitions=2)


def test_an_app_that_fixes_its_number_of_partitions_is_proved_too():
    assert isinstance(run_concurrently(tokens_app(partitions=2), 0, partitions=3), Passed)


def test_a_failure_prints_the_command_that_repeats_it():
    words = [f"{__name__}:limited", "--partitions", "2", "--seed", "1"]
    result = CliRunner().invoke(prove, words)
    assert result.exit_code == 1
    assert "the invariant has_few_tokens returned False" in result.output
    assert f"repeat it with: ropewalk prove {' '.join(words)}" in result.output
