"""Installed packages add systems and engines by entry points, and a broken or deleted one costs only itself."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import httpx
import pytest

from ropewalk.cli_toolkit.registry import BUILT_IN, INSTALLED
from ropewalk.errors import Rejected
from ropewalk.plugins import SYSTEMS_GROUP, entry_points, load
from ropewalk.storage import folder_of, is_shared, open_engine

ROOT = Path(__file__).parents[2]

PACKAGE = {
    "tally-1.0.dist-info/METADATA": "Metadata-Version: 2.1\nName: tally\nVersion: 1.0\n",
    "tally-1.0.dist-info/entry_points.txt": """
[ropewalk.systems]
tally = tally_plugin:SYSTEM
# ignored = tally_plugin:SYSTEM
torn = tally_torn:SYSTEM
hollow = tally_plugin : HOLLOW [extra]
serve = tally_plugin:HOLLOW
media = tally_plugin:SYSTEM
wrong = tally_plugin:Demo

[ropewalk.engines]
vapour = tally_parts:ENGINE
torn = tally_torn:ENGINE
memory = tally_torn:ENGINE
""",
    "tally_torn.py": "raise RuntimeError('torn in two')",
    "tally_plugin.py": """
from ropewalk.plugins import Demo, System

SYSTEM = System("Count things.", service="tally_parts:tally", demos={"tally": Demo("tally_parts:demo", "counts.")})
HOLLOW = System(
    "Nothing.", up="tally_torn:up", commands="tally_torn:group", simulations="tally_torn:SIMULATIONS",
    demos={"hollow": Demo("tally_torn:demo", "fails.")},
)
""",
    "tally_parts.py": """
import asyncio
from pathlib import Path

import msgspec

from ropewalk import Applied, Service, open_engine, open_node
from ropewalk.storage import EnginePlugin


class Add(msgspec.Struct, frozen=True, tag=True):
    name: str


def apply(counts, entry):
    count = counts.get(entry.command.name, 0) + 1
    return Applied(count, writes={entry.command.name: count})


tally = Service.keyed("tally", commands=Add, value=int, reply=int, apply=apply)
ENGINE = EnginePlugin(lambda _: open_engine("memory:"), folder_of=lambda url: Path(url.partition(":")[2]))


def demo(run):
    async def count():
        async with open_node(tally, open_engine("vapour:")) as node:
            await node.call(Add("sheep"))
            run.console.print(f"{(await node.call(Add('sheep'))).value} sheep")

    asyncio.run(count())
""",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder in which the package is installed."""
    folder = tmp_path_factory.mktemp("site")
    for name, text in PACKAGE.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return folder


def ropewalk(folder: Path, words: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a folder, which `python -m` puts on the path."""
    command = [sys.executable, "-m", "ropewalk", *words.split()]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.parametrize("group", [SYSTEMS_GROUP, "console_scripts", "pytest11"])
def test_entry_points_are_those_that_the_standard_library_finds(
    group: str, site: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(site)
    expected = [
        (each.name, f"{each.module}:{each.attr}".removesuffix(":None")) for each in metadata.entry_points(group=group)
    ]
    assert sorted(entry_points(group)) == sorted(expected) != []


def test_a_checkout_that_is_not_installed_has_the_systems_of_pyproject() -> None:
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][SYSTEMS_GROUP] == BUILT_IN


@pytest.mark.parametrize("name", BUILT_IN)
def test_every_part_of_a_built_in_system_can_be_loaded(name: str) -> None:
    system = INSTALLED[name]
    demos = [reference for demo in system.demos.values() for reference in (demo.run, *demo.options)]
    for reference in (system.up, system.commands, system.simulations, system.nodes or system.sites, *demos):
        load(name, reference, object)
    if system.repartition:
        load(name, system.repartition)


def test_an_outside_engine_is_found_by_its_scheme(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(site)
    assert type(open_engine("vapour:here")) is type(open_engine("memory:"))
    assert (folder_of("vapour:here"), is_shared("vapour:here")) == (Path("here"), False)
    with pytest.raises(Rejected, match=r"Unknown engine .* Plug-ins add these schemes: torn: vapour:$"):
        open_engine("vapor:")


def test_a_broken_engine_is_reported_when_it_is_opened(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(site)
    assert (folder_of("torn:here"), is_shared("torn:here")) == (None, False)
    with pytest.raises(Rejected, match=r"plug-in torn can't load tally_torn:ENGINE \(RuntimeError: torn in two\)"):
        open_engine("torn:here")


def test_an_outside_system_is_served_on_an_outside_engine(site: Path, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "up", "tally", "--engine", "vapour:data", "--port", "0", "--json"]
    environment = os.environ | {"PYTHONPATH": str(site)}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True) as node:
        try:
            url = json.loads(node.stdout.readline())["url"]
            reply = httpx.post(f"{url}/commands/Add", json={"name": "sheep"}, timeout=30, trust_env=False)
        finally:
            node.send_signal(signal.SIGTERM)
    assert (reply.status_code, reply.json()["reply"]) == (200, 1)


@pytest.mark.parametrize(
    ("words", "printed"), [("demo tally", "2 sheep"), ("prove tally --seed 0", "every promise held")]
)
def test_an_outside_system_is_demonstrated_and_proved(words: str, printed: str, site: Path) -> None:
    ran = ropewalk(site, f"{words} --once" if words.startswith("demo") else words)
    assert (ran.returncode, printed in ran.stdout) == (0, True), ran.stdout + ran.stderr


def test_help_lists_the_working_systems_and_warns_of_the_others(site: Path) -> None:
    ran = ropewalk(site, "--help")
    listed = [line.split()[0] for line in ran.stdout.partition("Systems:\n")[2].partition("\n\n")[0].splitlines()]
    assert (ran.returncode, listed) == (0, sorted([*BUILT_IN, "hollow"]))
    assert "Run your app or service." in ran.stdout
    warnings = ("has the name media", "`ropewalk serve` exists", "torn in two", "expected System, got type")
    assert [ran.stderr.count(each) for each in warnings] == [1, 1, 1, 1], ran.stderr


@pytest.mark.parametrize("words", ["torn", "hollow", "up hollow", "demo hollow --once", "prove hollow"])
def test_a_command_of_a_broken_system_says_what_failed(words: str, site: Path) -> None:
    ran = ropewalk(site, words)
    assert ran.returncode == 1
    assert ran.stderr.endswith("(RuntimeError: torn in two). Repair or uninstall its package.\n")
    assert "Traceback" not in ran.stderr


def test_the_rest_works_without_the_folders_of_media_clinical_and_logistics(tmp_path: Path) -> None:
    deleted = ("media", "clinical", "logistics")
    shutil.copytree(ROOT / "ropewalk", tmp_path / "ropewalk", ignore=shutil.ignore_patterns(*deleted))
    for words in ("--help", "up --help", "demo --help", "prove coordination --seed 0"):
        ran = ropewalk(tmp_path, words)
        assert (ran.returncode, ran.stderr) == (0, "")
        assert [name for name in deleted if name in ran.stdout] == []
    assert "needs the system logistics" in ropewalk(tmp_path, "demo story --once").stderr
