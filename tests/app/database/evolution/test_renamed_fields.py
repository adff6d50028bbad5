"""Stored work never gets a default in place of a renamed field's value."""

from contextlib import nullcontext
from dataclasses import field, make_dataclass
from decimal import Decimal
from itertools import cycle
from types import SimpleNamespace
from typing import Literal, TypedDict
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import BaseModel, Field, create_model, model_serializer, model_validator

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import RetryJobs
from ropewalk.coordination.workflows.client import retry
from ropewalk.coordination.workflows.replay import WorkflowUsageError
from ropewalk.errors import Failed, Rejected
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.evolution.test_type_stamps import deploy_unchecked, returning
from tests.app.state_machine.deploys.test_deploys import taking
from tests.runtime.partition.test_leader import seconds_pass


def model(*names, **fields):
    return create_model("Refund", **dict.fromkeys(names, (int, 0)), **fields)


def data(*names):
    return make_dataclass("Refund", [(each, int, 0) for each in names])


def struct(*names):
    return msgspec.defstruct("Refund", [(each, int, 0) for each in names], omit_defaults=True)


def typed(*names):
    return TypedDict("Refund", dict.fromkeys(names, int), total=False)


def nested(inner):
    return create_model("Batch", refunds=(dict[str, list[inner | None]], ...))


class Refund(BaseModel):
    cents: int = 0
    fee: int = 0

    @model_validator(mode="before")
    @classmethod
    def accept_amount(cls, given):
        return {"cents" if key == "amount" else key: each for key, each in given.items()}


class Charge(BaseModel):
    kind: Literal["charge"]
    amount: int = 0
    cents: int = 0


def change(old, new, is_lossy):
    return old, old(amount=5000), new, is_lossy


OLD, ALIASED = model("amount"), model("fee", cents=(int, Field(0, validation_alias="amount")))
BATCH, RANDOM = nested(OLD), make_dataclass("Refund", [("cents", int, 0), ("id", UUID, field(default_factory=uuid4))])
CASES = [
    *(
        change(kind("amount", "tip"), kind(*names), "cents" in names)
        for kind in (model, data, struct, typed)
        for names in (["cents", "tip"], ["tip"])
    ),
    change(OLD, model("amount", "fee"), False),
    change(OLD, ALIASED, False),
    change(OLD, Refund, False),
    change(data("amount"), RANDOM, True),
    (OLD, OLD(amount=0), model("cents"), False),
    (BATCH, BATCH(refunds={"z": [None, OLD(amount=5000)], "a": []}), nested(model("cents")), True),
    (OLD | Charge, OLD(amount=5000), model("cents") | Charge, True),
    change(model("amount", "fee"), ALIASED, False),
    change(model("amount", "fee"), Refund, False),
]
NAMES = ("old", "value", "new", "is_lossy")


def in_turns(*kinds):
    return pytest.mark.parametrize(("kind", *NAMES), [(kind, *case) for kind, case in zip(cycle(kinds), CASES)])


def refused(error, is_lossy):
    return pytest.raises(error, match=r"`amount` would be ignored.*`cents`") if is_lossy else nullcontext()


def check_arrival(seen, new):
    [value] = seen
    assert new not in (ALIASED, Refund) or value.cents == 5000


@in_turns("command", "job", "workflow")
def test_a_start_is_refused_only_if_a_waiting_call_would_lose_a_field(kind, old, value, new, is_lossy):
    first, second = taking(old, kind, value), taking(new, kind, None)
    with first.app.test() as test:
        first.later.call_sync()
        with refused(Rejected, is_lossy):
            test.restart(second.app)
            test.advance(days=1)
            check_arrival(second.seen, new)


@in_turns("job", "workflow", "command")
def test_a_call_that_no_start_saw_fails_only_if_it_would_lose_a_field(kind, old, value, new, is_lossy):
    first, second = taking(old, kind, value), taking(new, kind, None)
    with first.app.test() as test:
        first.later.call_sync()
        deploy_unchecked(test, second.app)
        with refused((Refuse, ValueError), is_lossy):
            test.advance(days=1)
            check_arrival(second.seen, new)


