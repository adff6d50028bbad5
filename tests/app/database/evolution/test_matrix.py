"""Each kind of change, in each place where a value waits or travels: the value is right, or is refused by name.

By default it runs a sample with each change and each place. MATRIX=all runs every cell, on one and four partitions.
"""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import field, make_dataclass
from datetime import timedelta
from decimal import Decimal
from enum import Flag, IntEnum
from types import SimpleNamespace
from typing import NamedTuple
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import Field, create_model

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.coordination.jobs.messages import RetryJobs
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.errors import Rejected, RopewalkError

HOUR = timedelta(hours=1)


def model(name="Fee", **fields):
    return create_model(name, **{key: each if type(each) is tuple else (each, ...) for key, each in fields.items()})


def data(name="Fee", **fields):
    return make_dataclass(
        name, [(key, *each) if type(each) is tuple else (key, each) for key, each in fields.items()]
    )


def times_100(x: int):
    return {"x": x * 100}


def plus_1(x: int):
    return {"x": x + 1}


def row_times_100(row):
    return row | times_100(row["x"])


class Change(NamedTuple):
    """`before` and `after` are values. Where a place is among `refused_in`, the error names the `reason`."""

    before: object
    after: object
    migrations: tuple = ()
    refused_in: str = ""
    reason: str = ""
    table: dict | None = None
    skipped: str = ""


def retyped(make, old, before, new, after, *more, **options):
    return Change(make(x=old)(x=before), make(x=new)(x=after), *more, **options)


KEPT = "reply job_result run_result"
CALLS = "client client_result"
STEPS = "plain_step job_step command_step child_step"
REPEATED = f"job dead_job run {STEPS} answer event"
EVERYWHERE = f"row history timer other_app linked {REPEATED} {KEPT} {CALLS} http_answer"
# An old client's own type refuses a result that doesn't fit, and plain JSON has no types.
TYPED = {"refused_in": EVERYWHERE, "skipped": "client_result http_answer"}

STATE, INSERTED = IntEnum("State", "NEW PAID"), IntEnum("State", "NEW VOID PAID")
RIGHTS, MORE_RIGHTS = Flag("Rights", "READ WRITE"), Flag("Rights", "ADMIN READ WRITE")
SHORTER, SETTLED = IntEnum("State", "PAID"), IntEnum("State", "SETTLED NEW")
AB, BA = (NamedTuple("Pair", [(name, int) for name in each]) for each in ("ab", "ba"))
MONEY, PRICE, TIP = (data(name, x=int) for name in ("Money", "Price", "Tip"))
STRUCT, CAMEL = (msgspec.defstruct("Fee", [(each, int, 0)], rename="camel") for each in ("net_fee", "net_price"))
CENTS = (Migration(1, "Fee", convert=times_100),)
MONEY_CENTS = (Migration(1, "Money", convert=times_100),)
UPGRADED = {"refused_in": "client_result", "reason": "outdated_caller.*Migration 1"}
IN_ROWS = "row history"

