"""Planted bugs in the online split, each of which the simulator must find."""

import pytest

from ropewalk.app.state_machine.splits import resharder
from ropewalk.app.state_machine.splits.transfer import ShareCopy
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Violation
from tests.app.state_machine.spanning_commands import contended
from tests.support.known_seeds import known_first

BUGS = {
    "later writes are not copied": (ShareCopy, "before_write", lambda *_: ()),
    "moved keys stay visible": (OrderedStore, "hide", lambda *_: None),
    "stored replies are not copied": (ShareCopy, "_replies", lambda *_: ()),
    "the switch does not wait for commands": (resharder, "WAITING", b"never stored"),
}


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(monkeypatch, bug):
    monkeypatch.setattr(*BUGS[bug])
    verdicts = (run_concurrently(contended.app, seed, partitions=4, splits=True) for seed in known_first(range(60)))
    assert any(isinstance(each, Violation) for each in verdicts)
