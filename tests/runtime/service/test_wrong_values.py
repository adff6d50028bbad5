"""Whatever a call or `apply` hands over works, or fails that call and names the mistake. The service starts again.

The property tests give each parameter every value of `WRONG`, in an order that follows from the seed. Then they start
the service from its snapshot, and from its log alone, and expect the state that it had.
"""

import asyncio
import enum
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

from ropewalk import (
    Applied,
    At,
    AtLeast,
    Entry,
    Flow,
    Publish,
    Replied,
    Send,
    Service,
    Stale,
    open_node,
    with_workflows,
)
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination
from ropewalk.coordination.sagas import client as sagas
from ropewalk.coordination.sagas.definition import Saga, Step
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.coordination.transactions.client import read_settled, transact
from ropewalk.coordination.workflows import client as workflows
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.effects import Respond
from ropewalk.core.machine import NO_ID, Batch, Event, Message, Outcome, Request, Saved
from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Failed, InvalidResult, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.http.endpoints import CallOptions
from ropewalk.replication.sites.service import at_site, with_sites
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.testing.simulation.user_service import run_own
from ropewalk.testing.verdict import Violation
from ropewalk.testing.virtual_time import run_virtual
from ropewalk.testing.workloads.transactions import Move, bank
from ropewalk.testing.workloads.travel_services import Trip, travel
from tests.runtime.tally import Count, Undeclared, WholeLogs, tally


class Text(str):
    __slots__ = ()


class Colour(enum.StrEnum):
    RED = "red"


class Model(pydantic.BaseModel):
    count: int = 0


class Holder(msgspec.Struct):
    models: list[Model]


def nested(depth: int) -> object:
    value: object = None
    for _ in range(depth):
        value = [value]
    return value


WRONG: list[Any] = [
    None, True, 0, -1, 7, 2**63, 2**64, -(2**70), 1.5, float("nan"), float("inf"), Decimal(1), "", "text", "\0",
    "\ud800", "x" * 70_000, Text("text"), Colour.RED, b"", b"\xc1", bytearray(b"ab"), memoryview(b"ab"),
    msgspec.Raw(b"\xc1"), UUID(int=7), datetime(2026, 1, 1, tzinfo=UTC), timedelta(1), [], ["a"], [1.5], (1, 2),
    {"a": 1}, {1: 2}, {"a"}, nested(5_000), object(), Count, len, Model(), Count("c"), Undeclared("a"),
    Replied("a", 1), Count(5),  # type: ignore[arg-type]
]  # fmt: skip

RESULTS: list[Callable[[Any], Any]] = [
    lambda wrong: wrong,
    lambda wrong: Applied(wrong, {"a": 1}),
    lambda wrong: Applied(1, wrong),
    lambda wrong: Applied(1, {"a": 2, "b": wrong}),
    lambda wrong: Applied(1, {"a": 3, wrong: 1}),
    lambda wrong: Applied(1, {"a": 4}, wrong),
    *[
        lambda wrong, effect=effect: Applied(1, {"a": 5}, [Publish("first", "a"), effect(wrong)])  # type: ignore[misc]
        for effect in (
            lambda wrong: wrong,
            lambda wrong: At(wrong, Count("timer")),
            lambda wrong: At(0, wrong),
            lambda wrong: Send(wrong, Count("message")),
            lambda wrong: Send("a", wrong),
            lambda wrong: Send("a", wrong, at=PartitionId("tally")),
            lambda wrong: Send("a", Count("message"), wrong),
            lambda wrong: Send("a", Count("message"), at=wrong),
            lambda wrong: Respond(wrong, "tag", 1),
            lambda wrong: Respond("returning/0", wrong, 1),
            lambda wrong: Respond("returning/0", "tag", wrong),
            lambda wrong: Publish(wrong, "a"),
            lambda wrong: Publish("kind", wrong),
            lambda wrong: Publish("kind", "a", wrong),
        )
    ],
]

Calling = Callable[[Node, Any], Awaitable[object]]

