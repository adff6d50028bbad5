"""The status of items: the same in whatever order events and withdrawals come, as a plain count of them says."""

from itertools import permutations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.core.effects import Publish
from ropewalk.core.keyed import Entry
from ropewalk.systems.logistics.shipments import machine
from ropewalk.systems.logistics.shipments.capture_routes import written_in
from ropewalk.systems.logistics.shipments.machine import GIVEN_BY, Said
from ropewalk.systems.logistics.shipments.messages import STATUS, Capture, GetStatus, Job, Standing, Status
from ropewalk.systems.logistics.shipments.queries import answer
from ropewalk.systems.logistics.shipments.state import Value
from tests.systems.logistics.shipments.events import PALLET, document, event, withdrawn


class Goods:
    """The machine with its state, and what it told."""

    def __init__(self, version: int = machine.VERSION) -> None:
        self.version = version
        self.state: dict[str, Value] = {}
        self.told: list[Standing] = []

    def capture(self, *events: object) -> Job:
        command = Capture(written_in(document(*events)))
        applied = machine.apply(self.state, Entry(command, 10**18, 1, version=self.version))  # type: ignore[arg-type]
        for key, value in applied.writes.items():
            assert value is not None
            self.state[key] = value
        self.told += [each.data for each in applied.effects if isinstance(each, Publish) and each.kind == STATUS]  # type: ignore[misc]
        assert isinstance(applied.reply, Job)
        return applied.reply

    def standing(self, epc: str = PALLET) -> Standing | None:
        found = answer(self.state, GetStatus(epc))
        assert found is None or isinstance(found, Standing)
        return found

    def status(self, epc: str = PALLET) -> Status | None:
        standing = self.standing(epc)
        return None if standing is None else standing.status


def expected(events: list[dict[str, Any]]) -> str | None:
    """The status after some events: that of the newest which gives one and is not withdrawn."""
    gone = {each["eventID"] for each in events if "errorDeclaration" in each}
    left = [each for each in events if each["eventID"] not in gone and each["bizStep"] in GIVEN_BY]
    return GIVEN_BY[max(left, key=lambda each: str(each["eventTime"]))["bizStep"]] if left else None


STEPS = ["commissioning", "packing", "storing", "shipping", "receiving", "arriving"]
WAY = [event(step, minute=minute, eventID=f"urn:x:{minute}") for minute, step in enumerate(STEPS)]


@given(st.lists(st.sampled_from([*WAY, *map(withdrawn, WAY)]), max_size=12))
def test_the_status_is_that_of_the_newest_event_that_was_not_withdrawn(events: list[dict[str, Any]]) -> None:
    goods = Goods()
    for each in events:
        assert goods.capture(each).errors == ()
    assert goods.status() == expected(events)
    assert [each.status for each in goods.told][-1:] in ([goods.status()], [])


def test_any_order_ends_alike_even_at_one_time() -> None:
    same_time = [event(step) for step in ("packing", "loading", "departing")]
    ends = set()
    for order in permutations([*same_time, withdrawn(same_time[2])]):
        goods = Goods()
        for each in order:
            goods.capture(each)
        ends.add(goods.standing())
    assert [end and end.status for end in ends] == [Status.IN_TRANSIT]


def test_a_status_is_told_when_it_changes_and_no_repeat_is() -> None:
    goods = Goods()
    for step, minute in (("packing", 1), ("shipping", 2), ("arriving", 3), ("picking", 0), ("shipping", 2)):
        goods.capture(event(step, minute=minute))
    assert [each.status for each in goods.told] == ["packed", "in_transit"]
    goods.capture(withdrawn(event("arriving", minute=3)), withdrawn(event("shipping", minute=2)))
    assert goods.told[-1] == goods.standing()
    assert goods.status() == "packed"


@pytest.mark.parametrize(
    ("epc", "status"),
    [("urn:x:made", "created"), ("urn:x:used", None), ("urn:x:pallet", "packed"), ("urn:x:box", "packed")],
)
def test_an_event_gives_a_status_to_all_that_it_is_about_but_what_it_uses_up(epc: str, status: str | None) -> None:
    times = {"eventTime": "2026-03-02T09:00:00Z", "eventTimeZoneOffset": "+00:00"}
    made = {"inputEPCList": ["urn:x:used"], "outputEPCList": ["urn:x:made"], "bizStep": "commissioning"}
    packed = {"action": "ADD", "parentID": "urn:x:pallet", "childEPCs": ["urn:x:box"], "bizStep": "packing"}
    goods = Goods()
    goods.capture({"type": "TransformationEvent", **times, **made}, {"type": "AggregationEvent", **times, **packed})
    assert goods.status(epc) == status


def test_events_of_other_types_are_kept_and_change_no_status() -> None:
    goods = Goods()
    goods.capture(event("receiving"), {**event("shipping", minute=5), "type": "example:Event", "epcList": 5})
    assert goods.status() == "delivered"


def test_the_epcs_that_an_event_lists_are_put_together_once(monkeypatch: pytest.MonkeyPatch) -> None:
    put_together = []
    listed = Said.listed.fget  # type: ignore[attr-defined]
    monkeypatch.setattr(Said, "listed", property(lambda said: put_together.append(said) or listed(said)))
    Goods().capture(event(epcList=[f"urn:x:{number}" for number in range(50)]))
    assert len(put_together) == 1
