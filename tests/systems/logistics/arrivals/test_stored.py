"""The logs and values that the versions with rounds stored are read whole."""

from pathlib import Path

import pytest

from ropewalk.core import Machine, PartitionId, decode_value, encode_value
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.arrivals import fleet
from ropewalk.systems.logistics.arrivals.machine import answer
from ropewalk.systems.logistics.arrivals.messages import Arrival, GetArrival
from ropewalk.systems.logistics.arrivals.state import Value
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.logistics.shipments.messages import GetShipment, GetStatus, Shipment, Standing
from ropewalk.systems.logistics.tracks.messages import ListSuspect
from tests.support.stored import replay
from tests.systems.logistics.shipments.events import PALLET

STORED = Path(__file__).parent / "stored"


def replayed(name: str, version: int | str) -> Machine:
    [service] = [each for each in logistics.together() if each.name == name]
    machine = service.machine(MemorySegmentStore(), PartitionId(name))
    replay(STORED / f"{name}-{version}.txt", machine)
    return machine


def test_the_log_and_the_values_of_a_round_give_the_same_answer() -> None:
    arrival = decode_value(replayed("arrivals", 4).read(encode_value(GetArrival("a"))), Arrival)
    assert (arrival.stop, arrival.stops_before, arrival.is_skipped) == (1, 1, True)
    values = decode_value(bytes.fromhex((STORED / "values-4.txt").read_text()), dict[str, Value])
    assert answer(values, GetArrival("a")) == arrival


def test_the_logs_of_the_stages_around_it_replay() -> None:
    replayed("notices", 3)
    shipment = decode_value(replayed("shipments", 4).read(encode_value(GetShipment("c"))), Shipment)
    assert (shipment.device, shipment.stop) == ("van", 3)


@pytest.mark.parametrize(("version", "day"), [("4-loop", "2026-01-09"), ("5-loop", "2026-01-01")])
def test_a_loop_replays_by_its_own_rules_and_gives_an_estimate_within_hours(version, day, monkeypatch) -> None:
    announced, eta_data = [], fleet.eta_data
    monkeypatch.setattr(fleet, "eta_data", lambda *given: announced.append(eta_data(*given)) or announced[-1])
    arrival = decode_value(replayed("arrivals", version).read(encode_value(GetArrival("b"))), Arrival)
    assert round((arrival.estimate.at_ms - arrival.fix_ms) / 60_000) == 92
    assert [each["eta"][:10] for each in announced] == [day]


@pytest.mark.parametrize(("version", "suspect", "status"), [(4, 0, "in_transit"), (5, 1, "exception")])
def test_a_simulated_fix_and_a_theft_replay_by_their_own_rules(version: int, suspect: int, status: str) -> None:
    tracks, shipments = (replayed(name, f"{version}-marks") for name in ("tracks", "shipments"))
    assert len(decode_value(tracks.read(encode_value(ListSuspect(10))), list)) == suspect
    assert decode_value(shipments.read(encode_value(GetStatus(PALLET))), Standing).status == status


def test_the_logs_of_the_stages_after_a_simulated_fix_with_an_alarm_replay() -> None:
    replayed("places", "4-marks")
    replayed("notices", "4-marks")
    assert decode_value(replayed("arrivals", "6-marks").read(encode_value(GetArrival("a"))), Arrival).is_waiting


def test_the_log_of_a_buffered_visit_replays_without_an_arrival() -> None:
    assert decode_value(replayed("arrivals", "7-buffered").read(encode_value(GetArrival("a"))), Arrival).is_waiting


def test_the_logs_of_a_buffer_in_a_batch_and_of_a_cleared_hold_replay() -> None:
    replayed("tracks", "6-batch")
    arrival = decode_value(replayed("arrivals", "8-batch").read(encode_value(GetArrival("a"))), Arrival)
    assert (arrival.is_waiting, arrival.arrived_ms) == (False, None)
    shipments = replayed("shipments", "6-cleared")
    standings = [decode_value(shipments.read(encode_value(GetStatus(it))), Standing) for it in (PALLET, "urn:x:case")]
    assert [each.status for each in standings] == ["in_transit", "ended"]
