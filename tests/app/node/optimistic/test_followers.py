"""The followers of a cluster run the commands of all callers, and only forward them where that is not safe."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count
from math import log

import msgspec
import pytest

from ropewalk import App
from ropewalk.app.database.messages import value_in
from ropewalk.app.errors import Refuse
from ropewalk.app.node.optimistic import followers
from ropewalk.app.node.optimistic.attempts import Attempter
from ropewalk.app.node.optimistic.messages import MARK, ReserveTime
from ropewalk.app.state_machine.deploys.release_name import installation_checksum
from ropewalk.core.callers import Caller
from ropewalk.core.earlier_ids import EarlierId, RekeyedRequest
from ropewalk.core.machine import AttributedRequest, Request
from ropewalk.host.tasks import open_tasks
from ropewalk.observability.metrics import APP_ATTEMPTS
from ropewalk.observability.traces import TRACER, contexts_of
from ropewalk.runtime import Bounds, Placement
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.offloading import TO_FOLLOWERS
from ropewalk.runtime.service.extensions import extend
from ropewalk.storage.local.shared_memory import MemoryRpcTransport
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.optimistic.simulation import SentCall, encoded_call, submit
from tests.runtime.cluster.test_placement import Nodes
from tests.runtime.replicas.test_replicas import passed
from tests.support.earlier_leaders import earlier_leaders  # noqa: F401
from tests.support.spans import collected

CALLS = 40
NUMBERS = count(1)
TENANT = Caller("shop", frozenset({"write"}), {"tenant": "a"})
SECRET = ContextVar("secret", default="")

app = App("tallies")


@dataclass
class Tally:
    id: int
    count: int


tallies = app.table(Tally)


@app.command
def add(id: int) -> int:
    tally = tallies.put(Tally(id, tallies[id].count + 1 if id in tallies else 1))
    app.publish("added", str(id), None)
    return tally.count


@app.command
def stamp(id: int) -> float:
    return app.now().timestamp()


@app.command
def describe(id: int) -> str:
    return f"{app.caller().name} {app.caller().only} {SECRET.get()}"


@asynccontextmanager
async def cluster(*services, **options):
    """Run a node for each service, or three alike. The first leads."""
    APP_ATTEMPTS.pop(app.name, None)
    with pytest.MonkeyPatch.context() as patches:
        # A slow machine would end a batch early, and a small rest reserves no time.
        patches.setattr("ropewalk.app.node.optimistic.attempts.thread_time", lambda: 0.0)
        async with open_tasks() as tasks:
            nodes = Nodes(tasks, None, {"bounds": Bounds(), **options})
            for number, service in enumerate(services or [app.service() for _ in range(3)]):
                nodes._service = service
                await nodes.start(number)
            await passed(1)
            yield nodes
            await nodes.stop(*nodes.running)


def outcomes():
    """Return and forget the followers' calls by outcome."""
    counts = Counter()
    for (_, outcome), calls in APP_ATTEMPTS[app.name].items():
        counts[outcome] += calls
    APP_ATTEMPTS[app.name].clear()
    return counts


def requests_of(command, ids=range(CALLS)):
    return [Request(next(NUMBERS).to_bytes(16), encoded_call(command.name, id=each)) for each in ids]


async def together(node, requests):
    calls = [SentCall(each, 0) for each in requests]
    await submit(node, calls)
    await passed(0.01)
    return [each.result for each in calls]


async def alone(node, request):
    """Submit a request as the routes of FastAPI and of limited callers do."""
    try:
        return msgspec.json.decode(
            value_in((await node.partitions[0].submit([request], deadline_s=30 - next(NUMBERS) / 1e6)).replies[0])
        )
    except Refuse as refusal:
        return refusal.code


async def warm_up(node):
    """Send a first batch, from which the follower learns that `stamp` reads the clock."""
    await together(node, requests_of(stamp))
    outcomes()


def virtual(test):
    def run():
        run_virtual(test())

    return run