COUNT = encode_value(Count("a"))
NODE_CALLS: list[Calling] = [
    lambda node, wrong: node.call(wrong),
    lambda node, wrong: node.call(Count(wrong)),
    lambda node, wrong: node.call(Count("a"), request_id=wrong),
    lambda node, wrong: node.call(Count("a"), deadline_s=wrong),
    lambda node, wrong: node.call(Count("a"), priority=wrong),
    lambda node, wrong: node.submit(wrong),
    lambda node, wrong: node.submit([wrong]),
    lambda node, wrong: node.submit([Request(wrong, COUNT)]),
    lambda node, wrong: node.submit([Request(NO_ID, wrong)]),
    lambda node, wrong: node.submit([Request(NO_ID, COUNT)], partition=wrong),
    lambda node, wrong: node.get(wrong),
    lambda node, wrong: node.get("a", level=wrong),
    lambda node, wrong: node.get("a", level=AtLeast(wrong)),
    lambda node, wrong: node.get("a", level=Stale(wrong)),
    lambda node, wrong: node.get("a", deadline_s=wrong),
    lambda node, wrong: node.ask(wrong),
    lambda node, wrong: node.keys(after=wrong),
    lambda node, wrong: node.keys(limit=wrong),
    lambda node, wrong: node.partitions[0].retry_dead_letters(wrong),
    lambda node, wrong: node.partitions[0].retry_dead_letters([wrong]),
    lambda node, wrong: node.partitions[0].deliver(wrong),
    lambda node, wrong: node.partitions[0].deliver(Delivery(wrong, "tally/0", 1, [Envelope(COUNT)])),
    lambda node, wrong: node.partitions[0].deliver(Delivery("other/0", "tally/0", wrong, [Envelope(COUNT)])),
    lambda node, wrong: node.partitions[0].deliver(Delivery("third/0", "tally/0", 1, [Envelope(wrong)])),
]

TRIP = Trip("t", "flight-1", "hotel-1")
SAGA_CALLS: list[Calling] = [
    lambda node, wrong: sagas.start(node, wrong, TRIP, id_="t"),
    lambda node, wrong: sagas.start(node, "trip", wrong, id_="t"),
    lambda node, wrong: sagas.run(node, "trip", TRIP, id_=wrong),
    lambda node, wrong: sagas.start(node, "trip", TRIP, id_="t", caller=wrong),
    lambda node, wrong: sagas.start(node, "trip", TRIP, id_="t", caller=CallOptions(wrong)),
    lambda node, wrong: sagas.answer(node, "t", "card", reply=wrong),
    lambda node, wrong: sagas.compensate(node, "t", who=wrong, why=wrong),
]
TRANSACTION_CALLS: list[Calling] = [
    lambda node, wrong: transact(node, wrong),
    lambda node, wrong: transact(node, Move(wrong, "ada", "ben", 0)),
    lambda node, wrong: transact(node, Move("m", wrong, "ben", 0)),
    lambda node, wrong: transact(node, Move("m", "ada", "ben", 0), caller=wrong),
    lambda node, wrong: transact(node, Move("m", "ada", "ben", 0), caller=CallOptions(wrong)),
    lambda node, wrong: read_settled(node, [wrong]),
]
WORKFLOW_CALLS: list[Calling] = [
    lambda node, wrong: workflows.start(node, wrong, 1, id_="w"),
    lambda node, wrong: workflows.start(node, "waiting", wrong, id_="w"),
    lambda node, wrong: workflows.start(node, "waiting", 1, id_=wrong),
    lambda node, wrong: workflows.start(node, "waiting", 1, id_="w", caller=CallOptions(wrong)),
    lambda node, wrong: workflows.answer(node, "w", wrong, 1),
    lambda node, wrong: workflows.answer(node, "w", "go", wrong),
    lambda node, wrong: workflows.pause(node, "w", who=wrong),
]


async def coordinated(node: Node, wrong: Any, *, method: str, position: int) -> None:
    async with connected(node) as together:
        if method == "lease":
            await together.lease(wrong, wait_s=0)
            return
        call, arguments = (
            (together.counters.add, ["a/b", 1]) if method == "add" else (together.config.set, ["a/b", ""])
        )
        arguments[position] = wrong
        await call(*arguments)  # type: ignore[arg-type]


COORDINATION_CALLS: list[Calling] = [
    partial(coordinated, method=method, position=position)
    for method, position in (("lease", 0), ("add", 0), ("add", 1), ("set", 0), ("set", 1))
]


async def waiting(flow: Flow, _: int) -> None:
    await flow.wait("go")


class Return(msgspec.Struct, frozen=True, tag=True):
    result: int
    wrong: int


def return_wrong(counts: Mapping[str, int], entry: Entry[Return | Count | Replied]) -> Any:
    match entry.command:
        case Return(result, wrong):
            return RESULTS[result](WRONG[wrong])
        case Count(key):
            return Applied(1, {key: counts.get(key, 0) + 1})
    return Applied(1)


