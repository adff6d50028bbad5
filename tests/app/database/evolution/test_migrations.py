"""Numbered migrations: their order, their input, and their effect on tables."""

from base64 import b32decode, b32encode
from dataclasses import make_dataclass
from datetime import timedelta
from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, PlainSerializer

from ropewalk import App, Flow
from ropewalk.app import AppUsageError, Encoded, Migration
from ropewalk.errors import Rejected
from tests.app.database.evolution.test_matrix import (
    HOUR,
    MONEY,
    data,
    model,
    plus_1,
    row_times_100,
    times_100,
)
from tests.app.state_machine.deploys.test_deploys import machine_of, version

CENTS = Migration(1, "Row", convert=times_100)


def y_plus_1(y: int):
    return plus_1(y)


def row_plus_1(row):
    return row | plus_1(row["x"])


def migrating(*parts, **options):
    fields, migrations = ([each for each in parts if isinstance(each, Migration) == wanted] for wanted in (0, 1))
    return version(*fields, options={"migrations": migrations}, **options)


def store(code, *values):
    """Add a row, and a job that holds its copy."""
    code.do(lambda: code.job.using(after=HOUR).enqueue(code.table.add(code.row(1, *values))))


def after(first, values, *deploys, partitions=1):
    """Return a row after some deploys, and check that its copy agrees."""
    with first.app.test(partitions=partitions) as test:
        store(first, *values)
        for each in deploys:
            test.restart(each.app)
        test.advance(hours=2)
        assert test.rows(deploys[-1].table) == deploys[-1].seen
        return deploys[-1].seen[0]


@pytest.mark.parametrize("partitions", [1, 4])
def test_each_migration_applies_once_whichever_releases_ran(partitions):
    chain = CENTS, Migration(2, "Row", renamed={"x": "y"}), Migration(3, "Row", renamed={"y": "x"}, convert=y_plus_1)
    for numbers in [3], [1, 1, 3, 3], [2, 3]:
        deploys = [
            migrating(("y" if each == 2 else "x", int), *chain[:each], index=lambda t: t.unique("id"))
            for each in numbers
        ]
        assert after(migrating(("x", int)), [5], *deploys, partitions=partitions).x == 501


def test_new_data_begins_at_the_code_s_number():
    assert after(migrating(("x", int), CENTS), [5], migrating(("x", int), Migration(2, "Row", convert=plus_1))).x == 6


@pytest.mark.usefixtures("table_options")
def test_a_table_s_own_declarations_come_first_and_new_ones_are_then_refused():
    both = migrating(("x", int), CENTS, renamed={"w": "x"}, upgrade=row_plus_1)
    assert after(migrating(("w", int)), [5], both, both).x == 600
    with pytest.raises(Rejected, match=r'Append Migration\(2, "Row"'):
        after(migrating(("x", int), CENTS), [5], migrating(("x", int), CENTS, upgrade=row_plus_1))


@pytest.mark.parametrize(
    ("fields", "option"),
    [([("y", int)], {"renamed": {"x": "y"}}), ([], {"dropped": ["x"]}), ([("x", int)], {"upgrade": row_plus_1})],
)
def test_a_table_s_own_option_begins_only_on_a_schema_of_0_9_and_may_then_stay(fields, option, request):
    first, new = migrating(("x", int)), migrating(*fields, **option)
    with first.app.test() as test:
        store(first, 5)
        with pytest.raises(Rejected, match=r'takes no new .* Append Migration\(1, "Row"'):
            test.restart(new.app)
        test.restart(first.app)
        assert test.rows(first.table) == [first.row(1, 5)]
    request.getfixturevalue("table_options")
    with first.app.test() as test:
        store(first, 5)
        request.getfixturevalue("monkeypatch").undo()
        for _ in range(2):
            test.restart(new.app)
            assert not machine_of(test).schema.takes_table_options
        test.advance(hours=2)
        expected = new.row(1, *[5 + ("upgrade" in option)] * len(fields))
        assert test.rows(new.table) == new.seen == [expected]


