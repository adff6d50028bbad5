"""The first start compiles in two processes, and alone if it must."""

import sys

import pytest

from ropewalk.systems.payments import warmup


@pytest.mark.parametrize("python", [sys.executable, "/no/such/python", "false"])
def test_what_another_process_could_not_compile_is_compiled_here(
    monkeypatch: pytest.MonkeyPatch, python: str
) -> None:
    done: list[str] = []
    monkeypatch.setattr(warmup, "is_compiled", lambda: False)
    monkeypatch.setattr(warmup, "warm_up_creating", lambda: done.append("creating"))
    monkeypatch.setattr(warmup, "warm_up", lambda _: done.append("all"))
    monkeypatch.setattr(sys, "executable", python)
    warmup.warm_up_payments()
    assert done == ["creating", "all"]
