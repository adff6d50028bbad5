"""A service of one's own in simulated simulations: what is asked of it, and that sound ones hold."""

from collections.abc import Mapping
from random import Random

import msgspec
import pytest

from ropewalk import Applied, At, Entry, Send, Service
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine
from ropewalk.core.partitioning import PartitionId
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.subscriptions import with_subscriber
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.simulation.command_generator import CannotGenerateCommand, CommandGenerator
from ropewalk.testing.simulation.instrumentation import Instrumentation
from ropewalk.testing.simulation.multi_partition import Simulation
from ropewalk.testing.simulation.user_service import _Own, run_own, shortest
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.workload import Course
from ropewalk.testing.workloads.subscribers import COUPONS, POINTS, SALES
from ropewalk.testing.workloads.transactions import Deposit, Move, bank
from ropewalk.testing.workloads.travel_services import PAID, TRIP, travel

BANK = bank(2)
TRAVEL = travel(TRIP, PAID, partitions=2)


class Add(msgspec.Struct, frozen=True, tag=True):
    counter: str


def add(counters: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    total = counters.get(entry.command.counter, 0) + 1
    return Applied(total, {entry.command.counter: total})


counters = Service.keyed("counters", commands=Add, value=int, apply=add, key=lambda command: command.counter)


def held(service: Service, seeds: range) -> list[Passed]:
    verdicts = []
    for seed in seeds:
        verdict = run_own(service, seed)
        assert not isinstance(verdict, Violation), "\n".join([verdict.claim, *verdict.story, *verdict.trace])
        verdicts.append(verdict)
    return verdicts


def test_a_service_holds_under_faults() -> None:
    simulations = held(counters, range(10))
    assert sum(simulation.crashes for simulation in simulations) > 10
    assert sum(simulation.acknowledged for simulation in simulations) > 400


def test_transactions_hold_and_are_asked_for() -> None:
    assert sum(simulation.messages for simulation in held(BANK, range(4))) > 100


def test_sagas_hold_and_are_asked_for() -> None:
    assert sum(simulation.messages for simulation in held(TRAVEL, range(4))) > 20


def test_subscribers_hold_and_hear_what_is_published() -> None:
    service = with_subscriber(SALES, with_subscriber(POINTS, COUPONS))
    assert sum(simulation.messages for simulation in held(service, range(4))) > 100


def test_a_subscriber_that_can_not_take_an_event_is_told() -> None:
    def apply(_: Mapping[str, int], entry: Entry[Add | ReceivedEvent]) -> Applied[int]:
        if isinstance(entry.command, ReceivedEvent):
            raise KeyError(entry.command.kind)
        return Applied("added")

    wrong = Service.keyed("wrong", commands=Add, messages=ReceivedEvent, value=int, apply=apply)
    verdict = run_own(with_subscriber(SALES, wrong), 1)
    assert isinstance(verdict, Violation)
    assert "raised KeyError: 'counted'" in verdict.claim
    assert len(verdict.story) == 2


class Tick(msgspec.Struct, frozen=True, tag=True):
    counter: str


def test_a_daily_timer_that_sends_a_message_and_sets_itself_again_holds() -> None:
    def apply(state: Mapping[str, int], entry: Entry[Add | Tick]) -> Applied[int]:
        tomorrow = At(entry.time_ns + 86_400 * 10**9, Tick(""))
        if isinstance(entry.command, Tick):
            return Applied(0, effects=[Send("a", Add("a")), tomorrow])
        return Applied(0) if state else Applied(0, {"armed": 1}, [tomorrow])

    held(Service.keyed("daily", commands=Add, messages=Tick, value=int, apply=apply), range(1))


def test_messages_that_differ_and_never_end_are_found() -> None:
    def apply(_: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
        return Applied(0, effects=[Send("a", Add(str(entry.position)))])

    service, watch = Service.keyed("chain", commands=Add, value=int, apply=apply), Instrumentation()
    asks = CommandGenerator(service).draw(Random(0), 1)
    Simulation(_Own(service, asks, watch), 0, Course(clients=1, requests_each=1, is_calm=True)).run()
    assert watch.finding is not None
    assert "messages in a row" in watch.finding.happened


def test_the_same_seed_gives_the_same_simulation() -> None:
    assert run_own(counters, 3) == run_own(counters, 3)


def asked(service: Service) -> list[object]:
    asks = CommandGenerator(service).draw(Random(1), 200)
    return [msgspec.msgpack.decode(ask.request.command) for ask in asks]


def test_every_service_on_the_node_is_asked() -> None:
    kinds = {each["type"] for service in (BANK, TRAVEL) for each in asked(service) if isinstance(each, dict)}
    assert {"Deposit", "Move", "Start", "Answer", "Compensate", "Retry", "Stock", "Close"} <= kinds


def test_some_requests_are_repeated_and_some_commands_are_asked_for_again() -> None:
    asks = CommandGenerator(counters).draw(Random(1), 200)
    assert len({ask.request.id for ask in asks}) < len(asks)
    assert any(ask.waits for ask in asks)


def test_a_function_draws_commands_of_any_service_on_the_node() -> None:
    def command_of(random: Random) -> object:
        return Move("m", "a", "b", 1) if random.random() < 0.5 else Deposit("a", 1)

    asks = CommandGenerator(BANK, command_of).draw(Random(1), 50)
    assert {ask.request.command for ask in asks} == {
        encode_value(Move("m", "a", "b", 1)),
        encode_value(Deposit("a", 1)),
    }
    assert {ask.log.partition("/")[0] for ask in asks} == {"bank", "bank-transactions"}


def test_a_function_that_draws_something_else_is_told_what_the_commands_are() -> None:
    with pytest.raises(CannotGenerateCommand, match=r"returned 3\. The commands are Add"):
        CommandGenerator(counters, lambda _: 3).draw(Random(1), 1)
    with pytest.raises(CannotGenerateCommand, match="raised ZeroDivisionError"):
        CommandGenerator(counters, lambda _: 1 // 0).draw(Random(1), 1)


def test_a_key_that_can_not_tell_is_told() -> None:
    wrong = Service.keyed("counters", commands=Add, value=int, apply=add, key=lambda command: command.name)
    with pytest.raises(CannotGenerateCommand, match=r"`key` of counters failed for Add\(counter='.*'\): Attribute"):
        CommandGenerator(wrong).draw(Random(1), 1)


def test_a_machine_that_reads_bytes_of_its_own_needs_a_workload() -> None:
    def machine(shelf: SegmentStore, place: PartitionId) -> Machine:
        return counters.machine(shelf, place)

    with pytest.raises(CannotGenerateCommand, match="Test it with a workload"):
        CommandGenerator(Service("bytes", machine))


def test_what_is_not_needed_is_left_out_of_a_story() -> None:
    asks = CommandGenerator(counters).draw(Random(1), 40)
    needed = [asks[7], asks[8], asks[30]]
    assert shortest(asks, lambda fewer: all(each in fewer for each in needed)) == needed
    assert shortest(asks, lambda _: False) == asks