@virtual
async def test_a_busy_follower_runs_its_commands_and_counts_each_once():
    async with cluster() as nodes:
        assert await together(nodes[1], requests_of(add)) == [1] * CALLS
        assert await together(nodes[2], requests_of(add)) == [2] * CALLS
        assert outcomes() == {"valid": 2 * CALLS}
        assert app.code.meters.of("command", "add").returned == 2 * CALLS


@virtual
async def test_the_first_attempts_of_a_term_are_valid_although_the_leader_is_ahead():
    ask = MemoryRpcTransport.ask

    async def overtaken(transport, name, request, *, deadline_s):
        if request.startswith(MARK):
            await together(nodes[0], requests_of(add, [CALLS]))
        return await ask(transport, name, request, deadline_s=deadline_s)

    async with cluster() as nodes:
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(MemoryRpcTransport, "ask", overtaken)
            assert await together(nodes[1], requests_of(add)) == [1] * CALLS
        assert outcomes() == {"valid": CALLS}


@virtual
async def test_a_lone_caller_is_only_forwarded():
    async with cluster() as nodes:
        for number, request in enumerate(requests_of(add, [0] * 5), 1):
            assert await together(nodes[1], [request]) == [number]
        assert await alone(nodes[1], *requests_of(add, [0])) == 6
        assert not outcomes()


@virtual
async def test_concurrent_single_calls_share_a_batch_and_see_their_callers_but_no_context():
    async def call(request):
        SECRET.set("of a caller")
        return await alone(nodes[1], AttributedRequest(request.id, request.command, TENANT))

    async with cluster() as nodes:
        await warm_up(nodes[1])
        assert {*await asyncio.gather(*map(call, requests_of(describe)))} == {"shop {'tenant': 'a'} "}
        assert outcomes()["valid"] > CALLS - followers.FollowerPartition.calls_min


@pytest.mark.usefixtures("earlier_leaders")
@virtual
async def test_a_limited_callers_retry_finds_its_reply_under_its_current_or_its_earlier_id():
    async with cluster() as nodes:
        old, new = requests_of(add), requests_of(add, range(CALLS, 2 * CALLS))
        assert await together(nodes[1], old) == [1] * CALLS
        rekeyed = [
            RekeyedRequest(current.id, each.command, TENANT, EarlierId(each.id, current.id, names_owner=True))
            for each, current in zip(old + new, requests_of(add, range(2 * CALLS)), strict=True)
        ]
        outcomes()
        assert await together(nodes[2], rekeyed) == [1] * 2 * CALLS
        assert outcomes() == {"unused": CALLS, "valid": CALLS}
        assert await together(nodes[1], rekeyed) == [1] * 2 * CALLS


@pytest.mark.usefixtures("earlier_leaders")
@virtual
async def test_an_earlier_id_that_is_used_while_an_attempt_is_under_way_counts():
    async with cluster() as nodes:
        old = requests_of(stamp)
        rekeyed = [
            RekeyedRequest(current.id, each.command, TENANT, EarlierId(each.id, current.id, names_owner=False))
            for each, current in zip(old, requests_of(stamp), strict=True)
        ]
        await warm_up(nodes[1])
        _, results = await asyncio.gather(together(nodes[1], old), together(nodes[1], rekeyed[:8]))
        assert results == ["key_ambiguous"] * 8


