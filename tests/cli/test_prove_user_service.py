"""`ropewalk prove MODULE:SERVICE` as the author of a service meets it."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import INTERRUPTED
from ropewalk.cli.proving.prove import prove
from ropewalk.testing.verdict import Passed
from tests.cli.running import ROOT, ropewalk

MISTAKEN = "tests.testing.canaries.mistaken"


def test_a_sound_service_holds() -> None:
    ran = ropewalk("prove", f"{MISTAKEN}:sound", "--seeds", "3")
    assert ran.returncode == 0, ran.stderr
    assert f"3 simulations of {MISTAKEN}:sound in " in ran.stdout
    assert "every promise held" in ran.stdout


def test_a_mistake_ends_the_proof_and_is_told_with_its_story_and_how_to_repeat_it() -> None:
    ran = ropewalk("prove", f"{MISTAKEN}:paid_twice", "--seeds", "50")
    assert ran.returncode == 1, ran.stderr
    first, expected, led, *story, repeat, total = ran.stdout.splitlines()
    seed = first.partition("BROKEN in seed ")[2].partition(":")[0]
    assert "broken invariant: nobody pays the same twice" in first
    assert expected == "  expected: check holds after every command"
    assert led == "  what led to it:"
    assert 1 <= len(story) <= 2
    assert repeat == f"  repeat it with: ropewalk prove {MISTAKEN}:paid_twice --seed {seed}"
    assert "1 broken" in total
    again = ropewalk(*repeat.partition("ropewalk ")[2].split())
    assert again.stdout.splitlines()[:-1] == ran.stdout.splitlines()[:-1]


def test_what_depends_on_the_order_of_a_set_is_repeated_by_its_seed() -> None:
    first, again = [ropewalk("prove", f"{MISTAKEN}:of_a_set", "--seed", "0").stdout for _ in range(2)]
    assert "was answered 'A" in first
    assert first.splitlines()[:-1] == again.splitlines()[:-1]


def test_a_mistake_as_json() -> None:
    ran = ropewalk("prove", f"{MISTAKEN}:forgetful", "--json")
    told = json.loads(ran.stdout)
    [breach] = told["breaches"]
    assert ran.returncode == 1
    assert (told["workload"], breach["expected"]) == (f"{MISTAKEN}:forgetful", "apply returns an Applied")
    assert breach["story"]


def test_a_function_says_what_is_asked(tmp_path: Path) -> None:
    (tmp_path / "asking.py").write_text(
        f"from {MISTAKEN} import Pay\n\ndef pay(random):\n    return Pay('ada', random.randint(1, 100))\n"
    )
    command = [sys.executable, "-m", "ropewalk", "prove", f"{MISTAKEN}:paid_twice", "--commands", "asking:pay"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "    Pay(purse='ada', amount=" in ran.stdout, ran.stderr
    assert f"repeat it with: ropewalk prove {MISTAKEN}:paid_twice --commands asking:pay --seed " in ran.stdout


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (
            ["bonk"],
            "'bonk' is not a service. Use MODULE:SERVICE, or one of apps, attempts, bank, branches, clinical, ",
        ),
        (["no_such:service"], "There is no module 'no_such'"),
        ([f"{MISTAKEN}:soud"], f"{MISTAKEN} has no 'soud'. Its services: {MISTAKEN}:sound, "),
        ([f"{MISTAKEN}:sound", "--commands", f"{MISTAKEN}:SEATS"], f"{MISTAKEN} has no function 'SEATS'"),
        ([f"{MISTAKEN}:sound", "--commands", "pay"], "'pay' names no function. Use MODULE:FUNCTION"),
        ([f"{MISTAKEN}:sound", "--commands", "builtins:repr"], "returned '<random.Random object"),
        (["bank", "--commands", "builtins:repr"], "bank has its own commands"),
    ],
)
def test_what_can_not_be_proved_is_told_in_a_sentence(words: list[str], told: str) -> None:
    ran = ropewalk("prove", *words)
    assert ran.returncode in (1, 2)
    assert told in ran.stderr
    assert "Traceback" not in ran.stderr


def test_an_interrupted_proof_tells_what_was_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(_: object, seeds: range) -> Iterator[Passed]:
        yield Passed(seeds[0], [], acknowledged=7)
        raise KeyboardInterrupt

    monkeypatch.setattr("ropewalk.cli.proving.prove._run_own", interrupted)
    ran = CliRunner().invoke(prove, [f"{MISTAKEN}:sound"])
    assert ran.exit_code == INTERRUPTED
    assert f"1 simulation of {MISTAKEN}:sound in " in ran.output
    assert "every promise held (7 acknowledged)" in ran.output


def test_ctrl_c_ends_it_without_a_traceback() -> None:
    command = [sys.executable, "-m", "ropewalk", "prove", f"{MISTAKEN}:sound", "--seeds", "100000"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(timeout=5)
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate()
    # Click before 8.5 ends the line that the terminal shows ^C in.
    assert (process.returncode, errors.strip()) == (INTERRUPTED, "")


def test_its_workers_end_when_it_is_killed() -> None:
    command = [sys.executable, "-m", "ropewalk", "prove", f"{MISTAKEN}:sound", "--seeds", "100000"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(timeout=5)
        process.kill()
        # Its workers have the same pipe, which ends only with the last of them.
        assert process.communicate()[0] == b""