def test_a_conversion_that_sets_nothing_rotates_a_key():
    def secret(encode, decode):
        return "x", Annotated[str, Encoded(encode, decode)]

    def either(text):
        return b32decode(text) if text.isupper() else bytes.fromhex(text.decode())

    def as_hex(json):
        return json.hex().encode()

    options, rotation = {"history": timedelta(days=1)}, Migration(1, "Row", convert=lambda: {})
    first = migrating(secret(b32encode, b32decode), **options)
    last = migrating(secret(as_hex, lambda text: bytes.fromhex(text.decode())), rotation, **options)
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, "old")))
        first.do(lambda: first.table.put(first.row(1, "new")))
        test.restart(migrating(secret(as_hex, either), rotation, **options).app)
        test.advance(seconds=5)
        test.restart(last.app)
        assert last.do(lambda: sorted(each.row.x for each in last.table.history(1))) == ["new", "old"]


def test_numbers_never_fall_and_an_entry_stays_while_a_job_needs_it():
    first, second = migrating(("x", int)), Migration(2, "Row", convert=plus_1)
    with first.app.test() as test:
        store(first, 5)
        test.restart(migrating(("x", int), CENTS, second).app)
        for entries, reason in ([CENTS], "append its inverse"), ([second], "still needs migration 1"):
            with pytest.raises(Rejected, match=reason):
                test.restart(migrating(("x", int), *entries).app)
        test.advance(hours=2)
        test.restart((tidied := migrating(("x", int), second)).app)
        assert tidied.load.call_sync(1).x == 501


@pytest.mark.parametrize(
    ("field", "options", "reason"),
    [
        (("y", int, 0), {"renamed": {"z": "y"}}, "`x` of Row would be lost"),
        (("x", int), {"convert": lambda: {}["z"]}, "Migration 1 fails.*KeyError"),
        (("x", int), {"convert": lambda: None}, "returned a NoneType"),
        (("x", int), {"convert": lambda: {"id": 2}}, "key would change"),
    ],
)
def test_a_wrong_migration_is_refused(field, options, reason):
    with pytest.raises(Rejected, match=reason):
        after(migrating(("x", int)), [5], migrating(field, Migration(1, "Row", **options)))


@pytest.mark.parametrize(
    "migrations",
    [
        lambda: [Migration(0, "Row")],
        lambda: [Migration(1, MONEY)],
        lambda: [Migration(1, "Row", dropped="fax")],
        lambda: [Migration(1, "Row", renamed={"a": "c", "b": "c"})],
        lambda: [CENTS, CENTS],
        lambda: CENTS,
    ],
)
def test_an_invalid_declaration_is_refused(migrations):
    with pytest.raises(AppUsageError, match="igration"):
        App("shop", migrations=migrations())


def test_a_migration_reaches_encoded_fields_subclasses_and_untyped_fields():
    secret, base = Annotated[MONEY, Encoded(b32encode, b32decode)], data("Money", x=int)
    cents, derived = Migration(1, "Money", convert=times_100), make_dataclass("Coin", [("year", int)], bases=(base,))
    new = migrating(("y", secret), cents, Migration(2, "Row", renamed={"x": "y"}))
    assert after(migrating(("x", secret)), [MONEY(5)], new).y == MONEY(500)
    for hint in base, Any:
        with (first := migrating(("x", hint))).app.test() as test:
            first.do(lambda: first.table.add(first.row(1, derived(5, 1999))))
            test.restart((new := migrating(("x", hint), cents)).app)
            assert test.rows(new.table)[0].x == derived(500, 1999)


def test_validators_and_serializers_apply_once():
    fee = model(
        x=int,
        salted=Annotated[str, AfterValidator(lambda text: f"{text}!")],
        url=Annotated[str, PlainSerializer(str.upper)],
    )
    new = migrating(("fee", fee), Migration(1, "Fee", convert=times_100))
    assert vars(after(migrating(("fee", fee)), [fee(x=5, salted="a", url="b")], new).fee) == {
        "x": 500,
        "salted": "a!",
        "url": "b",
    }


