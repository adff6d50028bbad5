"""The unset fields of a model stay unset in a signal, and in the result of any kind of step."""

from collections import deque
from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from typing import Annotated, Any
from uuid import UUID

import pytest
from pydantic import BaseModel, Field, TypeAdapter, create_model, field_serializer, field_validator

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded, Migration
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.jobs import step_result
from ropewalk.app.database.evolution.stamps import decoded
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured
from tests.app.test_secret_copies import OLD, SECRET, has_plain


class Address(BaseModel):
    street: str | None = None
    city: str | None = "Oslo"


class Patch(BaseModel):
    name: str | None = None
    phone: str | None = Field(None, alias="phoneNumber")
    home: Address | None = None
    others: list[Address] = []
    by_year: dict[int, Address] = {}


class SecretPatch(BaseModel):
    name: str | None = None
    diagnosis: Annotated[str | None, Encoded(OLD.encrypt, OLD.decrypt)] = None


class PricePatch(BaseModel):
    name: str | None = None
    cents: int = 0

    @field_serializer("cents")
    def _as_text(self, cents):
        return f"{cents} cents"

    @field_validator("cents", mode="before")
    @classmethod
    def _from_text(cls, cents):
        return int(str(cents).removesuffix(" cents"))


class Hosts(BaseModel):
    by_address: dict[IPv4Address, Address]
    queue: deque[Address]


class Paid(BaseModel):
    order: int


class Declined(BaseModel):
    order: int
    reason: str = ""


class Untyped(BaseModel):
    data: Any


@dataclass
class Envelope:
    patch: Patch


PATCHES = [
    Patch(name="Ada"),
    Patch(phoneNumber=None),
    Patch(home=Address(street="Main"), others=[Address(), Address(city="Oslo")], by_year={2027: Address(city=None)}),
    SecretPatch(diagnosis=SECRET),
    PricePatch(cents=5),
    Envelope(Patch(name="Ada")),
]


def given(value):
    if isinstance(value, list):
        return list(map(given, value))
    model = getattr(value, "patch", value)
    return model.model_dump(), model.model_dump(exclude_unset=True)


def contacts(value, hint, *, waits_for=None, migrations=()):
    app, got = App("contacts", migrations=migrations), []

    @app.workflow(reuse="never")
    async def review(flow: Flow) -> None:
        answer = await flow.wait("patch", timeout_s=600, **({} if waits_for is dict else {"type": hint}))
        await flow.sleep(60)
        got.append(answer)

    @app.command
    def decide(unused: hint | None = None) -> None:
        review.answer("k", "patch", value)

    return app, review, decide, got


@pytest.mark.parametrize("patch", PATCHES, ids=repr)
@pytest.mark.parametrize("sender", ["command", "run"])
def test_a_signal_has_the_fields_that_its_sender_has_set(patch, sender):
    app, review, decide, got = contacts(patch, type(patch))
    with app.test() as test:
        run = review.using(key="k").start_sync()
        decide.call_sync() if sender == "command" else run.answer_sync("patch", patch)
        test.restart()
        test.advance(minutes=2)
        assert (given(got), has_plain(test)) == (given([patch]), False)


@pytest.mark.anyio
async def test_so_has_that_of_a_connected_app(tmp_path):
    served, app = App("contacts"), App("contacts")

    async def review(flow: Flow) -> list[str]:
        return sorted((await flow.wait("patch", timeout_s=600, type=Patch)).model_fields_set)

    served.workflow(review)
    function = app.workflow(review)
    async with secured(served.service(), tmp_path, SharedMemory().engine()) as site:
        headers = await site.key("ada", "client", "worker")
        async with app.connect(site.url, headers=headers, ca=tmp_path / "ca.pem"):
            run = await function.start()
            await run.answer("patch", Patch(name="Ada", home=None))
            assert await run.result() == ["home", "name"]


def test_a_wait_without_a_type_gets_all_fields():
    app, review, decide, got = contacts(Address(street="Main"), Address, waits_for=dict)
    with app.test() as test:
        review.using(key="k").start_sync()
        decide.call_sync()
        test.advance(minutes=2)
    assert got == [{"street": "Main", "city": "Oslo"}]


def test_an_unset_field_of_a_signal_stays_so_under_a_new_name():
    old, new = (create_model("Contact", name=(str, ""), **{each: (str, "")}) for each in ("phone", "mobile"))
    app, review, decide, _ = contacts(old(name="Ada"), old)
    later, _, _, got = contacts(None, new, migrations=[Migration(1, "Contact", renamed={"phone": "mobile"})])
    with app.test() as test:
        review.using(key="k").start_sync()
        decide.call_sync()
        test.restart(later)
        test.advance(minutes=2)
    assert given(got) == given([new(name="Ada")])


@dataclass
class Place:
    street: str | None = None
    city: str | None = "Bergen"


def random_addresses(count):
    draw = Random(1)
    return [Address(**dict.fromkeys(draw.sample(["street", "city"], draw.randrange(3)))) for _ in range(count)]


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (random_addresses(2_000), list[Address]),
        ({UUID(int=7**each): Address() for each in range(40)}, dict[UUID, Address]),
        (Hosts(by_address={IPv4Address("127.0.0.1"): Address()}, queue=deque([Address()])), Hosts),
    ],
    ids=["many", "keys", "other collections"],
)
def test_a_signal_keeps_the_unset_fields_in_any_collection(value, hint):
    app, review, decide, got = contacts(value, hint)
    with app.test() as test:
        review.using(key="k").start_sync()
        decide.call_sync()
        test.advance(minutes=2)
    assert got == [value]
    assert TypeAdapter(hint).dump_python(got[0], exclude_unset=True) == TypeAdapter(hint).dump_python(
        value, exclude_unset=True
    )


