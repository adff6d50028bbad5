"""A scheduled function's `due` has the zone of its schedule, and not only that zone's offset."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from ropewalk import App, Flow

BERLIN = ZoneInfo("Europe/Berlin")
KINDS = ["job", "command", "internal", "workflow"]


def scheduled(kind, cron, hint=datetime):
    app, got = App("meter"), []

    def bill(due: hint) -> None:
        got.append(due)

    async def run(flow: Flow, due: hint) -> None:
        await flow.do(bill, due)

    define = {"internal": app.command(internal=True), "workflow": app.workflow(on_failure="stuck")}
    app.schedule(cron, tz="Europe/Berlin")(
        (define.get(kind) or getattr(app, kind))(run if kind == "workflow" else bill)
    )
    return app, got


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("first", "hours"), [((2027, 10, 30), [24, 25, 24]), ((2027, 3, 27), [24, 23, 24])])
def test_the_day_before_due_begins_at_the_previous_due_time(kind, first, hours):
    app, got = scheduled(kind, "0 0 * * *")
    with app.test(now=datetime(*first, 0, 5, tzinfo=BERLIN)) as test:
        test.advance(days=3, hours=2)
    assert [(each.timestamp() - (each - timedelta(days=1)).timestamp()) / 3_600 for each in got] == hours


@pytest.mark.parametrize("kind", KINDS)
def test_a_repeated_hour_has_two_due_times(kind):
    app, got = scheduled(kind, "0 * * * *")
    with app.test(now=datetime(2027, 10, 30, 23, 30, tzinfo=UTC)) as test:
        test.advance(hours=2)
    assert [(each.isoformat(), each.tzinfo) for each in got] == [
        (f"2027-10-31T02:00:00+0{offset}:00", BERLIN) for offset in (2, 1)
    ]