def refunding(kind, hint, *, is_broken=False):
    app, seen = App("shop"), []

    def note(value: hint) -> None:
        assert not is_broken
        seen.append(value.model_dump())

    async def job(value: hint) -> None:
        note(value)

    async def workflow(flow: Flow, value: hint) -> None:
        note(value)

    function = (
        app.job(tries=1, reuse="same")(job)
        if kind == "job"
        else app.workflow(reuse="same")(workflow)
        if kind == "workflow"
        else app.command(note)
    )

    @app.command
    def later() -> str:
        return function.enqueue({"amount": 5000})

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_failed_work_is_retried_in_vain_until_its_field_is_back(kind):
    first, engine = refunding(kind, OLD, is_broken=True), MemoryEngine()

    async def main():
        async with first.app.open(engine):
            id_ = await first.later.call()
            await seconds_pass(10)
        for names in ["cents"], ["cents"], ["minor"], ["amount", "minor"]:
            code = refunding(kind, model(*names))
            async with code.app.open(engine) as node:
                if kind == "command":
                    assert (await retry_aside(node, RetryAside())).tried == 1
                else:
                    await (submit(node, RetryJobs([id_], "ada")) if kind == "job" else retry(node, id_, who="ada"))
                await seconds_pass(10)
            assert code.seen == ([{"amount": 5000, "minor": 0}] if "amount" in names else [])

    run_virtual(main())


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_a_new_call_may_have_a_former_field(kind):
    first, second = taking(OLD, kind, OLD()), taking(model("note"), kind, {"amount": 1})
    with first.app.test() as test:
        first.later.call_sync()
        test.advance(days=1)
        if kind != "command":
            first.function.using(key="old").call_sync({"amount": 1})
        test.restart(second.app)
        second.later.call_sync()
        test.deliver_json(msgspec.json.encode({"name": second.function.name, "arguments": {"value": {"amount": 1}}}))
        for key in ["new", "new"] if kind == "command" else ["new", "new", "old"]:
            second.function.using(key=key).call_sync({"amount": 1})
        test.advance(days=1)
    assert [each.note for each in second.seen] == [0, 0, 0]


@in_turns("job", "plain", "child")
def test_a_run_is_stuck_only_if_a_result_would_lose_a_field(kind, old, value, new, is_lossy):
    first, second = returning(old, kind, value), returning(new, kind, None)
    with first.app.test() as test:
        run = first.main.start_sync()
        test.advance(seconds=1)
        with refused(Failed, is_lossy):
            deploy_unchecked(test, second.app)
            second.main.run_with_id(run.id).answer_sync("go", 1)
            test.advance(seconds=1)
            check_arrival(second.seen, new)


def shop(hint, value=None):
    app, seen = App("shop"), []

    @app.workflow(reuse="same")
    async def main(flow: Flow) -> None:
        await flow.sleep(60)
        seen.append(await flow.wait("refund", timeout_s=60, type=hint))

    @app.command
    def command() -> hint:
        return value

    @app.job(reuse="same")
    async def job() -> hint:
        return value

    return SimpleNamespace(**locals())


@pytest.mark.parametrize(NAMES, [*(each for each in CASES if type(each[1]) is not dict), (OLD, {"x": 1}, OLD, False)])
def test_a_run_is_stuck_only_if_an_answer_would_lose_a_field(old, value, new, is_lossy):
    first, second = shop(old), shop(new)
    with first.app.test() as test:
        first.main.start_sync().answer_sync("refund", value)
        with refused((Failed, WorkflowUsageError), is_lossy):
            test.restart(second.app)
            test.advance(seconds=61)
            check_arrival(second.seen, new)


@pytest.mark.parametrize("name", ["command", "job"])
def test_a_kept_result_that_would_lose_a_field_is_outdated(name):
    first, second = shop(OLD, OLD(amount=5000)), shop(model("cents"))
    with first.app.test() as test:
        getattr(first, name).using(key="k").call_sync()
        test.restart(second.app)
        with pytest.raises(Refuse) as refusal:
            getattr(second, name).using(key="k").call_sync()
        assert refusal.value.code == "result_outdated"


def test_a_retry_gets_a_reply_whose_serializer_chose_the_keys():
    class Outcome(BaseModel):
        reason: str = ""
        cents: int = 0

        @model_serializer
        def public(self):
            return {"error": self.reason} if self.reason else {"cents": self.cents}

    code = shop(Outcome, Outcome(reason="declined"))
    with code.app.test():
        assert code.command.using(key="k").call_sync() == code.command.using(key="k").call_sync()


@pytest.mark.parametrize(
    ("old", "value", "new", "is_lossy"),
    [
        (Decimal, Decimal("0.12345678901234567891"), float, True),
        (int, 2**53 + 1, float, True),
        (dict[str, list[int]], {"a": [1, 10**30 + 1]}, dict[str, list[float]], True),
        (Decimal, Decimal("19.90"), float, False),
        (int, 2**60, float, False),
        (list[int], [2, 1, 2], set[int], True),
        (dict[str, list[list[str]]], {"a": [["x", "x"]]}, dict[str, list[frozenset[str]]], True),
        (list[tuple[int, ...]], [(2, 2), (2,), (1, 1), (1,)], set[tuple[int, ...]], False),
        (list[int], [1, 1], tuple[int, ...], False),
    ],
)
def test_a_start_is_refused_only_if_a_new_type_would_lose_digits_or_items(old, value, new, is_lossy):
    first, second = App("shop"), App("shop")
    rows = first.table(row := create_model("Row", id=(int, ...), price=(old, ...)))
    second.table(create_model("Row", id=(int, ...), price=(new, ...)))

    @first.command
    def add() -> None:
        rows.add(row(id=1, price=value))

    with first.test() as test:
        add.call_sync()
        with pytest.raises(Rejected, match=r"`price` would be (rounded|lost)") if is_lossy else nullcontext():
            test.restart(second)