CHANGES = {
    "new field": Change(data(x=int)(5), data(x=int, y=(int, 7))(5)),
    "removed field": Change(data(x=int, y=(int, 7))(5), data(x=int)(5), (), IN_ROWS, "`fee.y`"),
    "dropped field": Change(data(x=(int, 5))(5), data(y=(int, 0))(), (Migration(1, "Fee", dropped=["x"]),)),
    "rename": Change(model(x=(int, 0))(x=5), model(y=(int, 0))(y=5), (Migration(1, "Fee", renamed={"x": "y"}),)),
    "rename in a struct": Change(STRUCT(5), CAMEL(5), (Migration(1, "Fee", renamed={"netFee": "netPrice"}),)),
    "swap": Change(
        data(x=int, y=int)(1, 2), data(x=int, y=int)(2, 1), (Migration(1, "Fee", renamed={"x": "y", "y": "x"}),)
    ),
    "upgrade": retyped(data, int, 5, int, 500, CENTS, **UPGRADED),
    "upgrade of an unset field": Change(model(x=(int, 5))(), model(x=(int, 5))(x=500), CENTS, **UPGRADED),
    "skipped release": retyped(model, int, 5, int, 501, (*CENTS, Migration(2, "Fee", convert=plus_1)), **UPGRADED),
    "deleted migration": retyped(data, int, 5, int, 0, (Migration(2, "Fee"),), EVERYWHERE, "needs migration 1"),
    "inner class": retyped(
        data,
        dict[str, list[MONEY]],
        {"a": [MONEY(5)]},
        dict[str, list[MONEY]],
        {"a": [MONEY(500)]},
        MONEY_CENTS,
        **UPGRADED,
    ),
    "renamed class": retyped(
        data, MONEY | str, MONEY(5), PRICE | str, PRICE(5), (Migration(1, "Money", name="Price"),)
    ),
    "member of a union": retyped(
        data,
        list[MONEY | TIP],
        [TIP(1), MONEY(5)],
        list[MONEY | TIP],
        [TIP(1), MONEY(500)],
        MONEY_CENTS,
        skipped=f"{CALLS} linked http_answer reply",
    ),
    "sequence": retyped(model, Sequence[MONEY], [MONEY(5)], Sequence[MONEY], [MONEY(500)], MONEY_CENTS, **UPGRADED),
    "wider union": retyped(data, MONEY, MONEY(5), TIP | MONEY, MONEY(5), skipped="http_answer"),
    "table's upgrade": retyped(
        data,
        int,
        5,
        int,
        500,
        table={"upgrade": row_times_100},
        skipped=IN_ROWS,
        refused_in="client_result",
        reason="outdated_caller.*row_times_100",
    ),
    "table's rename": Change(
        data(x=(int, 0))(5), data(y=(int, 0))(5), table={"renamed": {"x": "y"}}, skipped=IN_ROWS
    ),
    "inserted member": retyped(model, STATE, STATE.PAID, INSERTED, INSERTED.PAID, (), IN_ROWS, "PAID"),
    "declared members": retyped(
        data,
        dict[STATE, int],
        {STATE.PAID: 1},
        dict[SETTLED, int],
        {SETTLED.SETTLED: 1},
        (Migration(1, "State", renamed={"PAID": "SETTLED"}),),
    ),
    "inserted flag": retyped(data, RIGHTS, RIGHTS(3), MORE_RIGHTS, MORE_RIGHTS(6), (Migration(1, "Rights"),)),
    "removed member": retyped(data, STATE, STATE.NEW, SHORTER, SHORTER.PAID, reason="PAID", **TYPED),
    "reordered tuple": retyped(data, AB, AB(a=1, b=2), BA, BA(a=1, b=2), (), IN_ROWS, "has moved"),
    "new default": Change(model(x=(str, "EUR"))(), model(x=(str, "USD"))(x="EUR"), skipped="client"),
    "varying default": Change(
        data(x=int)(5), data(x=int, id=(UUID, field(default_factory=uuid4, repr=False)))(5), (), REPEATED, "`id`"
    ),
    "undeclared rename": Change(
        model(x=(int, 0))(x=5), model(y=(int, 0))(), (), EVERYWHERE, "x`", skipped=f"{CALLS} http_answer"
    ),
    "former name as an alias": Change(
        model(x=int)(x=5), model(y=(int, Field(0, validation_alias="x")))(x=5), skipped=f"{IN_ROWS} client_result"
    ),
    "required field": Change(data(x=int)(5), data(x=int, y=int)(5, 0), reason="`y`", **TYPED),
    "days become a duration": retyped(model, int, 3, timedelta, HOUR, reason="no unit", **TYPED),
    "text becomes a number": retyped(model, str, "0042", int, 42, reason="leading zeros", **TYPED),
    "list becomes a set": retyped(model, list[int], [1, 1], set[int], {1}, reason="uplicates", **TYPED),
    "rounding": retyped(model, Decimal, Decimal("0.12345678901234567891"), float, 0.1, reason="rounded", **TYPED),
}


