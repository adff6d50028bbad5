"""Goods follow their containers, and `void_shipping` takes a shipping back, in whatever order events arrive."""

from random import Random
from typing import Any

import msgspec
import pytest

from ropewalk.systems.logistics.shipments import machine
from ropewalk.systems.logistics.shipments.state import Value
from tests.systems.logistics.shipments.events import event, withdrawn
from tests.systems.logistics.shipments.test_machine import Goods

NAMES = ("case", "other", "pallet", "spare", "truck")


def events_in(story: str) -> list[dict[str, Any]]:
    """Parse events, a minute apart: `STEP ITEM…` or `ACTION PARENT CHILD…`. One that begins with ! is withdrawn.

    A step may have a disposition, as in `holding:damaged`. With + or -, it is a persistent one to set or unset.
    """
    events = []
    for minute, line in enumerate(story.split(", ")):
        verb, *names = line.lstrip("!").split()
        epcs = [f"urn:x:{name}" for name in names]
        verb, _, disposition = verb.partition(":")
        new = event(verb, minute=minute, epcList=epcs)
        if disposition.startswith(("+", "-")):
            new["persistentDisposition"] = {"set" if disposition[0] == "+" else "unset": [disposition[1:]]}
        elif disposition:
            new["disposition"] = disposition
        if verb.isupper():
            del new["epcList"], new["bizStep"]
            new |= {"type": "AggregationEvent", "action": verb, "parentID": epcs[0], "childEPCs": epcs[1:]}
        events += [new, withdrawn(new)] if line.startswith("!") else [new]
    return events


def statuses_after(events: list[dict[str, Any]]) -> dict[str, str | None]:
    """Capture events one by one, and check each time that the notices agree with the statuses."""
    goods = Goods()
    statuses: dict[str, str | None] = dict.fromkeys(NAMES)
    for each in events:
        goods.told.clear()
        assert goods.capture(each).errors == ()
        before, statuses = statuses, {name: goods.status(f"urn:x:{name}") for name in NAMES}
        changes = [(f"urn:x:{name}", statuses[name]) for name in NAMES if statuses[name] != before[name]]
        assert sorted((told.epc, told.status) for told in goods.told) == changes
    return statuses


@pytest.mark.parametrize(
    ("story", "status"),
    [
        ("ADD pallet case, shipping pallet, receiving pallet", "delivered"),
        ("OBSERVE pallet case, ADD truck pallet, departing truck", "in_transit"),
        ("receiving pallet, ADD pallet case", None),
        ("ADD pallet case, packing case, commissioning pallet", "packed"),
        ("ADD pallet case, receiving pallet, DELETE pallet case, shipping pallet", "delivered"),
        ("ADD pallet case, receiving pallet, DELETE pallet, shipping pallet", "delivered"),
        ("ADD pallet case, receiving pallet, !DELETE pallet, shipping pallet", "in_transit"),
        ("ADD pallet case other, DELETE pallet other, shipping pallet", "in_transit"),
        ("ADD pallet case, ADD spare case, DELETE pallet case, shipping spare, receiving pallet", "in_transit"),
        ("!ADD pallet case, shipping pallet", None),
        ("ADD pallet case, shipping pallet, !receiving pallet", "in_transit"),
        ("ADD pallet case, ADD case pallet, shipping pallet", "in_transit"),
        ("packing case, loading case, departing case, void_shipping case", "packed"),
        ("shipping case, void_shipping case", None),
        ("shipping case, !void_shipping case", "in_transit"),
        ("shipping case, void_shipping case, shipping case", "in_transit"),
        ("shipping case, receiving case, void_shipping case", "delivered"),
        ("ADD pallet case, packing pallet, shipping pallet, DELETE pallet, void_shipping pallet", "packed"),
        ("ADD pallet case, packing pallet, shipping pallet, void_shipping case, receiving pallet", "packed"),
        ("ADD pallet case, packing pallet, shipping pallet, receiving pallet, void_shipping case", "packed"),
        ("ADD pallet case, receiving pallet, shipping pallet, void_shipping pallet case", "delivered"),
        ("ADD pallet case, shipping pallet, void_shipping case, void_shipping pallet, shipping pallet", "in_transit"),
        ("receiving case, holding:non_sellable_other case, storing case", "exception"),
        ("receiving case, holding:non_sellable_other case, storing:non_sellable_other case", "exception"),
        ("receiving case, holding:non_sellable_other case, inspecting:conformant case", "delivered"),
        ("receiving case, holding:damaged case, !inspecting:conformant case", "exception"),
        ("receiving case, inspecting:conformant case, holding:damaged case", "exception"),
        ("shipping case, receiving:damaged case, repairing:active case", "delivered"),
        ("receiving:non_sellable_other case", "delivered"),
        ("holding:damaged case, storing:active case", None),
        ("receiving case, inspecting:+damaged case, storing:active case", "exception"),
        ("receiving case, inspecting:+damaged case, storing:-expired case", "exception"),
        ("receiving case, inspecting:+damaged case, repairing:-damaged case", "delivered"),
        ("ADD pallet case, shipping pallet, holding:damaged pallet, inspecting:conformant pallet", "in_transit"),
        ("ADD pallet case, shipping pallet, holding:damaged case, storing:active pallet", "exception"),
        ("ADD pallet case, shipping pallet, holding:damaged pallet, storing:active case", "in_transit"),
        ("ADD pallet case, holding:damaged pallet, DELETE pallet case, storing:active pallet", "exception"),
        ("packing case, shipping case, storing:active case, void_shipping case", "packed"),
        ("ADD pallet case, shipping pallet, storing:active pallet, void_shipping case, receiving pallet", None),
        ("shipping case, decommissioning case", "ended"),
        ("shipping case, !decommissioning case", "in_transit"),
        ("shipping case, receiving case, decommissioning case, decommissioning:inactive case", "delivered"),
        ("receiving:returned case, decommissioning case", "returned"),
        ("decommissioning case, commissioning case", "created"),
        ("ADD pallet case, shipping pallet, decommissioning pallet", "in_transit"),
        ("ADD pallet case, shipping pallet, decommissioning case, receiving pallet", "ended"),
        ("ADD pallet case, receiving pallet, decommissioning case", "delivered"),
    ],
)
def test_the_status_of_a_case_follows_from_all_events_in_either_order(story: str, status: str | None) -> None:
    events = events_in(story)
    assert statuses_after(events)["case"] == statuses_after(events[::-1])["case"] == status