def test_a_rename_keeps_other_indexes_and_the_history_loses_dropped_values():
    options = {"index": lambda table: table.index("x"), "history": timedelta(days=1)}
    first, rename = (
        migrating(("x", int), ("a", int), ("fax", str), **options),
        Migration(1, "Row", renamed={"a": "b"}),
    )
    last = migrating(
        ("x", int), ("b", int), rename, Migration(2, "Row", dropped=["fax"], convert=times_100), **options
    )
    with first.app.test() as test:
        store(first, 5, 6, "555")
        indexes = machine_of(test).schema.tables["Row"].indexes
        test.restart(migrating(("x", int), ("b", int), ("fax", str), rename, **options).app)
        assert machine_of(test).schema.tables["Row"].indexes == indexes
        test.restart(last.app)
        assert last.do(lambda: last.index.find(500).count()) == 1
        assert last.do(lambda: [each.before_upgrade for each in last.table.history(1)]) == [{"migration 2": {"x": 5}}]


def test_a_key_and_a_table_s_class_can_be_renamed():
    first, app = (
        migrating(("x", int)),
        App("shop", migrations=[Migration(1, "Row", name="Line", renamed={"id": "n"})]),
    )
    lines = app.table(line := data("Line", n=int, x=int), key="n", name="Row")
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 5)))
        test.restart(app)
        assert test.rows(lines) == [line(1, 5)]


def test_a_function_s_arguments_are_migrated_and_its_recorded_steps_still_match():
    old, seen = App("shop"), []
    new = App("shop", migrations=[Migration(1, "remind", renamed={"user": "customer"}, convert=times_100)])

    @old.job(name="remind", reuse="same")
    async def before(user: str, x: int = 5) -> None:
        seen.append((user, x))

    @new.job(reuse="same")
    async def remind(customer: str, x: int = 7) -> None:
        seen.append((customer, x))

    def workflow(app, step):
        @app.workflow
        async def main(flow: Flow) -> None:
            await flow.do(step, "ben")
            await flow.sleep(60)
            await flow.do(step, "cy", key="again")

        return main

    workflow(new, remind)
    main = workflow(old, before)
    with old.test() as test:
        main.start_sync()
        before.using(after=HOUR, key="k").start_sync("ada")
        test.restart(new)
        remind.using(key="k").start_sync("ada", 500)
        test.advance(hours=2)
    assert seen == [("ben", 5), ("cy", 7), ("ada", 500)]


@pytest.mark.parametrize("changes", [{"upgrade": row_times_100}, {"options": {"migrations": [CENTS]}}])
@pytest.mark.usefixtures("table_options")
def test_another_app_s_rows_get_that_app_s_migrations(changes):
    def mailing(shop):
        mail = App("mail")
        return mail, mail.job(shop.job.function)

    first, new = version(("x", int)), version(("x", int), **changes)
    mail, job = mailing(first)
    with mail.test(together=[first.app]) as test:
        job.using(after=HOUR).start_sync(first.row(1, 5))
        test.of(first.app).restart(new.app)
        test.restart(mailing(new)[0])
        test.advance(hours=2)
    assert new.seen == [new.row(1, 500)]


@pytest.mark.usefixtures("table_options")
def test_a_table_s_upgrade_is_refused_while_a_part_of_its_rows_waits_alone():
    def inner_cents(row):
        return {**row, "x": row_times_100(row["x"])}

    def refund(money: MONEY) -> None:
        pass

    first, new = version(("x", MONEY)), version(("x", MONEY), upgrade=inner_cents)
    command, _ = first.app.command(refund), new.app.command(refund)
    with first.app.test(partitions=4) as test:
        first.do(lambda: command.using(after=HOUR).enqueue(first.table.add(first.row(1, MONEY(5))).x))
        with pytest.raises(Rejected, match="inner_cents changes each Money"):
            test.restart(new.app)
