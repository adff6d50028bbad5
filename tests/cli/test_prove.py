"""`ropewalk prove` as whoever signs off meets it."""

import json

import pytest
from click.testing import CliRunner

from ropewalk.cli.proving.prove import prove
from ropewalk.core.reply_store import ReplyStore
from tests.cli.running import ropewalk


def test_simulations_that_hold_are_counted() -> None:
    ran = ropewalk("prove", "bank", "--seeds", "6", "--first", "40")
    assert ran.returncode == 0, ran.stderr
    assert "6 simulations of bank" in ran.stdout
    assert "every promise held" in ran.stdout


def test_results_as_json() -> None:
    told = json.loads(ropewalk("prove", "bank", "--seed", "3", "--json").stdout)
    assert (told["workload"], told["seeds"], told["breaches"]) == ("bank", 1, [])
    assert told["acknowledged"] > 0


def test_a_broken_simulation_is_shown_with_the_one_command_that_repeats_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReplyStore, "_remember", lambda *_: None)
    runs = (CliRunner().invoke(prove, ["bank", "--seed", str(seed)]) for seed in range(20))
    broken = next(ran.output for ran in runs if ran.exit_code == 1)
    seed = broken.partition("BROKEN in seed ")[2].partition(":")[0]
    assert f"repeat it with: ropewalk prove bank --seed {seed}\n" in broken
    assert "site 0 leads from" in broken
