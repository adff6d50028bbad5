"""No enqueued call, due time or cancellation is dropped in silence."""

from datetime import UTC, datetime, timedelta

import pytest

from ropewalk import App, Flow, Refuse


@pytest.mark.parametrize(
    ("amounts", "replace", "credited"),
    [([20, 20], None, [20]), ([20, 30], None, None), ([20, 30], False, [20]), ([20, 30], True, [30])],
)
def test_a_waiting_commands_key_refuses_other_arguments(amounts, replace, credited):
    app, seen = App("shop"), []

    @app.command(internal=True)
    def credit(euros: int) -> None:
        seen.append(euros)

    @app.command
    def refund() -> None:
        for euros in amounts:
            credit.using(key="A1", replace=replace).enqueue(euros)

    with app.test():
        if credited is None:
            with pytest.raises(Refuse, match="key_reused"):
                refund.call_sync()
        else:
            refund.call_sync()
    assert sorted(set(seen)) == (credited or [])


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_a_function_cancels_its_work_by_id(kind):
    app, seen = App("shop"), []

    @app.command(internal=True)
    def command(number: int) -> None:
        seen.append(number)

    @app.job
    def job(number: int) -> None:
        seen.append(number)

    @app.workflow
    async def workflow(flow: Flow, number: int) -> None:
        await flow.do(job, number)

    function = app.code.functions[kind]

    @app.command
    def begin(number: int) -> str:
        return function.using(after=timedelta(hours=1)).enqueue(number)

    @app.command
    def stop(id: str) -> None:
        function.cancel(id)

    with app.test() as test:
        begin.call_sync(1)
        stop.call_sync(begin.call_sync(2))
        test.advance(hours=2)
    assert set(seen) == {1}


@pytest.mark.parametrize(
    ("cron", "options", "takes_due", "policies"),
    [
        ("0 2 * * *", {}, True, ("all", "wait")),
        ("7 * * * *", {}, True, ("all", "wait")),
        ("0,30 * * * *", {}, True, ("latest", "skip")),
        ("0 2 * * *", {}, False, ("latest", "skip")),
        ("0 2 * * *", {"missed": "latest"}, True, ("latest", "skip")),
        ("0 2 * * *", {"overlap": "allow"}, True, ("all", "allow")),
    ],
)
def test_a_function_that_takes_due_gets_each_time_unless_it_is_frequent(cron, options, takes_due, policies):
    def with_due(due: datetime) -> None: ...

    def without() -> None: ...

    app = App("bank")
    app.schedule(cron, name="book", **options)(app.job(with_due if takes_due else without))
    settings = app.code.schedules["book"].settings
    assert (settings.missed, settings.overlap) == policies


def test_due_times_wait_for_a_slow_run():
    app, hours = App("bank"), []

    async def book(hour: int) -> None:
        hours.append(hour)

    @app.schedule("0 * * * *")
    @app.workflow(on_failure="stuck")
    async def close(flow: Flow, due: datetime) -> None:
        if due.hour == 1:
            await flow.sleep(timedelta(hours=2, minutes=30))
        await flow.do(book, due.hour)

    with app.test(now=datetime(2027, 3, 1, 0, 30, tzinfo=UTC)) as test:
        test.advance(hours=4)
    assert hours == [1, 2, 3, 4]