def test_a_wait_for_another_class_gets_the_senders_defaults():
    app, review, decide, got = contacts([Address()] * 2_000, list[Place])
    with app.test() as test:
        review.using(key="k").start_sync()
        decide.call_sync()
        test.advance(minutes=2)
    assert got == [[Place(city="Oslo")] * 2_000]


def test_a_signal_with_too_many_different_unset_fields_is_refused():
    app, review, *_ = contacts(None, Address)
    with app.test(), pytest.raises(Refuse, match="too many unset fields"):
        review.using(key="k").start_sync().answer_sync("patch", random_addresses(12_000))


def test_hundreds_of_different_patches_with_a_secret_fit_into_a_signal():
    names, draw = [f"field_{each}" for each in range(12)], Random(1)
    model = create_model("WidePatch", __base__=SecretPatch, **dict.fromkeys(names, (int, 0)))
    patches = [model(diagnosis=SECRET, **dict.fromkeys(draw.sample(names, 6), 1)) for _ in range(300)]
    app, review, decide, got = contacts(patches, list[model])
    with app.test() as test:
        review.using(key="k").start_sync()
        decide.call_sync()
        test.advance(minutes=2)
    assert given(got) == given([patches])


def test_a_signals_stamp_has_neither_the_keys_nor_the_defaults_of_a_secret():
    class Chart(BaseModel):
        homes: Annotated[dict[str, Address], Encoded(OLD.encrypt, OLD.decrypt)]
        pin: Annotated[str, Encoded(OLD.encrypt, OLD.decrypt)] = "gout"

    app, review, decide, got = contacts(chart := Chart(homes={SECRET: Address()}), Chart)
    with app.test() as test:
        review.using(key="k").start_sync()
        shown = str(decoded(review.answer_call("review:k", "patch", chart).stamp).defaults)
        decide.call_sync()
        test.advance(minutes=2)
    assert (given(got), SECRET in shown, "gout" in shown) == (given([chart]), False, False)


def stepping(kind, patch, hint):
    app, got = App("contacts"), []

    def propose() -> hint:
        return patch

    async def child(flow: Flow) -> hint:
        return patch

    step = {
        "plain": lambda: propose,
        "internal": lambda: app.command(internal=True)(propose),
        "workflow": lambda: app.workflow(child),
    }.get(kind, lambda: getattr(app, kind)(propose))()

    @app.workflow
    async def review(flow: Flow) -> None:
        result = await flow.do(step)
        await flow.sleep(60)
        got.append(result)

    return app, step, review, got


@pytest.mark.parametrize("patch", PATCHES, ids=repr)
@pytest.mark.parametrize("kind", ["plain", "job", "command", "internal", "query", "workflow"])
def test_a_steps_result_has_the_fields_that_its_function_has_set(kind, patch):
    app, _, review, got = stepping(kind, patch, type(patch))
    with app.test() as test:
        review.start_sync()
        test.restart()
        test.advance(minutes=2)
        assert (given(got), has_plain(test)) == (given([patch]), False)


@pytest.mark.parametrize("kind", ["job", "command", "workflow"])
@pytest.mark.parametrize(
    ("result", "hint", "expected"),
    [
        (Declined(order=1), Paid | Declined, Declined(order=1)),
        (Address(), Address | dict[str, int], Address()),
        (Untyped(data=Address()), Untyped, Untyped(data={"street": None, "city": "Oslo"})),
    ],
    ids=["union", "dict", "any"],
)
def test_a_result_keeps_its_class_and_the_defaults_inside_any(kind, result, hint, expected):
    app, _, review, got = stepping(kind, result, hint)
    with app.test() as test:
        review.start_sync()
        test.advance(minutes=2)
    assert (got, got[0].model_fields_set) == ([expected], expected.model_fields_set)


@pytest.mark.parametrize("kind", ["job", "command"])
def test_a_result_of_another_class_keeps_that_classs_defaults(kind):
    class Bergen(Address):
        city: str | None = "Bergen"

    app, _, review, got = stepping(kind, Bergen(), Address)
    with app.test() as test:
        review.start_sync()
        test.advance(minutes=2)
    assert got == [Address(city="Bergen")]


@pytest.mark.parametrize("kind", ["job", "command"])
def test_a_recorded_result_keeps_its_value_when_a_default_changes(kind):
    old, new = (create_model("Contact", name=(str, ""), city=(str, each)) for each in ("Oslo", "Bergen"))
    (app, _, review, _), (later, _, _, got) = stepping(kind, old(name="Ada"), old), stepping(kind, new(), new)
    with app.test() as test:
        review.start_sync()
        test.restart(later)
        test.advance(minutes=2)
    assert [each.model_dump() for each in got] == [{"name": "Ada", "city": "Oslo"}]


@pytest.mark.anyio
async def test_a_workers_step_gets_unset_fields_and_other_callers_get_all(tmp_path):
    (app, step, *_), (served, *_) = (stepping("command", Address(street="Main"), Address) for _ in range(2))
    async with secured(served.service(), tmp_path, SharedMemory().engine()) as site:
        headers = await site.key("ada", "client")
        async with app.connect(site.url, headers=headers, ca=tmp_path / "ca.pem"):
            recorded = step_result(
                step, await step._backend().call(step, step._call_of((), {}), Options(is_step=True))
            )
        assert step.results.read_recorded(recorded.value, recorded.stamp)[0].model_fields_set == {"street"}
        response = await site.http.post("/commands/propose", headers=headers)
    assert response.json()["reply"] == {"street": "Main", "city": "Oslo"}
