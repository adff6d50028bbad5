"""An entry is applied or refused: edits, reused numbers and misspelt targets."""

import decimal
from decimal import Decimal
from functools import partial
from typing import Annotated, Union

import msgspec
import pytest

from ropewalk import App
from ropewalk.app import Migration
from ropewalk.app.database.rows.functions.function_bodies import FunctionBody
from ropewalk.app.database.store.schema import decode_schema
from ropewalk.app.state_machine.deploys.applied_migrations import edited_entries
from ropewalk.errors import Rejected
from tests.app.database.evolution.test_matrix import data
from tests.app.database.evolution.test_migrations import after, migrating
from tests.app.state_machine.deploys.test_deploys import machine_of, version

SAMPLE = bytes.fromhex(
    "83a96d6967726174696f6e01a7686973746f72799185a26964a0a9737472756374757265a0a66e756d62657201a572756c657390a875"
    "7067726164657380a76170706c696564810183a6746172676574a3526f77a876657273696f6e739192d9203666353135366464653762"
    "623662326235636630373566323165333464393130d92066643737313566626461613036363330336163656563653332363832613564"
    "61aa6861735f6661696c6564c2"
)
"""A stored schema whose data has had `CENTS`."""


def to_cents(x: int):
    cents = int(Decimal(x) * 100)
    return {"x": cents}


def reformatted(x: "int") -> dict:  # noqa: UP037
    """Convert euros."""
    # A comment.
    amount: int = int(
        decimal.Decimal(x) * 100,
    )
    return {"x": amount}


def to_mills(x: int):
    cents = int(Decimal(x) * 1_000)
    return {"x": cents}


def fails_on_150(x: int):
    return {"x": x * 100 + 0 // (x - 150)}


CENTS = Migration(1, "Row", convert=to_cents)


def release(*entries, **options):
    return version(("x", int), options={"migrations": entries, **options})


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (Migration(1, "load", convert=to_cents), "for Row, so this one for load would never be applied"),
        (Migration(1, "Row", convert=to_cents, dropped=["fax"]), "with other options"),
        (Migration(1, "Row"), "with other options"),
        (Migration(1, "Row", convert=to_mills), "with another `convert`.* as migration 2"),
    ],
)
def test_another_entry_under_an_applied_number_is_refused(entry, reason, partitions):
    with pytest.raises(Rejected, match=reason):
        after(release(), [5], release(CENTS), release(entry), partitions=partitions)


def test_an_entry_that_only_looks_different_is_accepted():
    tidied = Migration(1, "Row", convert=partial(reformatted), changes=["x"])
    assert after(release(), [5], release(CENTS), release(tidied), release(CENTS)).x == 500


def test_a_higher_schema_version_accepts_another_function_and_can_be_rolled_back():
    edited = Migration(1, "Row", convert=fails_on_150)
    deploys = release(CENTS), release(edited, schema_version=2), release(edited, schema_version=2), release(CENTS)
    assert after(release(), [5], *deploys).x == 500


@pytest.mark.parametrize("partitions", [1, 4])
def test_an_entry_can_be_corrected_while_rows_fail_in_it(partitions, monkeypatch):
    first, wrong, right = release(), release(Migration(1, "Row", convert=fails_on_150)), release(CENTS)
    with first.app.test(partitions=partitions) as test:
        test.put(first.table, first.row(1, 5))
        test.put(first.table, first.row(2, 150))
        with monkeypatch.context() as patch:
            patch.setattr("ropewalk.app.state_machine.deploys.deploy_checks.checked_row", lambda *_: None)
            test.restart(wrong.app)
            test.advance(seconds=30)
        for _ in range(2):
            test.restart(right.app)
            test.advance(seconds=30)
        assert [each.x for each in test.rows(right.table)] == [500, 15_000]


