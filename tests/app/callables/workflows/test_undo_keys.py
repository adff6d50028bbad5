"""An undo has its own idempotency key, also in a run that began without."""

import pytest

from examples.first_service import seats
from ropewalk import App, Flow, Refuse, open_node, this_step
from ropewalk.coordination.workflows import activation, client, with_workflows
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass


def order_with(keys):
    async def charge() -> None:
        keys.append(this_step().key)

    async def refund() -> None:
        assert this_step().undoes == keys[0]
        keys.append(this_step().key)
        if len(keys) == 2:
            raise ConnectionError

    async def order(flow: Flow, wait_s: int) -> None:
        await flow.do(charge, undo=refund)
        await flow.sleep(wait_s)
        raise Refuse("sold_out")

    return order


@pytest.mark.parametrize("is_old", [False, True])
def test_an_app_s_undo_has_its_own_key(is_old, monkeypatch):
    app, keys = App("shop"), []
    order = app.workflow(order_with(keys))
    with app.test() as test:
        if is_old:
            monkeypatch.setattr(activation, "UNDO_KEYS", b"")
        order.start_sync(60)
        monkeypatch.undo()
        test.restart()
        test.advance(hours=1)
    step, undo, retry = keys
    assert (step == undo, undo == retry) == (False, True)


@pytest.mark.parametrize("is_old", [False, True])
def test_a_service_s_undo_has_its_own_key(is_old, monkeypatch):
    async def main():
        service = with_workflows(seats, order)
        async with open_node(service, MemoryEngine(), clock_ns=virtual_loop().now_ns, check=False) as node:
            if is_old:
                monkeypatch.setattr(activation, "UNDO_KEYS", b"")
            await client.start(node, "order", 30, id_="o")
            await seconds_pass(10)
            monkeypatch.undo()
            await seconds_pass(60)

    keys = []
    order = order_with(keys)
    run_virtual(main())
    assert keys[:2] == ["o/charge", "o/undo:charge"]
