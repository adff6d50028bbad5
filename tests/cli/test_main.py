"""The command line starts fast, and every command that it lists is there."""

import os
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner

import ropewalk
from ropewalk.__main__ import main as begin
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN, Refusal
from tests.cli.running import ROOT
from tests.cli.running import ropewalk as forked
from tests.cli.walking import every_command
from tests.support import preloaded


def test_every_listed_command_can_be_loaded_and_explains_itself() -> None:
    commands = dict(every_command())
    assert "payments ach validate" in commands
    assert [words for words, command in commands.items() if not command.help] == []


def test_the_help_tells_the_exit_codes() -> None:
    told = CliRunner().invoke(main, ["--help"]).stdout
    assert all(f"{code} if " in " ".join(told.split()) for code in (Refusal.exit_code, NO_SERVICE, TRY_AGAIN))


def test_starting_imports_no_command_and_no_service() -> None:
    script = "import sys, ropewalk.cli.main; print({'asyncio', 'msgspec', 'numpy'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "set()\n"


def test_a_command_that_asks_a_service_imports_no_other_command_line() -> None:
    script = (
        "import sys; from ropewalk.__main__ import main; "
        "sys.argv = ['ropewalk', 'status', '--url', 'http://127.0.0.1:9']\n"
        "try:\n    main()\nexcept SystemExit as ended:\n"
        "    print(ended.code, 'httpx' in sys.modules, 'pygments' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == f"{NO_SERVICE} True False\n"


def test_python_dash_m_is_the_same_command() -> None:
    done = subprocess.run([sys.executable, "-m", "ropewalk", "--help"], capture_output=True, text=True, check=True)
    assert "payments" in done.stdout


@pytest.mark.parametrize("words", ["", "--help", "nothing", "payments ach validate examples/ach/broken.ach"])
def test_a_command_that_tests_fork_says_and_ends_as_one_that_is_started(words: str) -> None:
    command = [sys.executable, "-m", "ropewalk", *words.split()]
    started = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    ended = forked(*words.split())
    assert (ended.returncode, ended.stdout, ended.stderr) == (started.returncode, started.stdout, started.stderr)


def test_a_command_that_can_not_be_imported_says_so_when_tests_fork_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "httpx.py").write_text("raise ImportError('torn')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(preloaded, "fork_server", cache(preloaded.fork_server.__wrapped__))
    failed = forked("status")
    assert (failed.returncode, "ImportError: torn" in failed.stderr) == (1, True), failed.stderr
    assert forked("--help").returncode == 0


@pytest.mark.parametrize("imported", ["click", "numba"])
def test_ctrl_c_while_something_is_imported_ends_it_quietly(imported: str, tmp_path: Path) -> None:
    (tmp_path / f"{imported}.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)\n")
    command = [sys.executable, "-m", "ropewalk", "up", "payments", "--engine", "memory:", "--port", "0"]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


def test_the_command_that_is_installed_begins_as_python_dash_m_does() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["scripts"] == {"ropewalk": f"{begin.__module__}:{begin.__name__}"}


def test_what_the_package_offers_is_imported_when_it_is_asked_for() -> None:
    assert all(getattr(ropewalk, name).__name__ == name for name in ropewalk.__all__)
    assert set(ropewalk.__all__) <= set(dir(ropewalk))
    with pytest.raises(AttributeError, match="module 'ropewalk' has no attribute 'nothing'"):
        _ = ropewalk.nothing


@pytest.mark.parametrize(
    "words",
    [
        ["up", "payments", "--port", "99999"],
        ["up", "payments", "--cards-port", "99999"],
        ["up", "coordination", "--port", "-1"],
        ["serve", "tests.cli.served:SERVICE", "--port", "99999"],
        ["demo", "--port", "99999"],
    ],
)
def test_a_port_that_there_is_none_of_is_a_wrong_use(words: list[str]) -> None:
    done = subprocess.run([sys.executable, "-m", "ropewalk", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "0<=x<=65535" in done.stderr


@pytest.mark.parametrize("words", [["nothing"], ["payments", "ach", "nothing"], ["payments", "ach", "validate"]])
def test_a_command_that_is_not_there_exits_with_2(words: list[str]) -> None:
    done = subprocess.run([sys.executable, "-m", "ropewalk", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "Error" in done.stderr
