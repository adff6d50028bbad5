"""One history of orders, and the omissions and planted bugs that such histories must find. `make prove` runs 200."""

import pytest

from ropewalk import Refuse
from tests.effects.histories import OrderHistory
from tests.effects.sharded_histories import history_of
from tests.support.known_seeds import known_first

OMISSIONS = {
    "after_archive": (", after_archive=True", "", "has had an effect"),
    "unknown outcome": (' or await post("/charges", step.undoes, order=id, cents=cents)', "", "charges and 0"),
    "version": ("flow.version >= 2", "True", "stay stuck"),
}
BUGS = {
    "keys without history": ("workflows.activation.key_prefix", lambda id_, *_: id_, "is used again"),
    "jobs that are not held": ("jobs.transitions.Transitions._needs_archive", lambda *_: False, "had an effect"),
}


def finds(violation, edits=()):
    seeds = known_first(range(1, 80, 2))
    return any(violation in each for seed in seeds for each in OrderHistory(seed, edits).run())


def test_each_order_is_paid_once_and_shipped_or_refunded_or_stuck():
    history = OrderHistory(1)
    assert history.run() == [], "Repeat it with: python -m tests.effects --seed 1"
    assert {"shipments", "refunds", "repeats", "reused keys", "kills", "lost disks"} <= history.totals.keys()


@pytest.mark.parametrize(("old", "new", "violation"), OMISSIONS.values(), ids=OMISSIONS)
def test_an_omission_from_the_guides_code_is_found(old, new, violation):
    assert finds(violation, [(old, new)])


@pytest.mark.parametrize(("target", "bug", "violation"), BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_found(target, bug, violation, monkeypatch):
    monkeypatch.setattr(f"ropewalk.coordination.{target}", bug)
    assert finds(violation)


def test_an_escaped_refusal_that_ends_its_step_is_found(monkeypatch):
    monkeypatch.setattr("ropewalk.app.node.background.escaped_refusals._final_failure", lambda *_: Refuse("escaped"))
    assert finds("charges and")


def test_runs_that_continue_as_new_send_each_reminder_once():
    history = OrderHistory(2)
    assert history.run() == [], "Repeat it with: python -m tests.effects --seed 2"
    assert {"reminders", "shipments", "kills"} <= history.totals.keys()


def test_letters_in_shards_are_delivered_once_through_splits_lost_disks_and_a_new_limit():
    history = history_of(8)
    assert history.run() == [], "Repeat it with: python -m tests.effects --seed 8"
    assert {"letters in shards", "splits", "releases with a limit", "kills", "lost disks"} <= history.totals.keys()


@pytest.mark.third_tier
def test_a_continuation_that_repeats_its_keys_is_found(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.key_history.run_mark", lambda _: "")
    assert any("is used again" in each for seed in known_first(range(2, 80, 7)) for each in OrderHistory(seed).run())