def shuffled(rows: int, seed: int) -> list[tuple[int, int]]:
    pairs = [(row, wrong) for row in range(rows) for wrong in range(len(WRONG))]
    Random(seed).shuffle(pairs)
    return pairs


def opened(service: Service, engine: MemoryEngine) -> Any:
    return open_node(service, engine, clock_ns=lambda: 1_000, check=False)


def nodes_of(node: Node) -> Iterator[Node]:
    yield node
    for each in node.companions.values():
        yield from nodes_of(each)


def states(node: Node) -> dict[str, bytes]:
    partitions = [each for one in nodes_of(node) for each in one.replicas]
    assert [each.stopped_because for each in partitions if not each.leads] == []
    return {each.log_name: each.partition.machine.digest() for each in partitions}


async def check_restarts(service: Service, engine: MemoryEngine, before: Mapping[str, bytes]) -> None:
    """Start from the snapshots, and then without them."""
    for has_snapshots in (True, False):
        for name in before:
            snapshots = (await engine.open(name.partition("/")[0], int(name.partition("/")[2]))).snapshots
            assert await snapshots.positions()
            for position in () if has_snapshots else await snapshots.positions():
                await snapshots.remove(position)
        async with opened(service, engine) as node:
            # A job queue lists the workers of each start.
            after = {name: digest for name, digest in states(node).items() if "-jobs" not in name}
            assert after.items() <= before.items()


async def rest() -> None:
    """Let messages and timers arrive, in virtual time."""
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 10)


@pytest.mark.parametrize(("seed", "partitions", "on_disk"), [(1, 1, False), (2, 2, True)])
def test_whatever_apply_returns_works_or_fails_its_command(seed: int, partitions: int, on_disk: bool) -> None:
    service = Service.keyed(
        "returning", commands=Return, messages=Count, value=int, reply=int, apply=return_wrong, key=lambda _: "a",
        partitions=partitions, on_disk=on_disk,
    )  # fmt: skip

    async def main() -> None:
        engine = WholeLogs()
        async with opened(service, engine) as node:
            for result, wrong in shuffled(len(RESULTS), seed):
                before = (await node.get("a")).value
                failure = await failure_of(node.call(Return(result, wrong)))
                if isinstance(failure, OutcomeUnknown):
                    assert "its reply is not of the type in `reply=`" in str(failure)
                elif failure is not None:
                    assert isinstance(failure, Failed), (result, wrong, failure)
                    assert (await node.get("a")).value == before
                    # An unhashable key raises in `apply` itself.
                    assert isinstance(failure.__cause__, InvalidResult) or "unhashable" in str(failure.__cause__)
            await rest()
            state = states(node)
        await check_restarts(service, engine, state)

    run_virtual(main())


async def failure_of(call: Awaitable[object]) -> RopewalkError | None:
    try:
        await call
    except RopewalkError as error:
        return error
    return None


@pytest.mark.parametrize(
    ("seed", "make", "calls"),
    [
        (1, tally, NODE_CALLS),
        (2, lambda: msgspec.structs.replace(tally(), partitions=2, key=lambda command: command.key), NODE_CALLS),
        (3, lambda: travel(partitions=2), SAGA_CALLS),
        (4, lambda: bank(2), TRANSACTION_CALLS),
        (5, lambda: with_workflows(tally(), waiting, partitions=2), WORKFLOW_CALLS),
        (6, lambda: coordination, COORDINATION_CALLS),
    ],
    ids=["node", "partitions", "sagas", "transactions", "workflows", "coordination"],
)
def test_whatever_a_caller_passes_works_or_fails_that_call(
    seed: int, make: Callable[[], Service], calls: list[Calling]
) -> None:
    async def main() -> None:
        service, engine = make(), WholeLogs()
        async with opened(service, engine) as node:
            for call, wrong in shuffled(len(calls), seed):
                failure = await failure_of(calls[call](node, WRONG[wrong]))
                assert not isinstance(failure, Failed | OutcomeUnknown), (call, wrong, failure)
            await rest()
            state = states(node)
        await check_restarts(service, engine, state)

    run_virtual(main())


@pytest.mark.parametrize("name", ["name", "version", "partitions", "settings", "events_kept"])
def test_a_service_is_refused_where_it_is_defined_or_starts_again(name: str) -> None:
    async def main(service: Service) -> None:
        engine = WholeLogs()
        async with opened(service, engine) as node:
            await node.call(Count("a"))
            state = states(node)
        await check_restarts(service, engine, state)

    right = {"name": "s", "commands": Count, "value": int, "apply": return_wrong, "key": lambda _: "a"}
    for wrong in WRONG:
        try:
            service = Service.keyed(**right | {name: wrong})
        except Rejected:
            continue
        run_virtual(main(service))


