"""The demonstration, made small: it checks itself, and here its exit code is checked."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import click
import pytest

from ropewalk.cli.demos import demo as demo_command
from ropewalk.host.ports import claim_ports
from tests.cli.answering import BEHIND_A_PROXY
from tests.support import patient_httpx as httpx

REPOSITORY = Path(__file__).parents[2]


@pytest.mark.first_tier
def test_the_demonstration_settles_the_examples_and_balances() -> None:
    command = [sys.executable, "-m", "ropewalk", "demo", "--once", "--entries", "2000", "--seconds", "0.2"]
    environment = os.environ | BEHIND_A_PROXY
    ran = subprocess.run(
        command, cwd=REPOSITORY, env=environment, capture_output=True, text=True, check=False, timeout=120
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    for line in (
        "Debits equal credits",
        "Debits still equal credits",
        "R01 insufficient funds",
        "refused",
        "Sent twice with one id: created, then exists",
        "0110 code 51",
        "0230 code 00",
        "0430 code 00",
        "Stopping, and deleting its data",
    ):
        assert line in ran.stdout
    assert ran.stdout.count("broken.ach, line") == 3
    assert "127.0.0.1" not in ran.stdout, "an address is dead a moment later"


def test_it_listens_on_the_port_that_is_given_also_if_it_is_to_end(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        command = [sys.executable, "-m", "ropewalk", "demo", "--once", "--port", port]
        ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120)
    assert ran.returncode == 1
    assert f"Can't listen on 127.0.0.1, port {port}" in ran.stderr
    assert "stays up" not in ran.stdout


def test_it_takes_a_free_port_only_if_the_default_is_taken(monkeypatch) -> None:
    ports = []
    monkeypatch.setenv("CI", "")
    monkeypatch.setattr(demo_command, "load_part", lambda *_: lambda run, **_: ports.append(run.port))
    [default] = claim_ports(1)
    monkeypatch.setattr(demo_command, "PORT", default)
    with socket.create_server(("127.0.0.1", default)):
        demo_command.demo.main(["story"], standalone_mode=False)
    demo_command.demo.main(["story"], standalone_mode=False)
    assert ports == [0, default]


@pytest.fixture
def runs(monkeypatch) -> list:
    """The function, `stays` and options of each demonstration that the command would run."""
    calls = []
    monkeypatch.setenv("CI", "")
    monkeypatch.setattr(
        demo_command,
        "load_part",
        lambda _, name: lambda run, **own: calls.append((name.split(":")[1], run.stays, own)),
    )
    return calls


def test_three_nodes_stay_up_but_older_commands_exit_as_before(runs) -> None:
    for words in (
        "commerce",
        "commerce --nodes 3",
        "commerce --nodes 3 --once",
        "cluster --nodes 3",
        "media --nodes 3",
    ):
        demo_command.demo.main([*words.split(), "--port", "0"], standalone_mode=False)
    assert [stays for _, stays, _ in runs] == [False, True, False, False, True]
    assert [name for name, _, _ in runs[:2]] == ["run_demo", "run_on_nodes"]


@pytest.mark.parametrize(
    ("words", "error"), [("story --nodes 3", "These can: payments"), ("media --nodes 1", "several")]
)
def test_a_number_of_nodes_that_a_demonstration_lacks_is_refused(words, error) -> None:
    with pytest.raises(click.UsageError, match=error):
        demo_command.demo.main(words.split(), standalone_mode=False)


def test_a_demonstration_keeps_a_nodes_option_of_its_own(runs, monkeypatch) -> None:
    option = click.Option(["--nodes"], type=int)
    monkeypatch.setitem(demo_command._OFFERED, "story", demo_command._OFFERED["story"]._replace(options=[option]))
    monkeypatch.setattr(demo_command.demo, "params", [*demo_command.demo.params, option])
    demo_command.demo.main(["story", "--nodes", "7", "--once"], standalone_mode=False)
    demo_command.demo.main(["commerce", "--nodes", "3", "--once"], standalone_mode=False)
    assert runs == [("run_demo", False, {"nodes": 7}), ("run_on_nodes", False, {})]


def test_it_says_at_the_start_that_it_will_stay_up_and_where_its_page_is(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "demo", "--port", "0", "--entries", "10", "--seconds", "0"]
    environment = {**os.environ, "CI": "", "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        opening = [demo.stdout.readline() for _ in range(2)]
        try:
            page = httpx.get(next(line for line in demo.stdout if "http://" in line).split()[-1])
        finally:
            demo.kill()
    assert "<title>Payments" in page.text
    assert "it stays up" in opening[1]


def test_without_the_examples_at_hand_the_same_files_are_made(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "demo", "--once", "--entries", "10", "--seconds", "0"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert ran.stdout.count("broken.ach, line") == 3


def test_its_results_are_json_too_and_then_it_ends(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "demo", "--json", "--entries", "10", "--seconds", "0"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120)
    assert ran.returncode == 0, ran.stderr
    results = [json.loads(line) for line in ran.stdout.splitlines()]
    steps = {each["step"] for each in results}
    assert steps == {"started", "file", "transfer", "card", "window", "settled_file", "books", "burst"}
    [books] = [each for each in results if each["step"] == "books"]
    assert books["debit_cents"] == books["credit_cents"] > 0