def test_a_schema_of_0_9_takes_the_entries_once(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("ropewalk.app.state_machine.deploys.migrations.applied_with", lambda *_: {})
        with release(Migration(1, "Row", convert=to_mills)).app.test() as test:
            assert not machine_of(test).schema.applied
            patch.undo()
            test.restart(release(CENTS).app)
            with pytest.raises(Rejected, match="another `convert`"):
                test.restart(release(Migration(1, "Row", convert=to_mills)).app)


def test_the_stored_sample_still_describes_its_entry():
    stored = decode_schema(SAMPLE)
    assert not list(edited_entries(stored, release(CENTS).app.code))
    assert list(edited_entries(stored, release(Migration(1, "Row", convert=to_mills)).app.code))


def with_typing(x: int):
    import math

    return {"x": msgspec.convert(math.floor(x), Annotated[Union[int, str], "cents"])}  # noqa: UP007


@pytest.mark.parametrize(
    "body",
    [
        pytest.param("fbb41a77fa931b709cee391d8a4ac4ad", id="3.11 and 3.12"),
        pytest.param("101824249aa3720bab634328037353e7", id="3.13"),
        pytest.param("287a07fcaaf1a4b728b7a9a88fb71169", id="3.14"),
    ],
)
def test_an_entry_that_an_earlier_python_has_applied_is_not_edited(body):
    stored = decode_schema(SAMPLE.replace(FunctionBody(to_cents).checksum.encode(), body.encode()))
    assert not list(edited_entries(stored, release(Migration(1, "Row", convert=with_typing)).app.code))
    assert list(edited_entries(stored, release(CENTS).app.code))


@pytest.mark.parametrize(
    ("imported", "name"), [("import decimal", "decimal.Decimal"), ("from decimal import Decimal", "Decimal")]
)
def test_an_import_that_becomes_lazy_is_no_edit(imported, name, tmp_path):
    source = f"lazy {imported}\ndef convert(x):\n    cents = int({name}(x) * 100)\n    return {{'x': cents}}\n"
    (file := tmp_path / "lazy.py").write_text(source)
    exec(compile(source, file, "exec"), names := {})
    assert FunctionBody(names["convert"]).checksum == FunctionBody(to_cents).checksum


def test_a_lambda_has_the_checksum_of_its_own_expression():
    def empty():
        return {}

    entry = Migration(1, "Row", convert=lambda: {})
    assert FunctionBody(entry.convert).checksum == FunctionBody(empty).checksum != FunctionBody(to_cents).checksum


def test_a_misspelt_target_is_refused_and_its_correction_is_applied():
    first, right = release(), release(CENTS)
    with first.app.test() as test:
        test.put(first.table, first.row(1, 5))
        with pytest.raises(Rejected, match="Migration 1 names Rwo"):
            test.restart(release(Migration(1, "Rwo", convert=to_cents)).app)
        test.restart(right.app)
        assert test.rows(right.table)[0].x == 500


def test_a_target_may_be_a_class_outside_all_signatures_or_a_dropped_one():
    signal = data("LateSignal", x=int)
    entries = Migration(1, signal.__name__, convert=to_cents), Migration(2, "Vanished", convert=to_cents)
    assert after(migrating(("x", int)), [5], release(*entries, dropped=["Vanished"])).x == 5


def test_an_entry_that_names_a_renamed_class_by_its_new_name_is_refused():
    first, app = release(), App("shop", migrations=[Migration(1, "Line", convert=to_cents)])
    app.table(data("Line", id=int, x=int), name="Row")
    with first.app.test() as test, pytest.raises(Rejected, match='"Row", name="Line"'):
        test.restart(app)
    fee, price = data("Fee", x=int), data("Price", x=int)
    with pytest.raises(Rejected, match='"Fee", name="Price"'):
        after(migrating(("x", fee)), [fee(5)], migrating(("x", price), Migration(1, "Price", convert=to_cents)))
    right = migrating(("x", price), Migration(1, "Fee", name="Price", convert=to_cents))
    assert after(migrating(("x", fee)), [fee(5)], right).x == price(500)