@virtual
async def test_the_events_of_a_traced_call_continue_its_trace():
    async def call(request):
        with TRACER.start_as_current_span("caller") as span:
            await alone(nodes[1], request)
            return contexts_of([span])[0]

    collected()
    async with cluster() as nodes:
        await warm_up(nodes[1])
        # Some conflict, and so change their places in the record.
        ids = [*range(CALLS // 2), 5, 6, 7, *range(CALLS // 2, CALLS)]
        contexts = await asyncio.gather(*map(call, requests_of(add, ids)))
        assert outcomes()["valid"] > CALLS // 2
        page = await nodes[0].partitions[0].read_events(0)
        found = [(int(each.event.subject), page.traces[each.number][:16]) for each in page.events]
        assert sorted(found) == sorted((id_, context[:16]) for id_, context in zip(ids, contexts, strict=True))


def with_other_code(service):
    offloading = followers.FollowerOffloading(app.code)
    offloading.installation = b"other"
    return extend(service, TO_FOLLOWERS.to(offloading))


def of_release_010(service):
    return extend(service, TO_FOLLOWERS.to(None))


@pytest.mark.parametrize("other", [with_other_code, of_release_010])
def test_a_follower_only_forwards_to_a_leader_with_other_code(other):
    async def scenario():
        async with cluster(other(app.service()), app.service()) as nodes:
            assert await together(nodes[1], requests_of(add)) == [1] * CALLS
            assert outcomes() == {"release": CALLS}

    run_virtual(scenario())


@virtual
async def test_a_follower_whose_command_reads_another_constant_forwards_and_names_the_release():
    def service_with(step):
        own = App(app.name)
        table = own.table(Tally)

        @own.command
        def add(id: int) -> int:
            return table.put(Tally(id, step)).count

        return own.service()

    async with cluster(service_with(1), service_with(2), service_with(1)) as nodes:
        for node, outcome in (1, "release"), (2, "valid"):
            assert await together(nodes[node], requests_of(add)) == [1] * CALLS
            assert outcomes() == {outcome: CALLS}


def test_the_checksum_of_an_installation_covers_its_packages_and_its_release_name(tmp_path, monkeypatch):
    checksums = [installation_checksum(app.code), installation_checksum(app.code)]
    monkeypatch.syspath_prepend(tmp_path)
    for name in "prices-1.0.dist-info", "prices-1.1.dist-info":
        (tmp_path / name).mkdir()
        checksums.append(installation_checksum(app.code))
        (tmp_path / name).rmdir()
    monkeypatch.setattr(app.code.meters, "release", "with-other-settings")
    checksums.append(installation_checksum(app.code))
    assert checksums[0] == checksums[1]
    assert len({*checksums}) == 4


@pytest.mark.parametrize("node", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("of_machine", "name", "value"),
    [(False, "is_rewriting", True), (True, "held_ns", 1), (True, "_work_due_ns", 2**62)],
    ids=["purge", "restore", "migration"],
)
def test_no_attempt_is_taken_while_either_end_has_other_work(node, of_machine, name, value):
    async def scenario():
        async with cluster() as nodes:
            partition = nodes[node].partitions[0].partition
            with pytest.MonkeyPatch.context() as patches:
                patches.setattr(partition.machine if of_machine else partition, name, value)
                assert await together(nodes[1], requests_of(add)) == [1] * CALLS
            assert outcomes() == {"schema": CALLS}

    run_virtual(scenario())


@virtual
async def test_an_attempt_on_a_state_that_is_not_in_the_leaders_chain_runs_again():
    state = followers.FollowerPartition._state

    def after_lost_writes(partition, attempter):
        head, tables = state(partition, attempter)
        # What a follower has after a standby without its last record was promoted.
        attempter.machine.store.put_all(lost)
        return head._replace(checksum=b"x" * 16), tables

    async with cluster() as nodes:
        await together(nodes[0], requests_of(add, [0]))
        lost = [
            part for row in nodes[1].partitions[0].partition.machine.store.page(b"t", b"u", limit=1) for part in row
        ]
        lost[1] = lost[1].replace(b'"count":1', b'"count":7')
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(followers.FollowerPartition, "_state", after_lost_writes)
            assert await together(nodes[1], requests_of(add)) == [2] + [1] * (CALLS - 1)
        assert outcomes() == {"stale": CALLS}


@virtual
async def test_a_follower_that_stops_after_it_has_reserved_a_time_holds_other_calls_briefly():
    async with cluster() as nodes:
        await nodes.shared.switchboard.ask(f"{app.name}/0", MARK + wire.encode(ReserveTime()), deadline_s=1)
        began_s, began_ns = virtual_loop().time(), virtual_loop().now_ns()
        seen_s = await alone(nodes[2], *requests_of(stamp, [0]))
        assert 0.1 < virtual_loop().time() - began_s < 0.25
        assert seen_s >= began_ns / 1e9 + 0.1


@virtual
async def test_a_follower_whose_loop_was_blocked_reserves_no_time_for_a_while():
    ask = MemoryRpcTransport.ask

    async def noticed_late(transport, name, request, *, deadline_s):
        response = await ask(transport, name, request, deadline_s=deadline_s)
        await passed(0.11)
        return response

    async with cluster() as nodes:
        await warm_up(nodes[1])
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(MemoryRpcTransport, "ask", noticed_late)
            await together(nodes[1], requests_of(stamp))
            outcomes()
            began_s = virtual_loop().time()
            late = asyncio.ensure_future(together(nodes[1], requests_of(stamp)))
            await passed(0.01)
            await alone(nodes[0], *requests_of(add, [0]))
            assert virtual_loop().time() - began_s < 0.05
            await late
        assert outcomes() == {"clock": CALLS}
        await passed(3)
        await together(nodes[1], requests_of(stamp))
        assert outcomes() == {"valid": CALLS}


@virtual
async def test_a_leader_that_is_slow_to_give_a_time_costs_its_followers_no_attempt():
    ask = MemoryRpcTransport.ask

    async def answered_late(transport, name, request, *, deadline_s):
        await passed(0.12 * request.startswith(MARK + wire.encode(ReserveTime())))
        return await ask(transport, name, request, deadline_s=deadline_s)

    async with cluster() as nodes:
        await warm_up(nodes[1])
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(MemoryRpcTransport, "ask", answered_late)
            for _ in range(3):
                await together(nodes[1], requests_of(stamp))
        assert outcomes() == {"valid": 3 * CALLS}


@virtual
async def test_attempts_that_have_failed_for_lack_of_a_time_pause_no_batch_that_gets_one():
    async with cluster() as nodes:
        await warm_up(nodes[1])
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(followers.FollowerPartition, "_may_reserve", lambda *_: False)
            for _ in range(5):
                await together(nodes[1], requests_of(stamp))
        assert outcomes().keys() == {"clock", "paused"}
        await together(nodes[1], requests_of(stamp))
        assert outcomes() == {"valid": CALLS}


@virtual
async def test_the_leader_runs_a_batch_that_fails_on_a_follower_in_any_way():
    def fail(*_):
        raise MemoryError

    async with cluster() as nodes:
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(Attempter, "_stored_ids", fail)
            async with asyncio.timeout(60):
                assert await together(nodes[1], requests_of(add)) == [1] * CALLS
        assert outcomes() == {"no_copy": CALLS}


@virtual
async def test_the_leader_runs_a_command_whose_globals_cannot_be_inspected():
    class Settings:
        is_ready = True

        @property
        def __class__(self):
            if not self.is_ready:
                raise RuntimeError("This proxy needs a request.")
            return Settings

    lazy, settings = App(app.name), Settings()

    @lazy.command
    def is_ready(id: int) -> bool:
        return settings.is_ready

    async with cluster(*(lazy.service() for _ in range(3))) as nodes, asyncio.timeout(60):
        settings.is_ready = False
        assert await together(nodes[1], requests_of(is_ready)) == [False] * CALLS
        assert outcomes() == {"unsupported": CALLS}


@pytest.mark.parametrize(("round_trip_s", "is_attempted"), [(0.002, True), (0.04, False)])
def test_only_a_near_follower_reserves_times(round_trip_s, is_attempted, monkeypatch):
    ask = MemoryRpcTransport.ask

    async def far_ask(transport, name, request, *, deadline_s):
        await passed(round_trip_s)
        return await ask(transport, name, request, deadline_s=deadline_s)

    async def scenario():
        async with cluster() as nodes:
            for _ in range(3):
                await together(nodes[1], requests_of(stamp))
            assert bool(outcomes()["valid"]) == is_attempted
            await passed(1)
            assert await together(nodes[1], requests_of(add)) == [1] * CALLS
            assert outcomes() == {"valid": CALLS}

    monkeypatch.setattr(MemoryRpcTransport, "ask", far_ask)
    run_virtual(scenario())


@pytest.mark.parametrize("command", [add, stamp])
def test_a_batch_takes_effect_once_if_the_leader_changes_while_it_runs(command, monkeypatch):
    run, handovers = Attempter.run, []

    async def scenario():
        def run_during_a_handover(attempter, *arguments):
            handovers.append(asyncio.ensure_future(nodes[2].partitions[0].take_lead()))
            return run(attempter, *arguments)

        async with cluster() as nodes:
            await warm_up(nodes[1])
            monkeypatch.setattr(Attempter, "run", run_during_a_handover)
            results = await together(nodes[1], requests := requests_of(command))
            await asyncio.gather(*handovers)
            assert nodes[2].partitions[0].leads
            assert await together(nodes[0], requests) == results
            assert await together(nodes[1], requests_of(add)) == [1 + (command is add)] * CALLS

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("last", "options", "copies"),
    [
        (app.service, {}, 5),
        (app.service, {"placement": Placement(3)}, 3),
        (lambda: of_release_010(app.service()), {}, 3),
    ],
    ids=["by default", "with state_replicas", "beside release 0.10.0"],
)
def test_a_single_partition_is_on_every_node_unless_one_objects(last, options, copies):
    async def scenario():
        async with cluster(*[app.service() for _ in range(4)], last(), **options) as nodes:
            await nodes.settle(copies=copies)
            for node in nodes.running.values():
                await together(node, requests_of(add))
            assert await together(nodes[4], requests_of(add)) == [6] * CALLS

    run_virtual(scenario())


@dataclass
class Note:
    shelf: int
    id: int
    text: str
    vector: list[float]


@virtual
async def test_an_attempt_that_searches_is_valid_only_while_its_entries_and_totals_stay():
    searching = App(app.name)
    notes = searching.table(Note, key=("shelf", "id"))
    by_word, by_meaning = notes.index("shelf", words={"text": 1}), notes.index("shelf", vector="vector", size=2)

    @searching.command
    def write(id: int) -> int:
        return notes.put(Note(0, id, "other" if id else "rare", [1.0, id])).id

    @searching.command
    def rank(id: int) -> float:
        return by_word.find(0).ranked("rare")[0].score

    @searching.command
    def rank_and_write(id: int) -> float:
        score = rank(id)
        write(id)
        return score

    @searching.command
    def follow_nearest(id: int) -> int:
        number = 1 + sum(hit.row.id for hit in by_meaning.find(1).nearest([0, 1], limit=1))
        notes.put(Note(1, number, "", [1.0, number]))
        return number

    def score(rows):
        return pytest.approx(log(1 + (rows - 0.5) / 1.5))

    async def on_both(command, first):
        batches = (requests_of(command, range(first + at * CALLS, first + (at + 1) * CALLS)) for at in range(2))
        one, other = await asyncio.gather(*map(together, (nodes[1], nodes[2]), batches))
        return sorted(one + other)

    async with cluster(*(searching.service() for _ in range(3))) as nodes:
        await together(nodes[1], requests_of(write))
        outcomes()
        # Writers don't read the totals that they change.
        await on_both(write, CALLS)
        assert await together(nodes[2], requests_of(rank)) == [score(3 * CALLS)] * CALLS
        assert outcomes() == {"valid": 3 * CALLS}
        # Only the totals tell these calls of each other.
        assert await on_both(rank_and_write, 3 * CALLS) == [*map(score, range(3 * CALLS, 5 * CALLS))]
        assert outcomes()["conflict"]
        assert await on_both(follow_nearest, 0) == [*range(1, 2 * CALLS + 1)]
