"""Every notation of an item finds the same item, also in the data of version 2; and shipments expire."""

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest

from ropewalk import Entry
from ropewalk.errors import NotAccepted
from ropewalk.systems.logistics.shipments import machine, messages, upkeep
from ropewalk.systems.logistics.shipments.queries import answer
from ropewalk.testing.virtual_time import run_virtual
from tests.systems.logistics.shipments.test_machine import Goods, event, withdrawn

CASE = (
    "urn:epc:id:sgtin:0614141.107346.7",
    "https://id.gs1.org/01/10614141073464/21/7",
    "https://a.example/gtin/10614141073464/ser/7",
)
PALLET = ("urn:epc:id:sscc:4012345.0111111111", "https://b.example/00/040123451111111110")


def apply(goods: Goods, command: object, *, day: int = 0, version: int = machine.VERSION) -> None:
    goods.state |= machine.apply(goods.state, Entry(command, day * 86_400 * 10**9, 1, version=version)).writes


def upgrade(goods: Goods) -> None:
    apply(goods, messages.UpgradeItems())
    assert answer(goods.state, messages.IsUpgraded())


@pytest.mark.parametrize(("sender", "receiver"), list(product(CASE, CASE)))
def test_partners_see_one_status_each_in_its_own_notation(sender: str, receiver: str) -> None:
    goods = Goods()
    goods.capture(event("shipping", minute=1, epcList=[sender]))
    goods.capture(event("receiving", minute=2, epcList=[receiver]))
    assert [goods.status(each) for each in CASE] == ["delivered"] * 3
    assert sorted(each.epc for each in goods.told[1:]) == sorted({sender, receiver})
    assert len(answer(goods.state, messages.FindEvents(epcs=(CASE[0],), limit=9)).rows) == 2
    goods.capture(withdrawn(event("receiving", minute=2, epcList=[sender])))
    assert goods.status(receiver) == "in_transit"


@pytest.mark.parametrize("version", [2, 3])
def test_containers_and_returns_are_followed_across_notations(version: int) -> None:
    def aggregation(action: str, minute: int, parent: str, child: str) -> dict[str, object]:
        fields = {"type": "AggregationEvent", "action": action, "parentID": parent, "childEPCs": [child]}
        return {key: value for key, value in event("storing", minute=minute).items() if key != "epcList"} | fields

    goods = Goods(version)
    goods.capture(aggregation("ADD", 1, PALLET[0], CASE[0]))
    goods.capture(event("receiving", minute=2, epcList=[PALLET[1]], disposition="returned"))
    goods.capture(aggregation("DELETE", 3, PALLET[1], CASE[2]), event("shipping", minute=4, epcList=[PALLET[0]]))
    assert answer(goods.state, messages.IsUpgraded()) == (version == 3)
    upgrade(goods)
    assert [goods.status(each) for each in (*CASE, *PALLET)] == ["returned"] * 3 + ["in_transit"] * 2


def test_a_shipment_expires_after_its_last_change_or_the_first_pass() -> None:
    goods, shipment = Goods(), messages.Shipment((), "van", messages.Place(1, 1, 1))
    for id_, day, version in (("a", 0, 3), ("b", 20, 3), ("old", 0, 2)):
        apply(goods, messages.PutShipment(id_, shipment), day=day, version=version)
    for day, left in ((31, ["b", "old"]), (51, ["old"]), (62, [])):
        apply(goods, messages.ExpireShipments(("a", "b", "old"), 30), day=day)
        assert [each.id for each in answer(goods.state, messages.ListShipments())] == left


def test_the_upkeep_outlasts_a_failure_and_goes_through_all_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    goods, failures = Goods(2), [NotAccepted("no leader")]
    for module in (machine, upkeep):
        monkeypatch.setattr(module, "UPKEEP_ROWS", 1)
    goods.capture(event("shipping", minute=1, epcList=[CASE[0], PALLET[0]]))
    for id_ in "abc":
        apply(goods, messages.PutShipment(id_, messages.Shipment((), "van", messages.Place(1, 1, 1))), version=2)

    async def ask(query: object) -> object:
        return SimpleNamespace(value=answer(goods.state, query))

    async def call(command: object) -> None:
        if failures:
            raise failures.pop()
        apply(goods, command, day=int(asyncio.get_running_loop().time() // 86_400))
        goods.state = {key: value for key, value in goods.state.items() if value is not None}

    async def ask_as(_: object, query: object, __: object) -> object:
        return answer(goods.state, query)

    monkeypatch.setattr(upkeep, "ask_as", ask_as)
    with pytest.raises(TimeoutError):
        run_virtual(
            asyncio.wait_for(upkeep.keep_up(SimpleNamespace(ask=ask, call=call), retention_days=1), 3 * 86_400)
        )
    assert (goods.status(PALLET[1]), [*answer(goods.state, messages.ListShipments())]) == ("in_transit", [])
