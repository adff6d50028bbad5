"""Machine code is kept for the next process, and never used with other sources than its own."""

import importlib.util
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from numba.core import config

from ropewalk.systems.payments import jit

CALLED = "from ropewalk.systems.payments.jit import inlined\n\n\n@inlined\ndef rule(x):\n    return x + {}\n"
CALLER = """
from ropewalk.systems.payments.jit import compiled
from called import rule

@compiled
def answer(x):
    return rule(x)
"""
ANEW, KEPT = False, True


@pytest.fixture(autouse=True)
def sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A program of two files, in the place of the ledger, and a cache folder beside it."""
    folder = tmp_path / "sources"
    folder.mkdir()
    (folder / "program.py").write_text(CALLER)
    (folder / "called.py").write_text(CALLED.format(1))
    monkeypatch.setattr(jit, "LEDGER", folder)
    monkeypatch.setattr(jit, "_functions", [])
    monkeypatch.setattr(config, "CACHE_DIR", str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    return folder


def load(sources: Path, name: str) -> ModuleType:
    """Load a module as a new process does."""
    spec = importlib.util.spec_from_file_location(name, sources / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


def start(sources: Path) -> ModuleType:
    load(sources, "called")
    return load(sources, "program")


def run(sources: Path) -> tuple[int, bool]:
    """What the program answers, and whether machine code was kept for it."""
    answer = start(sources).answer
    return answer(1), answer._cache_hits.total() == 1


def kept(folder: Path) -> list[Path]:
    return sorted(folder.glob("ropewalk/program.answer-*"))


def test_what_was_compiled_is_kept_until_a_rule_in_another_file_changes(sources: Path) -> None:
    assert [run(sources) for _ in range(2)] == [(2, ANEW), (2, KEPT)]
    (sources / "called.py").write_text(CALLED.format(2))
    assert [run(sources) for _ in range(2)] == [(3, ANEW), (3, KEPT)]
    (sources / "called.py").write_text(CALLED.format(1))
    assert run(sources) == (2, KEPT)


def test_a_damaged_file_is_compiled_anew(sources: Path, tmp_path: Path) -> None:
    run(sources)
    [file] = kept(tmp_path)
    for damaged in (b"", file.read_bytes()[:-1], file.read_bytes()[:-1] + b"?"):
        file.write_bytes(damaged)
        assert [run(sources) for _ in range(2)] == [(2, ANEW), (2, KEPT)]


def test_two_processes_at_once_leave_one_whole_file(sources: Path, tmp_path: Path) -> None:
    program = (
        "import sys; from pathlib import Path; from ropewalk.systems.payments import jit;"
        f"jit.LEDGER = Path({str(sources)!r}); sys.path.insert(0, {str(sources)!r});"
        "from program import answer; print(answer(1))"
    )
    command = [sys.executable, "-B", "-c", program]
    environment = {"NUMBA_CACHE_DIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[3])}
    both = [subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) for _ in range(2)]
    assert [each.communicate()[0] for each in both] == ["2\n", "2\n"]
    assert len(kept(tmp_path)) == 1
    assert run(sources) == (2, KEPT)


def test_where_no_folder_can_be_written_each_process_compiles(
    sources: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").write_text("")
    monkeypatch.setattr(config, "CACHE_DIR", str(tmp_path / "file"))
    assert [run(sources) for _ in range(2)] == [(2, ANEW), (2, ANEW)]


def test_only_the_newest_files_of_a_function_are_kept(sources: Path, tmp_path: Path) -> None:
    (tmp_path / "ropewalk").mkdir()
    other = tmp_path / "ropewalk" / "program.other-1"
    for name in ("program.other-1", *(f"program.answer-{number}" for number in range(2 * jit.KEPT_MAX))):
        (tmp_path / "ropewalk" / name).write_text("")
    run(sources)
    assert len(kept(tmp_path)) == jit.KEPT_MAX
    assert other.exists()


def test_sources_that_changed_while_they_were_loaded_leave_nothing(sources: Path, tmp_path: Path) -> None:
    program = start(sources)
    (sources / "called.py").write_text(CALLED.format(2))
    assert program.answer(1) == 2
    assert kept(tmp_path) == []


def test_a_function_that_is_inlined_can_be_called_by_python(sources: Path) -> None:
    assert load(sources, "called").rule(1) == 2
