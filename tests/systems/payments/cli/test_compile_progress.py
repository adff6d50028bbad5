"""The first start of payments says that the ledger is compiled, or how to get the compiler."""

import io
import os
import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console

from ropewalk.extras import FAST, install_command
from ropewalk.systems.payments.cli import compile_progress


@pytest.mark.parametrize("is_compiled", [False, True])
def test_the_first_start_says_what_takes_so_long(monkeypatch: pytest.MonkeyPatch, is_compiled: bool) -> None:
    warmed: list[bool] = []
    monkeypatch.setattr(compile_progress, "is_compiled", lambda: is_compiled)
    monkeypatch.setattr(compile_progress, "warm_up_payments", lambda: warmed.append(True))
    console = Console(file=io.StringIO(), force_terminal=True)
    compile_progress.compile_ledger(console)
    assert isinstance(console.file, io.StringIO)
    assert ("Compiling the ledger" in console.file.getvalue()) is (not is_compiled)
    assert bool(warmed) is (not is_compiled)


@pytest.mark.parametrize(
    ("numba", "disabled", "hints"),
    [("raise ImportError", "0", 1), ('__version__ = "0.999.0"', "0", 1), ("raise ImportError", "1", 0)],
)
def test_without_a_supported_numba_payments_says_once_how_to_get_it(
    tmp_path: Path, numba: str, disabled: str, hints: int
) -> None:
    (tmp_path / "numba.py").write_text(numba)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "NUMBA_DISABLE_JIT": disabled}
    command = [sys.executable, "-m", "ropewalk", "up", "payments", "--engine", "memory:", "--port", "0"]
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as node:
        assert node.stdout is not None
        is_up = any("http://" in line for line in node.stdout)
        node.terminate()
        _, errors = node.communicate()
    assert is_up, errors
    assert errors.count(f"times as fast: {install_command(*FAST)}\n") == hints
