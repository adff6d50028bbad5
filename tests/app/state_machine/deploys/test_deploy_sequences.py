"""Random deploys, rollbacks and restarts with old code on three nodes, under traffic, against a model."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Literal, NamedTuple

import pytest

from ropewalk import App, Refuse, open_node
from ropewalk.app import Migration
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.state_machine.deploys import deploy_checks, migrations
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.bank import KINDS, row_type
from tests.runtime.partition.test_leader import seconds_pass


class Release(NamedTuple):
    """A version of the code. It stores an amount in the field `name`, multiplied by `unit`."""

    name: str = "amount"
    unit: int = 1
    plans: int = 1
    has_note: bool = False
    number: int = 1
    migrations: tuple = ()


def next_release(random, last, changes):
    """Return a change of the last release. Making the same one again is its rollback, as the guide has it."""

    def with_migration(**options):
        return last._replace(migrations=(*last.migrations, Migration(len(last.migrations) + 1, "Booking", **options)))

    def rescaled(value):
        return {last.name: value * (101 - last.unit) // last.unit}

    def of_amount(amount: int) -> dict:
        return rescaled(amount)

    def of_total(total: int) -> dict:
        return rescaled(total)

    match random.choice(changes):
        case "rename":
            name = "total" if last.name == "amount" else "amount"
            return with_migration(renamed={last.name: name})._replace(name=name)
        case "convert":
            convert = of_amount if last.name == "amount" else of_total
            return with_migration(convert=convert)._replace(unit=101 - last.unit)
        case "widen":
            return last._replace(plans=last.plans + 1)
    return (with_migration(dropped=["note"]) if last.has_note else last)._replace(has_note=not last.has_note)


def program(kind, release):
    app = App("shop", schema_version=release.number, migrations=release.migrations)
    name, unit = release.name, release.unit
    fields = {"id": int, "seat": int, name: (int, 0), "plan": (Literal[tuple(range(release.plans))], 0)}
    row = row_type(kind, "Booking", **fields, **({"note": (str, "")} if release.has_note else {}))
    bookings = app.table(row)
    by_seat = bookings.unique("seat")

    @app.command
    def book(id: int, seat: int, euros: int) -> None:
        booking = bookings.add(row(id=id, seat=seat, **{name: euros * unit}))
        copy.using(after=timedelta(seconds=id % 20)).enqueue(booking)

    @app.command
    def copy(booking: row) -> None:
        bookings.add(row(id=-booking.id, seat=-booking.seat, **{name: getattr(booking, name)}))

    @app.query
    def euros_at(seat: int) -> float | None:
        return (booking := by_seat.get(seat)) and getattr(booking, name) / unit

    return SimpleNamespace(**locals())


class Member:
    def __init__(self, shared, kind):
        self.shared, self.kind, self.task = shared, kind, None

    async def start(self, release):
        """Restart with a release. Return why it is refused, or an empty text."""

        async def run():
            try:
                async with open_node(
                    code.app.service(), self.shared.engine(), clock_ns=loop.now_ns, check=False
                ) as self.node:
                    with code.app.using_backend(EmbeddedBackend(self.node)):
                        started.set_result("")
                        await self.stopping.wait()
            except Rejected as error:
                started.set_result(str(error))

        await self.stop()
        loop, code, self.stopping = virtual_loop(), program(self.kind, release), asyncio.Event()
        self.code, started = code, loop.create_future()
        self.task = loop.create_task(run())
        return await started

    async def stop(self):
        if self.task is not None:
            self.stopping.set()
            await self.task

    async def lead(self):
        with suppress(NotAccepted):
            await self.node.replicas[0].take_lead()


async def run_sequence(seed, changes=("rename", "convert", "widen", "field"), deploys=5, quiet_s=0):
    random, shared, model, ids = Random(seed), SharedMemory(), {}, iter(range(1, 10**6))
    members, releases = [Member(shared, [*KINDS][seed % 3]) for _ in range(3)], [Release()]

    async def traffic(calls=3):
        for _ in range(calls):
            code = random.choice([each for each in members if not each.task.done()]).code
            seat, euros = random.randint(1, 60), random.randint(1, 99)
            # Nodes that can't lead or read any more refuse calls, but none may answer wrongly.
            with suppress(NotAccepted):
                try:
                    await code.book.using(deadline_s=5).call(next(ids), seat, euros)
                    assert seat not in model, "a unique index never lapses"
                    model[seat] = euros
                except Refuse:
                    assert seat in model
                seat = random.choice([*model])
                assert await code.euros_at.using(deadline_s=1).call(seat) == model[seat], "rows keep their meaning"

    async def deploy(member):
        for _ in range(5):
            if not (refusal := await member.start(releases[-1])):
                return
            if "schema_version=" in refusal:
                releases[-1] = releases[-1]._replace(number=releases[-1].number + 1)
            # The copies that wait may need the last release's migration.
            await seconds_pass(20)
        raise AssertionError(refusal)

    try:
        for member in members:
            await deploy(member)
        await traffic(15)
        for _ in range(deploys):
            releases.append(next_release(random, releases[-1], changes))
            first, stale, last = random.sample(members, 3)
            await deploy(first)
            await traffic()
            await first.lead()
            await traffic()
            await last.lead()
            await traffic()
            await deploy(last)
            if quiet_s:
                await last.lead()
                await seconds_pass(quiet_s)
            if not await stale.start(random.choice(releases[-3:-1])):
                await stale.lead()
            await traffic()
            await deploy(stale)
            await stale.lead()
        await seconds_pass(30)
        for seat, euros in model.items():
            code = random.choice(members).code
            assert [await code.euros_at.call(each) for each in (seat, -seat)] == [euros] * 2, (
                "rows keep their meaning"
            )
        assert len(model) > 15
    finally:
        for member in members:
            await member.stop()


@pytest.fixture(autouse=True)
def _long_migrations(monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 1)


@pytest.mark.parametrize("seed", range(6))
def test_no_sequence_of_deploys_changes_a_value_or_admits_a_duplicate(seed):
    run_virtual(run_sequence(seed))


def test_the_sequences_catch_schemas_without_an_order(monkeypatch):
    # Once the migration and the waiting copies have ended, only its number and the order of schemas refuse old code.
    sequence = partial(run_sequence, 0, changes=("convert",), deploys=1, quiet_s=30)
    run_virtual(sequence())
    monkeypatch.setattr(migrations, "history_with", lambda *_: [])
    monkeypatch.setattr(deploy_checks, "chain_problems", lambda *_: ())
    with pytest.raises(AssertionError, match=r"^rows keep their meaning"):
        run_virtual(sequence())