def release(place, value, migrations=(), table=None, *, is_first):
    """Define only the functions of one place. `write` runs under the first release, and `read` under the second."""
    app, other, fee, seen = App("shop", migrations=list(migrations)), App("other"), type(value), []
    if table is not None:
        app.table(fee, key=list(vars(value))[-1], **{} if is_first else table)
    if place in (*IN_ROWS.split(), "http_answer"):
        row = make_dataclass("Row", [("id", int), ("fee", fee)])
        rows = app.table(row, history=HOUR * 9)

    def take(value: fee) -> None:
        assert not (is_first and place == "dead_job")
        seen.append(value)

    def make() -> fee:
        assert is_first or place == "client_result"
        return value

    async def taking(flow: Flow, value: fee) -> None:
        seen.append(value)

    async def making(flow: Flow) -> fee:
        return make()

    async def plain() -> fee:
        return make()

    def handle(subject: str, value: fee) -> None:
        seen.append(value)

    async def waiting(flow: Flow) -> None:
        result = await (flow.do(function) if function else flow.wait("fee", timeout_s=60, type=fee))
        await flow.sleep(3_600)
        seen.append(result)

    definitions = {
        "timer other_app linked client": lambda: app.command(take),
        "job dead_job": lambda: app.job(tries=1, reuse="same")(take),
        "run": lambda: app.workflow(taking),
        "reply command_step client_result": lambda: app.command(make),
        "job_result job_step": lambda: app.job(reuse="same")(make),
        "run_result child_step": lambda: app.workflow(reuse="same")(making),
        "plain_step": lambda: plain,
        "event": lambda: app.subscribe(app, "sold")(handle),
    }
    function = next((define() for places, define in definitions.items() if place in places.split()), None)
    workflow = app.workflow(waiting) if place.endswith(("step", "answer")) else None

    @(other if place == "other_app" else app).command
    def write(id: int) -> None:
        if place == "event":
            app.publish("sold", "ada", value)
        elif function:
            function.using(after=HOUR).enqueue(value)
        elif rows.get(id):
            del rows[id]
        else:
            rows.add(row(id, value))

    @app.query
    def read(id: int) -> None:
        seen.append(next(each.row for each in rows.history(id) if each.row).fee)

    return SimpleNamespace(**locals())


def read_after_deploy(place, old, new, test):
    """Return the values that arrive. Calls from other processes take the path of their route or their outbox."""
    function, sent, events = old.function, b"{}", []
    if place in ("linked", "client"):
        sent = function._call_of((old.value,), {}).arguments
    if place in KEPT.split():
        function.using(key="k").call_sync()
    elif old.workflow:
        run = old.workflow.start_sync()
        if place.endswith("answer"):
            run.answer_sync("fee", old.value if place == "answer" else msgspec.json.decode(to_json(old.value)))
    elif place == "dead_job":
        with suppress(AssertionError):
            function.using(key="k").start_sync(old.value)
    elif place == "event":
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(test, "_offer", lambda *event: events.append(event))
            old.write.call_sync(7)
    elif place not in ("linked", *CALLS.split()):
        for _ in range(1 + (place == "history")):
            old.write.call_sync(7)
    test.restart(new.app)
    if place in KEPT.split():
        return [new.function.using(key="k").call_sync()]
    if place in CALLS.split():
        call = new.function.call_from(sent, function.contracts.for_server())
        result = function.result_in(test.call_sync(new.function, call, Options()))
        return new.seen or [result]
    if place == "linked":
        sender = {"stamp": function.contracts.for_outbox(sent)}
        test.deliver_json(to_json({"name": "take", "arguments": msgspec.Raw(sent), "sender": sender}))
    elif place == "dead_job":
        test._worker.submit(RetryJobs(["take:k"]))
    elif place in IN_ROWS.split():
        new.read.call_sync(7)
    for each in events:
        test._offer(*each)
    test.advance(hours=2)
    return new.seen


def cells():
    for row, (name, change) in enumerate(CHANGES.items()):
        for column, place in enumerate(EVERYWHERE.split()):
            # A start reads no earlier versions, so only a declared migration is certain to judge them.
            if place not in change.skipped.split() and not (place == "history" and place in change.refused_in):
                for partitions in 1, 4:
                    if os.environ.get("MATRIX") == "all" or (5 * row + column) % 19 == partitions:
                        yield pytest.param(change, place, partitions, id=f"{name}-{place}-{partitions}")


@pytest.mark.parametrize(("change", "place", "partitions"), list(cells()))
@pytest.mark.second_tier
@pytest.mark.usefixtures("table_options")
def test_a_value_is_right_or_is_refused_by_name(change, place, partitions, caplog):
    old = release(place, change.before, (), change.table, is_first=True)
    new = release(place, change.after, change.migrations, change.table, is_first=False)
    with old.app.test(partitions=partitions, together=[old.other] * (place == "other_app")) as test:
        if place in change.refused_in.split():
            with pytest.raises((RopewalkError, ValueError, WorkflowUsageError)) as refusal:
                read_after_deploy(place, old, new, test)
            assert re.search(change.reason, f"{refusal.value} {caplog.text}")
            assert not new.seen
            if place in ("row", "timer", "other_app", "job", "run", "job_step", "command_step", "child_step"):
                assert refusal.type is Rejected
        else:
            right = change.before if place == "client_result" else change.after
            assert repr(read_after_deploy(place, old, new, test)) == repr([right])
