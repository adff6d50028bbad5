"""A start and `schema check` warn of an upgrade that was edited or renamed."""

import msgspec
import pytest

from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.store.schema import decode_schema
from ropewalk.app.state_machine.deploys.deploy_checks import upgrade_warnings
from ropewalk.app.state_machine.deploys.migrations import reconciled
from tests.app.state_machine.deploys.test_deploys import machine_of, times_100, version

pytestmark = pytest.mark.usefixtures("table_options")


def reformatted():
    def times_100(row: dict) -> dict:
        """Convert to cents."""
        return {
            **row,
            "x": row["x"] * 100,  # It was in euros.
        }

    return times_100


def edited():
    def times_100(row):
        return {**row, "x": row["x"] + 50}

    return times_100


def to_cents(row):
    return {**row, "x": row["x"] * 100}


def levy(row):
    return {**row, "x": row["x"] + 50}


@pytest.mark.parametrize(
    ("upgrade", "warning"),
    [(edited(), "has changed since"), (to_cents, "same code as times_100"), (reformatted(), ""), (levy, "")],
)
def test_only_an_edited_or_renamed_upgrade_gets_a_warning(upgrade, warning, caplog):
    first, second, third = (version(("x", int), upgrade=each) for each in (None, times_100, upgrade))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 12)))
        test.restart(second.app)
        test.advance(seconds=1)
        machine = machine_of(test)
        test.restart(third.app)
        checked = rehearse(AppCopy("shop", 0, [machine]), third.app.code, partitions=1)
    for lines in (caplog.messages, checked.changes):
        assert [warning in each for each in lines if f"upgrade {upgrade.__name__}" in each] == [True] * bool(warning)


def test_an_upgrade_without_a_checksum_gets_one_which_an_edit_leaves():
    old, new = (version(("x", int), upgrade=each) for each in (times_100, edited()))
    with old.app.test() as test:
        schema = stored()
        assert not list(upgrade_warnings(schema, new.app.code))
        for each in (old, new):
            schema = reconciled(schema, each.app.code, machine_of(test).store)
    assert [len(list(upgrade_warnings(schema, each.app.code))) for each in (old, new)] == [0, 1]


def test_a_stored_checksum_keeps_its_meaning():
    schema = stored(upgrade_checksum="4cb3079ad24ee7447b5a9725f7437dac")
    codes = [version(("x", int), upgrade=each).app.code for each in (times_100, edited())]
    assert [len(list(upgrade_warnings(schema, each))) for each in codes] == [0, 1]


def stored(**members):
    table = {"number": 1, "key": ["id"], "fields": {}, "upgrades": ["times_100"], **members}
    return decode_schema(msgspec.msgpack.encode({"tables": {"Row": table}, "last_number": 1}))
