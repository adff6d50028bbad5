"""A repair validates as a command does, applies each row once, and overwrites no later change."""

from datetime import timedelta

import pytest

from ropewalk import Refuse
from ropewalk.coordination.private_fields import HIDDEN
from tests.app.state_machine.repairs.store import DUE, Invoice, codes, play, store


@pytest.mark.parametrize("partitions", [1, 3])
def test_validators_see_only_new_values_and_a_refused_row_leaves_the_others(partitions):
    def story(admin):
        admin.call("register", 9)
        before = admin.rows()
        changes = [
            {"name": "<", "iban": "FR-secret"},
            {"name": "R&amp;D"},
            {"number": -1},
            {"number": 0},
            {"nme": ""},
        ]
        rows = [{"id": id_} | each for id_, each in enumerate([*changes, {"tags": ["a"]}, {"number": 60}])]
        plan = admin.plan("Customer", [*rows, {"id": 6, "number": 61}, {"id": 99, "number": 99}, rows[5]])
        assert plan.preview().samples[0].after == {"name": "&lt;", "iban": HIDDEN}
        assert (plan.preview().unchanged, admin.rows()) == (1, before)
        record = admin.apply(plan)
        invalid = {3: "invalid_row", 4: "exists", 5: "invalid_row", 7: "duplicate", 8: "duplicate", 9: "not_found"}
        assert (record.changed, codes(plan)) == ({"Customer": 2}, invalid)
        assert [each.name for each in admin.call("all_customers")] == ["&lt;", *["R&amp;D"] * 8]
        assert (admin.undo(record.id), admin.rows()) == ([], before)
        swap = admin.apply(admin.plan("Customer", [{"id": 0, "number": 1}, {"id": 1, "number": 0}]))
        assert (swap.changed, admin.undo(swap.id), admin.rows()) == ({"Customer": 2}, [], before)
        exported = admin.plan("Customer", [{"id": 0, "name": "&lt;"}, {"id": 1, "name": "a"}], is_exported=True)
        assert codes(exported) == {1: "validated_twice"}

    play(story, partitions)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"total": "many"}, "invalid_row"),
        ({"total": "NaN"}, "invalid_row"),
        ({"total": None}, "invalid_row"),
        ({"note": 5}, "invalid_row"),
        ({"payer": 1.5}, "invalid_row"),
        ({"is_paid": 2}, "invalid_row"),
        ({"note": "x" * 600_000}, "too_large"),
        ({"payer": 7}, "invalid_reference"),
        ({"due": "2027-01-05 09:00:00"}, "no_time_zone"),
        ({"due": "2027-01-05 07:00:00", "total": 12.5}, None),
        ({"due": "2027-01-05T07:00:00Z"}, None),
    ],
)
def test_an_invalid_or_equal_value_changes_nothing(fields, code):
    def story(admin):
        admin.call("bill", [Invoice(1)])
        plan = admin.plan("Invoice", [{"id": 1} | fields])
        assert (plan.size, codes(plan).get(1)) == (0, code)

    play(story)


def test_a_repair_does_not_delete_rows_by_way_of_their_expiry():
    def story(admin):
        admin.call("bill", [Invoice(1, due=DUE.replace(year=2200))])
        assert codes(admin.plan("Invoice", [{"id": 1, "due": "1960-01-01T00:00:00Z"}])) == {1: "expired"}

    play(story, code=store(expires="due"))


@pytest.mark.parametrize("partitions", [1, 3])
def test_neither_a_repair_nor_its_undo_overwrites_a_later_change(partitions):
    def story(admin):
        admin.call("bill", [Invoice(id_) for id_ in range(3)])
        plan = admin.plan("Invoice", [{"id": id_, "note": "repaired"} for id_ in range(3)])
        admin.call("bill", [Invoice(0, note="first")])
        record = admin.apply(plan)
        admin.call("bill", [Invoice(1, note="second")])
        assert (codes(plan), admin.undo(record.id)) == ({1: "row_changed"}, ["row_changed"])
        assert [each.note for each in admin.call("all_invoices")] == ["first", "second", ""]
        with pytest.raises(Refuse, match="was undone"):
            plan.finish()

    play(story, partitions, store(history=timedelta(days=1), replicated=partitions > 1))


def test_large_rows_are_repaired_and_restored():
    def story(admin):
        for id_ in range(3):
            admin.call("bill", [Invoice(id_, note="x" * 500_000)])
        before = admin.rows()
        record = admin.apply(admin.plan("Invoice", [{"id": id_, "is_paid": True} for id_ in range(3)]))
        assert (record.changed, admin.undo(record.id), admin.rows() == before) == ({"Invoice": 3}, [], True)

    play(story)
