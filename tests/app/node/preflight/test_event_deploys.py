"""A start is refused while a handler would misread events that still wait at their source."""

from contextlib import nullcontext
from dataclasses import make_dataclass
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App
from ropewalk.core.limits import EVENTS_BYTES_KEPT
from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_type_stamps import FEE, GROWN, RENAMED_FEE, STATE, SWAPPED
from tests.app.database.evolution.unstamped import without_stamps
from tests.app.state_machine.deploys.test_deploys import AB, BA, by_name, times_100
from tests.runtime.partition.test_leader import seconds_pass

CHARGE, REFUND = (make_dataclass(name, [("cents", int)]) for name in ("Charge", "Refund"))


@pytest.fixture(params=[True, False], ids=["stamped", "of 0.5.0"])
def has_stamps(request):
    with nullcontext() if request.param else without_stamps(keeps_upgrades=False):
        yield request.param


def connected(hint, value=None, handler_name="note"):
    shop, mail, seen = App("shop"), App("mail"), []

    @shop.command
    def sell(name: str = "ada") -> None:
        shop.publish("sold", name, value)

    @shop.command
    def sell_later() -> None:
        sell.using(after=timedelta(minutes=1)).enqueue()

    @shop.command
    def pad() -> None:
        shop.publish("padded", "ada", "x" * 2**17)

    def note(name: str, data: hint) -> None:
        seen.append(data)

    note.__name__ = handler_name
    mail.subscribe(shop, "sold")(note)
    return SimpleNamespace(**locals())


async def run_both(code, engine, *, source_first=True, **options):
    first, second = (code.shop, code.mail) if source_first else (code.mail, code.shop)
    async with first.open(engine, together=[second], **options):
        await seconds_pass(2)


@pytest.mark.parametrize("source_first", [True, False])
@pytest.mark.parametrize(
    ("old", "value", "new", "message"),
    [
        (STATE, STATE.PAID, SWAPPED, "another member"),
        (AB, AB(1, 2), BA, "position"),
        (CHARGE, CHARGE(5), REFUND | CHARGE, "class"),
        (FEE, FEE(1, 5), RENAMED_FEE, "`x` would be ignored"),
        (STATE, STATE.SENT, SWAPPED, ""),
        (STATE, STATE.PAID, GROWN, ""),
    ],
)
def test_a_deploy_waits_only_for_events_that_it_would_misread(source_first, old, value, new, message, has_stamps):
    message = "" if has_stamps and old is not FEE else message
    first, second, engine = connected(old, value), connected(new), MemoryEngine()

    async def main():
        await run_both(first, engine, partitions=2)
        async with first.shop.open(engine):
            await first.sell.call("bob")
        with pytest.raises(Rejected, match=message) if message else nullcontext():
            await run_both(second, engine, source_first=source_first)
        if message:
            await run_both(first, engine)
            await run_both(second, engine, source_first=source_first)
        assert by_name(first.seen + second.seen) == by_name([value])

    run_virtual(main())


def test_events_that_the_new_code_publishes_during_the_start_refuse_nothing(monkeypatch):
    class SlowSubscriber(MemoryEngine):
        async def open(self, service, *args, **kwargs):
            if service == "mail":
                await seconds_pass(70)
            return await super().open(service, *args, **kwargs)

    first, second, engine = connected(STATE), connected(SWAPPED, SWAPPED.PAID), SlowSubscriber()

    async def main():
        monkeypatch.setattr("time.time_ns", virtual_loop().now_ns)
        async with first.shop.open(engine, together=[first.mail]):
            await seconds_pass(2)
            await first.sell_later.call()
        await run_both(second, engine)
        assert second.seen == [SWAPPED.PAID]

    run_virtual(main())


def test_a_backlog_on_disk_is_refused_unless_the_handler_has_another_name():
    second, renamed, engine = connected(SWAPPED, SWAPPED.PAID), connected(SWAPPED, None, "note_2"), MemoryEngine()

    async def main():
        await run_both(connected(STATE), engine)
        async with second.shop.open(engine):
            await second.sell.call()
            for _ in range(EVENTS_BYTES_KEPT // 2**17):
                await second.pad.call()
        with pytest.raises(Rejected, match="too old to check"):
            await run_both(second, engine)
        await run_both(renamed, engine)
        assert renamed.seen == [SWAPPED.PAID]

    run_virtual(main())


@pytest.mark.parametrize("source_first", [True, False])
@pytest.mark.parametrize(
    ("x", "row", "changes", "is_refused"),
    [
        (5, RENAMED_FEE, {"renamed": {"x": "y"}}, False),
        (5, FEE, {"upgrade": times_100}, True),
    ],
)
@pytest.mark.usefixtures("table_options")
def test_a_migration_reaches_the_rows_in_unread_events_or_waits(
    source_first, x, row, changes, is_refused, has_stamps
):
    first, second, engine = connected(FEE, FEE(1, x)), connected(row, row(2, 7)), MemoryEngine()
    first.shop.table(FEE)
    second.shop.table(row, **changes)

    async def main():
        await run_both(first, engine, partitions=2)
        async with first.shop.open(engine):
            await first.sell.call()
        if is_refused and not has_stamps:
            with pytest.raises(Rejected, match="can't reach its rows of Fee"):
                await run_both(second, engine, source_first=source_first)
            await run_both(first, engine)
        await run_both(second, engine, source_first=source_first)
        async with second.shop.open(engine):
            await second.sell.call()
        await run_both(second, engine, source_first=source_first)
        assert first.seen + second.seen == [row(1, x * 100 if is_refused and has_stamps else x), row(2, 7)]

    run_virtual(main())


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_converts_or_waits_for_an_event_that_would_fit_only_after_it(has_stamps):
    def to_cents(row):
        return {"id": row["id"], "cents": row["x"] * 100}

    row, engine = make_dataclass("Fee", [("id", int), ("cents", int)]), MemoryEngine()
    first, second = connected(FEE, FEE(1, 5)), connected(row)
    first.shop.table(FEE)
    second.shop.table(row, upgrade=to_cents)

    async def main():
        await run_both(first, engine)
        async with first.shop.open(engine):
            await first.sell.call()
        if not has_stamps:
            with pytest.raises(Rejected, match="can't reach its rows of Fee"):
                await run_both(second, engine)
            await run_both(first, engine)
        await run_both(second, engine)
        assert first.seen + second.seen == [row(1, 500) if has_stamps else FEE(1, 5)]

    run_virtual(main())


@pytest.mark.usefixtures("table_options")
def test_a_subscriber_that_has_missed_a_rename_and_many_events_starts():
    first, second, engine = connected(FEE, FEE(1, 5)), connected(RENAMED_FEE, RENAMED_FEE(2, 7)), MemoryEngine()
    first.shop.table(FEE)
    second.shop.table(RENAMED_FEE, renamed={"x": "y"})

    async def main():
        await run_both(first, engine)
        async with first.shop.open(engine):
            await first.sell.call()
            for _ in range(EVENTS_BYTES_KEPT // 2**17):
                await first.pad.call()
        await run_both(second, engine)
        assert second.seen == [RENAMED_FEE(1, 5)]

    run_virtual(main())