async def waits(*_: object) -> Any:
    return Applied("done")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"apply": waits}, "`apply` of s is async"),
        ({"apply": partial(waits, 1)}, "`apply` of s is async"),
        ({"answer": waits}, "`answer` of s is async"),
        ({"key": waits}, "`key` of s is async"),
        ({"key": "key"}, "Invalid `key` of s: 'key' (str). Use a function."),
        ({"value": Model}, "`value` of s uses the Pydantic model Model"),
        ({"commands": Holder}, "`commands` of s uses the Pydantic model Model"),
        ({"reply": Model | None}, "`reply` of s uses the Pydantic model Model"),
        ({"value": Text}, "Use a msgspec.Struct"),
        ({"commands": [Count, Return]}, "Use a type, or a union"),
    ],
)
def test_a_definition_that_could_not_work_names_the_cause(given: dict[str, Any], message: str) -> None:
    right: dict[str, Any] = {"commands": Count, "value": int, "apply": return_wrong}
    with pytest.raises(Rejected, match=re.escape(message)):
        Service.keyed("s", **right | given)


@pytest.mark.parametrize(
    ("saga", "message"),
    [
        (Saga("s", [Step("a", do=waits)]), "`do` of step 'a' of saga 's' is async"),  # type: ignore[arg-type]
        (Saga("s", [Step("a", do=lambda *_: None, timeout_s=1.5)]), "timeout_s of step 'a'"),  # type: ignore[arg-type]
        (Saga("s", [Step("a", do=lambda *_: None)], version="2"), "version of saga 's'"),  # type: ignore[arg-type]
        (Saga("s", [Step("a", do=lambda *_: None)], input=Model), "Pydantic model"),
    ],
)
def test_a_saga_that_could_not_work_is_refused(saga: Saga, message: str) -> None:
    with pytest.raises(Rejected, match=message):
        with_sagas(tally(), saga)


@pytest.mark.parametrize(
    ("apply", "message"),
    [
        (lambda *_: None, "`apply` returned None. Return Applied("),
        (lambda *_: ("done", {}), "`apply` returned type tuple."),
        (lambda *_: waits(), "`apply` is async"),
        (lambda *_: Applied(object()), "The reply can't be encoded."),
        (lambda _, entry: Applied("done", {}, [Respond(entry.sender, "tag", 1)]), "`to` of Respond names no"),
        (lambda *_: Applied("done", {}, [Respond("alice", "tag", 1)]), "`to` of Respond names no"),
        (lambda *_: Applied("done", {}, [Respond("s/7", "tag", 1)]), "`to` of Respond names no"),
        (lambda *_: Applied("done", {}, [Send("a", Count("a"), at=PartitionId(""))]), "`at` of Send names no"),
        (lambda *_: Applied("done", {}, [Send("a", b"", at=PartitionId(WRONG[4]))]), "`at` of Send names no"),
        (lambda *_: Applied("done", {"secret": Model()}), "not of the type in `value=`"),
        (lambda *_: Applied("done", [At(1, Count("a"))]), "`writes` has type list."),  # type: ignore[arg-type]
        (lambda *_: Applied("done", {}, At(1, Count("a"))), "Use a list, also for one effect."),  # type: ignore[arg-type]
        (lambda *_: Applied("done", {}, [At(1e9, Count("a"))]), "`time_ns` of At has type float."),  # type: ignore[arg-type]
    ],
)
def test_the_caller_is_told_what_is_wrong_with_a_result_but_no_data(apply: Any, message: str) -> None:
    async def main() -> None:
        async with opened(
            Service.keyed("s", commands=Count, value=int, reply=str, apply=apply), MemoryEngine()
        ) as node:
            with pytest.raises(Failed, match=re.escape(message)) as failed:
                await node.call(Count("a"))
            assert "secret" not in str(failed.value)

    run_virtual(main())


@pytest.mark.parametrize("site", ["", "berlin"])
def test_a_reply_of_another_type_takes_effect_and_is_reported_to_callers_that_decode_it(site: str) -> None:
    def apply(counts: Mapping[str, int], entry: Entry[Count]) -> Applied[int]:
        return Applied(object() if entry.command.key == "object" else None, {"a": counts.get("a", 0) + 1})

    service = Service.keyed("s", commands=Count, value=int, reply=str, apply=apply)

    async def main() -> None:
        async with opened(at_site(with_sites(service), site) if site else service, MemoryEngine()) as node:
            assert list((await node.submit([Request(NO_ID, COUNT)])).replies) == [encode_value(None)]
            with pytest.raises(OutcomeUnknown, match="was applied, but its reply is not of the type in `reply=`"):
                await node.call(Count("a"))
            with pytest.raises(Failed, match="The reply can't be encoded"):
                await node.call(Count("object"))
            assert (await node.get("a")).value == 2

    run_virtual(main())