@pytest.mark.parametrize("seed", range(20))
def test_random_events_give_the_same_statuses_in_any_order(seed: int) -> None:
    random = Random(seed)
    verbs = ("ADD", "ADD", "!ADD", "DELETE", "packing", "shipping", "shipping", "receiving", "void_shipping")
    lines = []
    for verb in random.choices(verbs, k=16):
        count = 2 if verb.endswith("ADD") else random.randint(1, 2)
        lines.append(" ".join([verb, *sorted(random.sample(NAMES, count), reverse=True)]))
    events = events_in(", ".join(lines))
    assert statuses_after(events) == statuses_after(random.sample(events, len(events)))


def test_removing_a_quantity_does_not_empty_the_container() -> None:
    events = events_in("ADD pallet case, DELETE pallet, shipping pallet")
    events[1]["childQuantityList"] = [{"epcClass": "urn:x:screws", "quantity": 5}]
    assert statuses_after(events)["case"] == "in_transit"


def test_a_capture_fails_if_it_reaches_too_many_items_but_unpacked_ones_do_not_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(machine, "CONTENTS_MAX", 1)
    goods = Goods()
    events = events_in("ADD pallet case other, shipping pallet, DELETE pallet other, receiving pallet")
    assert [len(goods.capture(each).errors) for each in events] == [0, 1, 0, 0]


def test_records_of_version_1_replay_without_containers_and_voids() -> None:
    goods = Goods(version=1)
    goods.capture(*events_in("ADD pallet case, shipping pallet, void_shipping pallet"))
    assert (goods.status("urn:x:pallet"), goods.status("urn:x:case")) == ("in_transit", None)


def test_stored_links_and_voids_keep_their_meaning() -> None:
    stored = """{
        "i/pallet": {"type": "Item", "events": [], "steps": [[2, 1, "b"], [3, 2, "c"], [4, 4, "d"], [6, 3, "f"]]},
        "n/pallet": {"type": "Nesting", "parents": [], "contents": [[1, 2, "a", "pallet"], [5, 0, "e", "pallet"]]},
        "n/case": {"type": "Nesting", "parents": [[1, 2, "a", "pallet"]], "contents": []}
    }"""
    goods = Goods()
    goods.state = msgspec.json.decode(stored, type=dict[str, Value])
    assert (goods.status("pallet"), goods.status("case")) == ("delivered", "packed")
