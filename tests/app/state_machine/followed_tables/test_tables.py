"""A followed table equals its source, and nothing but the link changes it."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import timedelta
from random import Random

import pytest

from ropewalk import Refuse
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.database.store.schema import UNFIT_END, UNFIT_TABLES
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.admin.repair_calls import send_repair, send_step
from ropewalk.app.state_machine.execution.repairs import Repair
from ropewalk.app.state_machine.followed_tables.messages import LINK_STATE, Truncation
from ropewalk.app.state_machine.repairs.messages import DescribeTable
from ropewalk.errors import Failed, Rejected
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.simulation.user_app import run_app
from ropewalk.testing.verdict import SUCCEEDED, Passed
from tests.app.state_machine.followed_tables.rentals import Customer, Rental, call, delete, linked, put, rentals
from tests.support.waiting import until

LAYOUTS = pytest.mark.parametrize(
    ("partitions", "options"), [(1, {}), (3, {"history": timedelta(1)}), (3, {"replicated": True})]
)


def notes(relay):
    ranges = (LINK_STATE + b"\0", LINK_STATE + END), (UNFIT_TABLES, UNFIT_END)
    return [note for each in ranges for note in relay.machine.store.page(*each, limit=9)]


@LAYOUTS
def test_random_changes_with_duplicates_and_unfit_rows_leave_one_row_for_each_value(partitions, options):
    code, random, source = rentals(**options), Random(1), {}

    def change():
        id_, email, old = random.randrange(8), random.choice([*"abcde", None, 5]), random.randrange(8)
        if random.random() < 0.2:
            source.pop(id_, None)
            return delete(id_)
        was = old if old in source and id_ not in source and random.random() < 0.3 else None
        source.pop(was, None)
        source[id_] = email
        return put(id_, email, was=was)

    async def main():
        async with linked(code, partitions=partitions) as relay:
            for number in range(40):
                changes = [change() for _ in range(random.randrange(6))]
                if number % 9 == 0:
                    await relay.copy_of(*(put(*each) for each in source.items()))
                await relay.send(*changes)
                rows = {}
                for id_ in range(8):
                    with suppress(Failed), pytest.raises(Refuse) if id_ not in source else nullcontext():
                        rows[id_] = await code.email_of.call(id_)
                assert rows.items() <= source.items()
                assert {*rows.values()} == {*source.values()} - {5}
                assert relay.state.unfit_rows.get("customer", 0) == len(source) - len(rows)
            await relay.send(*map(delete, source))
            assert (notes(relay), relay.letters, relay.findings, await code.emails.call()) == ([], [], "", {})

    asyncio.run(main())


@LAYOUTS
def test_a_second_copy_and_a_truncation_remove_more_rows_than_one_step_holds(partitions, options):
    async def main():
        async with linked(code := rentals(**options), partitions=partitions) as relay:
            assert relay.state.uncopied == ["customer"]
            assert "no complete copy" in relay.findings
            await relay.copy_of(*(put(each, f"{each:02000}") for each in range(600)))
            await relay.copy_of(put(599, "a"), put(3, f"{4:02000}"))
            assert await code.emails.call() == {599: "a", 3: f"{4:02000}"}
            await relay.send(put(1, 5), call("rent", id="r", customer=3), Truncation("customer"), put(2, "a"))
            assert (await code.emails.call(), await code.runs.call()) == ({2: "a"}, {"r": 1})
            assert (relay.state.uncopied, relay.findings, notes(relay)) == ([], "", [])

    asyncio.run(main())


@pytest.mark.parametrize("tags", [None, ["x" * 600_000], ["x" * 2_000_000]], ids=["null", "large", "huge"])
def test_a_row_that_does_not_fit_is_listed_and_fails_only_its_readers(tags):
    async def main():
        async with linked(code := rentals()) as relay:
            await relay.copy_of(put(1, "a"))
            await relay.send(put(1, "b", tags=tags), put("no number"), put(2, "c"), put(3, "d", tags=tags))
            assert (await code.email_of.call(2), await code.holder_of.call("c")) == ("c", 2)
            lookups = (code.email_of, 1), (code.email_of, 3), (code.holder_of, "a"), (code.holder_of, "d")
            for read, *arguments in *lookups, (code.emails,):
                with pytest.raises(Failed, match="doesn't fit Customer"):
                    await read.call(*arguments)
            assert "It lacks 3. Key 1: " in relay.findings
            await relay.send(put(1, "b"), delete("no number"), delete(3))
            assert (await code.emails.call(), relay.findings) == ({1: "b", 2: "c"}, "")

    asyncio.run(main())


def test_a_row_that_does_not_fit_fails_its_readers_after_a_split_and_in_a_scan_of_one_field():
    code = rentals()

    @code.app.query
    def addresses() -> list[str | None]:
        return [email for (email,) in code.customers.all().values("email")]

    with code.app.test() as test:
        test.deliver(*(put(each, str(each)) for each in range(8)), *(put(each, 5) for each in range(1, 8)))
        test.split(partitions=3)
        assert code.email_of.call_sync(0) == "0"
        for id_ in range(1, 8):
            with pytest.raises(AppUsageError, match=f"Its key is {id_}"):
                code.rent.call_sync("r", id_)
        with pytest.raises(AppUsageError, match="doesn't fit"):
            addresses.call_sync()
        test.deliver(*(put(each, str(each)) for each in range(1, 8)))
        assert addresses.call_sync() == [*"01234567"]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    ("unfit", "key"),
    [(put(5, 7), "5"), (put(4, 7), "4"), (put("five"), '"five"'), (put(9, "word4"), "4")],
    ids=["new", "changed", "invalid_key", "displaced"],
)
def test_every_read_that_could_miss_a_row_that_does_not_fit_fails_and_names_it(partitions, unfit, key):
    code = rentals()
    table, totals = code.customers, code.customers.index(totals="id")
    words = table.index(words="email")
    reads = {
        "scan": lambda: len([*table]),
        "reversed": lambda: len([*reversed(table.all())]),
        "values": lambda: len([*table.all().values("id")]),
        "page": lambda: len(table.all().page(limit=9).items),
        "len": lambda: len(table),
        "count": lambda: table.all().count(),
        "index": lambda: len([*code.by_email.find()]),
        "index count": lambda: code.by_email.find().count(),
        "totals": lambda: totals.find().count(),
        "search": lambda: table.all().matching(words, "word").count(),
        "sql": lambda: code.app.sql("SELECT count(*) FROM Customer")[0][0],
    }
    others = {
        "first": lambda: table.all().first().id,
        "last": lambda: table.all().reversed().page(limit=1).items[0].id,
        "range": lambda: table.find(2).count(),
    }

    @code.app.query
    def read(name: str) -> int:
        return (reads | others)[name]()

    with code.app.test(partitions=partitions) as test:
        test.deliver(*(put(each, f"word{each}") for each in (2, 4, 10, 12)), unfit)
        for name in reads:
            with pytest.raises(AppUsageError, match=f"doesn't fit Customer.*Its key is {key}"):
                read.call_sync(name)
        if key.isdigit():
            assert [*map(read.call_sync, others)] == [2, 12, 1]
        test.deliver(*map(delete, (5, "five", 9)), put(4, "word4"))
        assert {*map(read.call_sync, reads)} == {4}


def test_a_new_field_is_copied_and_survives_the_changes_that_lack_it(tmp_path):
    @dataclass
    class Rated(Customer):
        rating: int = 0

    new = rentals(row=Rated)

    @new.app.query
    def rating() -> int:
        return new.customers[1].rating

    async def main():
        async with linked(rentals(), f"sqlite:{tmp_path}") as relay:
            await relay.copy_of(put(1, "a"))
        async with linked(new, f"sqlite:{tmp_path}") as relay:
            assert relay.state.uncopied == ["customer"]
            await relay.copy_of(put(1, "a", rating=5))
            await relay.send(put(1, "b"))
            assert (await rating.call(), await new.emails.call()) == (5, {1: "b"})
            assert "lack the columns rating" in relay.findings
            await relay.send(put(2, rating=1))
            assert relay.state.uncopied == ["customer"]

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    "write",
    [
        lambda table: table.add(Customer(2, "b")),
        lambda table: table.put(Customer(1, "b")),
        lambda table: setattr(table[1], "email", "b"),
        lambda table: table[1].tags.append("b"),
        lambda table: table.__delitem__(1),
    ],
)
def test_a_command_cannot_write(write, partitions):
    code = rentals()

    @code.app.command
    def change() -> None:
        write(code.customers)

    with code.app.test(partitions=partitions) as test:
        test.put(code.customers, Customer(1, "a"), Customer(3, "c"))
        test.delete(code.customers, 3)
        with pytest.raises(Refuse, match="Customer follows the table customer in PostgreSQL, and is read-only"):
            change.call_sync()
        assert test.rows(code.customers) == [Customer(1, "a")]


def test_an_admin_cannot_repair():
    async def main():
        async with linked(rentals()) as relay:
            await relay.copy_of(put(1))
            repair = Repair("Customer", encode_key(1), "", "ada", "why")
            with pytest.raises(Refuse, match="read-only"):
                await send_repair(relay.node, repair, request_id=b"1" * 16, caller=None)
            with pytest.raises(Refuse, match="read-only"):
                await send_step(relay.node, to_json(DescribeTable("Customer")), who="ada", reason="", caller=None)

    asyncio.run(main())


def test_options_that_cannot_hold_are_refused():
    code = rentals()
    for options, words in [
        ({"follows": ""}, "names a table"),
        ({"follows": "customer"}, "already follows"),
        ({"follows": "rental", "expires": "runs"}, "PostgreSQL decides"),
        ({"follows": "rental", "references": {"id": code.rented}}, "PostgreSQL decides"),
        ({"references": {"runs": code.customers}}, "PostgreSQL deletes"),
    ]:
        with pytest.raises(AppUsageError, match=words):
            code.app.table(Rental, name="Other", **options)


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_moved_table_keeps_its_rows_and_late_changes_become_dead_letters(tmp_path, partitions):
    async def main():
        async with linked(rentals(), f"sqlite:{tmp_path}", partitions=partitions) as relay:
            await relay.copy_of(put(1, "a"), put(2, "b"), put(3, 5))
        with pytest.raises(Rejected, match="Customer lacks rows or values"):
            async with linked(rentals(follows=None, version=2), f"sqlite:{tmp_path}"):
                pass
        async with linked(moved := rentals(follows=None, accept_stale=True), f"sqlite:{tmp_path}") as relay:
            await moved.rename.call(1, "own")
            await relay.send(put(1, "late"), delete(2), Truncation("customer"))
            assert await moved.emails.call() == {1: "own", 2: "b"}
            await until(lambda: len(relay.letters) == 4)
            assert ["owns Customer now" in each for each in relay.letters] == [False, True, True, True]
            assert "lacked rows" in relay.letters[0]
            assert notes(relay) == []
        with pytest.raises(Rejected, match=r"would delete them|changed `follows`"):
            async with linked(rentals(), f"sqlite:{tmp_path}"):
                pass

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_table_with_rows_cannot_begin_to_follow(tmp_path, partitions):
    own, engine = rentals(follows=None), f"sqlite:{tmp_path}"

    @own.app.command
    def register() -> None:
        own.customers.add(Customer(1, "a"))

    with own.app.open(engine, partitions=partitions):
        register.call_sync()
    with pytest.raises(Rejected, match="a copy of customer would delete them"), rentals().app.open(engine):
        pass
    with own.app.open(engine):
        assert own.emails.call_sync() == {1: "a"}


def test_prove_fills_a_followed_table():
    code = rentals()
    for verdict in run_app(code.app, 1), run_concurrently(code.app, 2, partitions=3, splits=True):
        assert isinstance(verdict, Passed), verdict
        assert verdict.calls["rent"][SUCCEEDED]
