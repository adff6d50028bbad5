"""`ropewalk advise`: from a file, and from answers to its questions."""

import json
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from ropewalk.advice.profile import TYPICAL, Machine
from ropewalk.advice.profile_store import keep
from ropewalk.cli.main import main

SEATS = """name = "Concert seats"
writes_per_s = 1200
write_pause_s = 60
loss_s = 0
write_regions = 1
server_used = 0.4
hottest_key = 0.01
database_people = 2
needs = []
operations = [
  { name = "reserve a seat", checks = true, harm = "money" },
  { name = "show the plan", merges = true, harm = "none" },
]
"""


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.chdir(tmp_path)


def advised(*words: str, typed: str = "") -> Result:
    return CliRunner().invoke(main, ["advise", *words], input=typed)


def as_json(*words: str) -> Any:
    done = advised(*words, "--json")
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def test_a_file_is_advised_on() -> None:
    Path("seats.toml").write_text(SEATS)
    told = as_json("seats.toml")
    assert (told["name"], told["profile"]) == ("Concert seats", "typical")
    assert (told["placement"], told["hosting"]) == ("centralised", "self-hosted")
    assert [(each["name"], each["consistency"], each["rule"], each["read"]) for each in told["operations"]] == [
        ("reserve a seat", "strong", "C1", "Strong"),
        ("show the plan", "eventual", "C5", "Stale"),
    ]
    assert {"engine": "nats://", "copies": 3, "partitions": 1}.items() <= told["design"].items()
    assert {"rule": "P6", "value": 1200, "limit": 10000}.items() <= told["reasons"][0].items()
    assert {turn["key"]: turn["at"] for turn in told["turns"]}["writes_per_s"] == 10_000
    assert "growth" in told["assumed"]
    assert told["contradictions"] == []
    assert told == as_json("seats.toml")


def test_a_person_reads_the_decision_its_reasons_and_what_was_assumed() -> None:
    Path("seats.toml").write_text(SEATS)
    done = advised("seats.toml", "--details")
    assert done.exit_code == 0
    for said in ("Don't distribute", "https://", "await node.get(key, level=Strong())", "growth = 1", "SSD"):
        assert said in done.output


def test_needs_that_contradict_each_other_are_no_error() -> None:
    Path("seats.toml").write_text(SEATS.replace("write_pause_s = 60", "write_pause_s = 0"))
    [told] = as_json("seats.toml")["contradictions"]
    assert told["rule"] == "X1"
    assert "reserve a seat" in told["text"]
    assert advised("seats.toml").output.index("Conflict") < advised("seats.toml").output.index("distribute:")


def test_a_bad_file_or_profile_is_named_in_one_message() -> None:
    Path("seats.toml").write_text(SEATS.replace("1200", "-1"))
    done = advised("seats.toml")
    assert (done.exit_code, done.stdout) == (2, "")
    assert done.stderr.startswith("Error: seats.toml, line 2: writes_per_s is -1. Use a number, 0 or more")
    Path("seats.toml").write_text(SEATS)
    keep(msgspec.structs.replace(TYPICAL, name="there", machine=Machine("elsewhere", "x", 2)))
    for profile in ("there", "nowhere"):
        done = advised("seats.toml", "--profile", profile)
        assert (done.exit_code, done.stdout) == (2, "")
        assert profile in done.stderr
    assert advised("missing.toml").exit_code == 2


def test_questions_lead_to_the_same_advice_as_the_file_that_they_save() -> None:
    typed = [
        "reserve a seat",
        "checks",
        "money",
        "show the plan",
        "merges",
        "",
        "",
        "1 minute",
        "1,200",
        "1",
        "many",
        "2 GB",
    ]
    numbered = re.findall(r"\d+\. [A-Z]", advised(typed="\n".join([*typed, *[""] * 20])).stderr)
    # Five questions are answered, one of them twice. The others get their defaults.
    done = advised(typed="\n".join([*typed, *[""] * (len(numbered) - 6), "saved.toml", ""]))
    assert done.exit_code == 0, done.output
    assert "'many' can't be used. Type a number, 0 or more, or a size" in done.stderr
    told = as_json("saved.toml")
    assert [each["consistency"] for each in told["operations"]] == ["strong", "eventual"]
    assert told["decision"] in " ".join(done.stdout.split())
    assert "write_pause_s" not in told["assumed"]


def test_the_value_in_brackets_is_the_one_that_is_taken() -> None:
    done = advised(typed="\n".join(["look", "", "", "", "", "1200", *[""] * 20]))
    assert "How many reads a second? [1,200]" in done.stderr
    assert "reads_per_s = 1,200" in done.stdout


def test_there_are_at_most_fourteen_questions_and_none_that_changes_nothing() -> None:
    asked = advised(typed="\n".join(["look", *[""] * 20])).stderr
    numbers = [int(number) for number in re.findall(r"(\d+)\. [A-Z]", asked)]
    assert numbers == list(range(1, len(numbers) + 1))
    assert 4 < len(numbers) <= 14
    # Three nodes lose no write, whatever the answer.
    replicated = advised(typed="\n".join(["look", "", "", "", "10 s", *[""] * 20])).stderr
    assert "may be lost" in asked
    assert "may be lost" not in replicated


def test_a_value_can_be_replaced_on_the_command_line() -> None:
    Path("seats.toml").write_text(SEATS)
    relaxed = as_json(
        "seats.toml", "--set", "write_pause_s=2 hours", "--set", "loss_s=15min", "--set", "reads_per_s=100"
    )
    assert relaxed["design"]["stage"] == "one process"
    for setting, says in (("data_gb=5 minutes", 'a size such as "2 TB"'), ("size=1", "data_gb")):
        done = advised("seats.toml", "--set", setting)
        assert (done.exit_code, says in done.stderr) == (2, True)
