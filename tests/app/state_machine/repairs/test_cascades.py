"""A deletion takes exactly the rows of its preview, in any number of steps, and its undo brings all back."""

import random
from contextlib import suppress
from functools import partial

import pytest

from ropewalk.app.state_machine.repairs import plan as plans
from ropewalk.app.state_machine.repairs import previews
from ropewalk.app.state_machine.repairs.plan import RepairPlan
from ropewalk.host.suspendable import wait_on_loop
from tests.app.state_machine.repairs.store import Invoice, codes, play
from tests.support.splitting import split


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    for module in plans, previews:
        monkeypatch.setattr(module, "REPAIR_STEP_ROWS", 6)


def cascade_of(customers, invoices):
    gone = set()
    while more := {each.id for each in invoices if each.customer in customers or each.parent in gone} - gone:
        gone |= more
    return gone


def apply_through_crashes(admin, plan, draw):
    """Lose the replies of some steps, and each time go on from the saved plan."""

    def send(step):
        reply = admin.send(step)
        if draw.random() < 0.3:
            raise InterruptedError
        return reply

    plan.begin()
    for _ in range(1_000):
        (database := admin.databases[-1]).rollback()
        plan = RepairPlan(database, send, RepairPlan.saved_state(database))
        with suppress(InterruptedError):
            sum(plan.apply())
            return plan.finish()
    raise AssertionError("The repair doesn't end.")


@pytest.mark.parametrize("seed", range(12))
def test_a_random_graph_loses_the_rows_that_a_model_says(seed, monkeypatch):
    if seed % 2:
        # As on a node that has no replicas of the other partitions.
        monkeypatch.setattr(
            "ropewalk.app.state_machine.spanning_commands.speculation.SpeculativeView._replica", lambda *_: None
        )
    draw = random.Random(seed)

    def pick(count, share):
        return draw.randrange(count) if draw.random() < share else None

    def story(admin):
        admin.call("register", 6)
        admin.call("bill", invoices := [Invoice(id_, pick(6, 0.6), pick(30, 0.8), pick(6, 0.1)) for id_ in range(30)])
        before, given = admin.rows(), draw.sample(range(6), 3)
        doomed = set(given)
        while kept := doomed & {each.payer for each in invoices if each.id not in cascade_of(doomed, invoices)}:
            doomed -= kept
        gone = cascade_of(doomed, invoices)
        counts = {name: len(ids) for name, ids in (("Customer", doomed), ("Invoice", gone)) if ids}
        plan = admin.plan("Customer", [{"id": id_} for id_ in given], deletes=True)
        assert plan.preview().rows == counts
        record = apply_through_crashes(admin, plan, draw)
        assert codes(plan) == {line: "referenced" for line, id_ in enumerate(given, 1) if id_ not in doomed}
        assert admin.call("all_invoices") == [each for each in invoices if each.id not in gone]
        assert (record.deleted, admin.undo(record.id), admin.rows()) == (counts, [], before)

    play(story, 1 + seed % 3)


@pytest.mark.parametrize("count", [3, 20])
@pytest.mark.parametrize(
    ("late", "code"), [(Invoice(99, 0), "referenced"), (Invoice(19, 0, note="a"), "row_changed")]
)
def test_a_cascade_that_has_changed_since_its_preview_stays_whole(count, late, code):
    def story(admin):
        admin.call("register", 2)
        admin.call("bill", [Invoice(id_, 0) for id_ in range(20 - count, 20)])
        plan = admin.plan("Customer", [{"id": 0}, {"id": 1}], deletes=True)
        admin.call("bill", [late])
        before, record = admin.call("all_invoices"), apply_through_crashes(admin, plan, random.Random(1))
        assert (codes(plan), record.deleted, admin.call("all_invoices")) == ({1: code}, {"Customer": 1}, before)

    play(story)


@pytest.mark.parametrize("count", [3, 20])
def test_another_row_with_the_same_key_does_not_inherit_a_cascade(count):
    def story(admin):
        admin.call("register", 1)
        admin.apply(admin.plan("Customer", [{"id": 0, "name": "the first"}]))
        admin.call("bill", [Invoice(id_, 0) for id_ in range(count)])
        before, record = admin.rows(), admin.apply(admin.plan("Customer", [{"id": 0}], deletes=True))
        admin.call("register", 1)
        assert (admin.undo(record.id), admin.call("all_invoices")) == (["row_changed"], [])
        admin.apply(admin.plan("Customer", [{"id": 0}], deletes=True))
        assert (admin.undo(record.id), admin.rows()) == ([], before)

    play(story)


def test_a_repair_and_its_undo_go_on_through_splits():
    def story(admin):
        admin.call("register", 1)
        admin.call("bill", [Invoice(id_, 0) for id_ in range(20)])
        before, plan = admin.rows(), admin.plan("Customer", [{"id": 0}], deletes=True)
        plan.begin()
        next(steps := plan.apply())
        wait_on_loop(partial(split, admin.node, partitions=3))
        sum(steps)
        assert admin.rows() == "([], [])"
        wait_on_loop(partial(split, admin.node, partitions=5))
        assert (admin.undo(plan.state.id), admin.rows()) == ([], before)

    play(story)
