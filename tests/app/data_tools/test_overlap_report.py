"""`ropewalk schema check` names the calls that an overlap affects, with `lead_on_traffic` and without."""

from dataclasses import dataclass, make_dataclass
from enum import Enum
from typing import Literal

import pytest
from msgspec.structs import replace

from ropewalk import App
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.overlap_report import OverlapEffects, overlap_report
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.store.schema import decode_schema
from ropewalk.events.kafka import KafkaTopic
from tests.app.state_machine.deploys.test_lead_on_traffic import program


def checked(old, new):
    with old.test() as test:
        return rehearse(AppCopy("shop", 0, test._machines), new.code, partitions=1).overlap


def report_of(*changes):
    return checked(program("A").app, program("A", *changes).app)


def test_the_same_code_has_nothing_to_report():
    assert [*report_of().lines()] == []


@pytest.mark.parametrize(
    ("change", "effects"),
    [
        ("command", OverlapEffects(fail_on_new={"greet": "new"})),
        ("index", OverlapEffects(fail_if_forwarded={"best": "new"})),
        ("parameter", OverlapEffects(fail_on_new={"who": "`suffix` differs"}, run_old_code={"who": "changed"})),
    ],
)
def test_an_addition_fails_calls_only_without_the_option(change, effects):
    report = report_of(change)
    assert (report.default, report.lead_on_traffic) == (effects, OverlapEffects())


@pytest.mark.parametrize("change", ["rename", "convert"])
def test_a_release_that_stays_behind_fails_no_call_but_runs_old_code(change):
    report = report_of(change)
    assert report.default.fail_on_new == {"sell": "migrated result"}
    assert report.lead_on_traffic == OverlapEffects(run_old_code={"sell": "changed"})
    assert not report_of("rename", "command").lead_on_traffic.fail_on_old


@pytest.mark.parametrize(("change", "later"), [("command", "greet"), ("table", "the table Receipt")])
def test_a_conversion_with_an_addition_needs_two_deploys(change, later):
    report = report_of("convert", change)
    assert report.lead_on_traffic.fail_on_old == {"item": "converted result", "sell": "converted result"}
    assert [*report.lines()][-2:] == [
        "    1. Migration 1, with only the changes of code that it needs.",
        f"    2. The rest, including {later}.",
    ]


@pytest.mark.parametrize(
    ("source", "at"), [("bank", "http://127.0.0.1:24200"), (KafkaTopic("bank", "127.0.0.1:24200"), ())]
)
def test_a_release_with_a_new_handler_does_not_stay_behind(source, at):
    new = program("A", "rename").app

    @new.subscribe(source, "paid", at=at)
    def note_payment(subject: str) -> None:
        pass

    assert checked(program("A").app, new).lead_on_traffic == OverlapEffects()


def test_a_removed_command_fails_on_old_nodes():
    report = checked(program("A", "command").app, program("A").app)
    assert report.default.fail_on_old == report.lead_on_traffic.fail_on_old == {"greet": "removed"}
    assert "without its calls of greet" in report.deploys[0]


def test_any_command_may_have_changed_since_a_release_that_recorded_no_checksums():
    with program("A").app.test() as test:
        stored = test._machines[0].schema
    new = program("B").app.code
    assert overlap_report(stored, new).default.run_old_code == {"who": "changed"}
    assert [*overlap_report(replace(stored, behaviors={}), new).default.run_old_code] == ["sell", "who"]


def test_stored_checksums_of_commands_stay_readable():
    assert decode_schema(b"\x81\xa9behaviors\x81\xa4sell\xa80a1b2c3d").behaviors == {"sell": "0a1b2c3d"}


@dataclass
class Tree:
    children: list["Tree"]  # noqa: UP037


def taking(kind):
    app = App("shop")

    @app.command
    def save(value: kind) -> None:
        pass

    return app


@pytest.mark.parametrize(
    ("old", "new", "on_new", "on_old"),
    [
        (int, float, "value", ""),
        (list[int], list[str], "value", "value"),
        (int | str, int, "", "value"),
        (Literal["a"], Literal["a", "b"], "value", ""),
        (Enum("Size", "S M"), Enum("Size", "S"), "", "value"),
        (make_dataclass("Box", [("a", int)]), make_dataclass("Box", [("a", int), ("b", int)]), "value.b", "value.b"),
        (Tree, Tree, "", ""),
    ],
)
def test_a_changed_type_fails_in_the_direction_that_may_lose_a_value(old, new, on_new, on_old):
    effects = checked(taking(old), taking(new)).default
    for reasons, path in (effects.fail_on_new, on_new), (effects.fail_on_old, on_old):
        assert reasons == ({"save": f"`{path}` differs"} if path else {})
