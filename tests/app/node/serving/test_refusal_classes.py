"""A subclass of `Refuse` reaches workflows and Python callers with its attributes, and no other caller."""

import asyncio
import gc
import threading
from decimal import Decimal

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.refusal_classes import ATTRIBUTES_BYTES_MAX, refusal_from, refusal_json
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured


class OutOfStock(Refuse):
    def __init__(self, sku: str, price: Decimal) -> None:
        super().__init__("out_of_stock", "None is left.")
        self.sku, self.price, self.lock = sku, price, threading.Lock()


def reserve() -> None:
    raise OutOfStock("tea", Decimal("1.50"))


def shop():
    app = App("shop")
    steps = {
        "function": reserve,
        "command": app.command(name="command")(reserve),
        "internal": app.command(name="internal", internal=True)(reserve),
        "query": app.query(name="query")(reserve),
        "job": app.job(name="job", reuse="same")(reserve),
    }

    @app.workflow(reuse="same")
    async def child(flow: Flow) -> None:
        await flow.do(reserve)

    @app.workflow
    async def order(flow: Flow, step: str) -> str:
        try:
            await flow.do(steps[step])
        except OutOfStock as error:
            await flow.sleep(60)
            return f"{error.sku} at {2 * error.price}"
        return "reserved"

    steps["child"] = child
    return app, steps, order


@pytest.mark.parametrize("step", ["function", "command", "internal", "query", "job", "child"])
def test_a_workflow_catches_its_steps_own_class_also_in_a_replay(step):
    app, _, order = shop()
    with app.test() as test:
        run = order.start_sync(step)
        test.restart()
        assert run.result_sync() == "tea at 3.00"


CALLED = ["command", "query", "job", "child"]


@pytest.mark.parametrize("name", CALLED)
def test_a_caller_catches_the_class_also_when_its_key_is_repeated(name):
    app, steps, _ = shop()
    with app.test():
        for _ in range(2):
            with pytest.raises(OutOfStock, match="out_of_stock: None is left") as caught:
                (steps[name] if name == "query" else steps[name].using(key="7")).call_sync()
            assert (caught.value.sku, caught.value.status) == ("tea", 409)


@pytest.mark.anyio
async def test_over_http_only_a_python_caller_gets_the_class_and_only_a_worker_its_attributes(tmp_path):
    app, steps, _ = shop()

    async def sku_from(name):
        with pytest.raises(OutOfStock) as caught:
            await steps[name].call()
        return getattr(caught.value, "sku", None)

    async with secured(shop()[0].service(), tmp_path, SharedMemory().engine()) as site:
        for role, sku in ("client", None), ("admin", "tea"):
            headers = await site.key(f"the-{role}", role)
            async with app.connect(site.url, headers=headers, ca=tmp_path / "ca.pem"):
                assert [await sku_from(name) for name in CALLED] == [sku] * 4
                # These share a request.
                assert await asyncio.gather(*(sku_from("command") for _ in range(9))) == [sku] * 9
        started = await site.http.post("/job-runs/job", headers=headers)
        ended = await site.http.post(
            "/job-runs/job/result", json={"id": started.json()["answer"], "wait_s": 5}, headers=headers
        )
        refused = await site.http.post("/commands/command", headers=headers)
        assert '["out_of_stock","None is left.",409]' in ended.text
        assert (refused.status_code, "OutOfStock" in refused.text) == (409, False)


def test_the_stored_form_is_a_plain_refusal_for_earlier_releases():
    bits = (
        "1011011001000100010001000101100001000100100111101110101011101000100111101100110010100110111010001101"
        "1110110001101101011001000100010110001111011001000100111001101101011011101010010001000111010001000100"
        "0110111001000100111110101011101"
    )
    stored = f'["no","",409{bits.replace("0", " ").replace("1", chr(9))}]'.encode()
    error = refusal_from(stored)
    assert (type(error), error.sku) == (OutOfStock, 7)
    assert msgspec.json.decode(stored, type=tuple[str, str, int]) == ("no", "", 409)


def test_a_process_without_the_class_passes_it_on():
    stored = refusal_json(type("Gone", (Refuse,), {})("gone"))
    gc.collect()
    assert (type(error := refusal_from(stored)), refusal_json(error)) == (Refuse, stored)


def test_an_attribute_that_is_too_large_is_left_out():
    error = refusal_from(refusal_json(OutOfStock("x" * ATTRIBUTES_BYTES_MAX, Decimal(1))))
    assert (hasattr(error, "sku"), error.price) == (False, 1)


@pytest.mark.parametrize("base", [PermissionError, KeyError, AttributeError, ImportError, StopIteration])
def test_a_subclass_may_also_be_a_built_in_error(base):
    cls = type(f"Own{base.__name__}", (Refuse, base), {})
    error = refusal_from(refusal_json(cls("no", "Not today.")))
    assert (type(error), str(error)) == (cls, str(cls("no", "Not today.")))