def test_prove_finds_a_reply_of_another_type() -> None:
    verdict = run_own(Service.keyed("s", commands=Count, value=int, reply=str, apply=lambda *_: Applied(1)), 0)
    assert isinstance(verdict, Violation)
    assert "`reply=`" in str(verdict)


def test_the_exception_of_apply_is_the_cause_of_each_callers_failure() -> None:
    def apply(counts: Mapping[str, int], entry: Entry[Count]) -> Applied[int]:
        return Applied(counts[entry.command.key])

    async def main() -> None:
        async with opened(Service.keyed("s", commands=Count, value=int, apply=apply), MemoryEngine()) as node:
            failures = await asyncio.gather(*[failure_of(node.call(Count(key))) for key in ("ada", "ben")])
            assert [repr(each and each.__cause__) for each in failures] == ["KeyError('ada')", "KeyError('ben')"]
            assert "ada" not in str(failures[0])

    run_virtual(main())


def test_a_group_that_raises_leaves_no_write_behind() -> None:
    service = Service.keyed(
        "s",
        commands=Count,
        value=int,
        apply=lambda *_: Applied(1, {"a": 1, "b": 0}),
        group=lambda value: str(1 // value),
    )

    async def main() -> None:
        async with opened(service, MemoryEngine()) as node:
            assert isinstance(await failure_of(node.call(Count("a"))), Failed)
            assert (await node.get("a")).value is None

    run_virtual(main())


def test_a_value_that_was_spoiled_in_place_reaches_no_snapshot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def apply(lists: Mapping[str, list[Any]], entry: Entry[Count]) -> Applied[list[Any]]:
        if entry.command.key == "number":
            return Applied("added", {"a": [1]})
        # The change of a command that fails would be undone.
        lists["a"].extend(spoilers)
        return Applied("added")

    spoilers, service = ["text"], Service.keyed("s", commands=Count, value=list[int], apply=apply)

    async def main() -> None:
        async with open_node(service, SqliteEngine(tmp_path)) as node:
            await node.call(Count("number"))
            await node.call(Count("text"))
        assert "changed it in place" in caplog.text
        spoilers.clear()
        async with open_node(service, SqliteEngine(tmp_path)) as node:
            assert (await node.get("a")).value == [1]

    asyncio.run(main())


class Batched:
    """A batched machine that has no state."""

    name, version = "batched", 1

    def __init__(self, outcome: Any) -> None:
        self.outcome = outcome

    def vet(self, command: bytes) -> None:
        pass

    def apply(self, batch: Batch) -> Any:
        return self.outcome if batch.requests else Outcome([])

    def read(self, query: bytes) -> bytes:
        return query

    def save(self) -> Saved:
        return Saved({})

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        pass

    def digest(self) -> bytes:
        return checksum()

    def check(self) -> None:
        pass


@pytest.mark.parametrize(
    "outcome",
    [
        lambda wrong: wrong,
        lambda wrong: Outcome([wrong]),
        lambda wrong: Outcome([b""], wakes_at_ns=wrong),
        lambda wrong: Outcome([b""], sent=[Message(wrong, b"")]),
        lambda wrong: Outcome([b""], sent=[Message("other/0", wrong)]),
        lambda wrong: Outcome([b""], events=[Event("kind", "subject", wrong)]),
    ],
)
def test_a_batched_machine_with_an_invalid_outcome_starts_once_it_is_corrected(outcome: Callable[[Any], Any]) -> None:
    async def main(given: Any) -> None:
        engine = WholeLogs()
        async with opened(Service("batched", lambda *_: Batched(given)), engine) as node:
            failure = await failure_of(node.submit([Request(b"id", b"")]))
        assert failure is None or re.search("`Outcome|Return an Outcome", str(failure))
        corrected = given if failure is None else Outcome([b""])
        async with opened(Service("batched", lambda *_: Batched(corrected)), engine) as node:
            assert node.replicas[0].leads

    for wrong in (None, 1.5, 2**64, "text", bytearray(b"ab"), Count("a")):
        run_virtual(main(outcome(wrong)))
