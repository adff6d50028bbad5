"""An operator sets the time of a service back to the clock: timers and leases keep the time that they had left."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from ropewalk import Flow, Service, open_node, with_workflows
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination
from ropewalk.coordination.workflows.client import start, wait_workflow
from ropewalk.core.mailbox import Note, Rewind
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.replication.sites.service import at_site, with_sites
from ropewalk.runtime.cluster.rewind import Ahead, rewind
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.media.service import titles_with
from ropewalk.systems.payments.service import payments
from tests.cli.running import ropewalk, running
from tests.runtime.clocks.test_guarded_clock import REMINDERS, YEAR_S, Nodes, Remind, Ring, S, apply, play
from tests.runtime.clocks.test_monotonic_clock import passed


async def left_ahead(nodes: Nodes, service: Service = REMINDERS) -> Node:
    """Return a node that started with a wrong clock, which is corrected now."""
    node = await nodes.start(YEAR_S, service)
    nodes.wrong_s[0] = 0
    return node


def test_time_is_back_on_all_replicas_and_timers_and_request_ids_are_kept() -> None:
    async def story(nodes: Nodes) -> None:
        first = await left_ahead(nodes)
        second = await nodes.start()
        reply = await first.call(Remind("soon", 20), request_id=b"r" * 16)
        assert "The time of reminders is 365 days ahead" in health_of(first).warnings[0]
        await rewind(second.cluster, dry_run=True)
        assert await nodes.ahead_s(second) > YEAR_S - 10
        [ahead] = await rewind(second.cluster)
        assert ahead == Ahead("reminders/0", pytest.approx(YEAR_S, abs=10))  # type: ignore[arg-type]
        assert (await nodes.ahead_s(first), await rewind(first.cluster)) == (0, [])
        assert (await first.call(Remind("soon", 20), request_id=b"r" * 16)).value == reply.value
        await first.cluster.move("reminders/0", first.cluster.name)
        assert (await nodes.ahead_s(first), health_of(first).warnings) == (0, [])
        await passed(10)
        assert (await first.get("soon")).value is None
        await passed(11)
        assert (await first.get("soon")).value is not None
        # This one replays the log.
        await nodes.start()
        [verified] = await first.cluster.verify()
        assert (verified.is_equal, len(verified.digests)) == (True, 3)

    play(story)


def test_a_lease_keeps_the_time_that_it_had_left() -> None:
    async def story(nodes: Nodes) -> None:
        node = await left_ahead(nodes, coordination)
        async with connected(node) as together:
            began_ns = nodes.true_ns()
            await together.lease("jobs/a", ttl_s=10)
            assert await rewind(node.cluster)
            async with asyncio.timeout(60), together.lock("jobs/a"):
                assert 10 <= (nodes.true_ns() - began_ns) / S < 12

    play(story)


async def nap(flow: Flow, seconds: int) -> str:
    await flow.sleep(seconds)
    return "awake"


def test_a_workflow_sleeps_for_the_time_that_it_had_left() -> None:
    async def story(nodes: Nodes) -> None:
        node = await left_ahead(nodes, with_workflows(REMINDERS, nap))
        began_ns = nodes.true_ns()
        await start(node, "nap", 10, id_="a")
        await passed(2)
        rewound = {each.partition for each in await rewind(node.cluster)}
        assert rewound == {"reminders/0", "reminders-workflows/0", "reminders-jobs/0"}
        await wait_workflow(node, "a", deadline_s=60)
        assert 10 <= (nodes.true_ns() - began_ns) / S < 12

    play(story)


def with_rewound(rewound: Callable[[int, int], int]) -> Service:
    return Service.keyed("reminders", commands=Remind, messages=Ring, value=int, apply=apply, rewound=rewound)


def test_a_service_moves_the_times_in_its_own_values() -> None:
    async def story(nodes: Nodes) -> None:
        node = await left_ahead(nodes, with_rewound(lambda value, by_ns: value - by_ns))
        await node.call(Remind("rang", 1))
        await passed(2)
        await rewind(node.cluster)
        assert nodes.true_ns() - 5 * S < (await node.get("rang")).value < nodes.true_ns()

    play(story)


@pytest.mark.parametrize("rewound", [lambda value, _: value // 0, lambda *_: None, lambda *_: "text"])
def test_a_mistake_in_rewound_changes_nothing(rewound: Callable[[int, int], int]) -> None:
    async def story(nodes: Nodes) -> None:
        node = await left_ahead(nodes, with_rewound(rewound))
        await node.call(Remind("rang", 1))
        await passed(2)
        with pytest.raises(Rejected, match="`rewound` of reminders fails for 'rang'"):
            await rewind(node.cluster)
        assert await nodes.ahead_s(node) > YEAR_S - 10

    play(story)


@pytest.mark.parametrize(
    ("service", "name"),
    [
        (payments, "payments"),
        (titles_with(), titles_with().name),
        (at_site(with_sites(REMINDERS), "north"), "reminders"),
        (with_webhooks(REMINDERS), "reminders-webhooks"),
    ],
)
def test_a_service_that_relies_on_rising_time_is_refused_by_name(service: Service, name: str) -> None:
    async def main() -> None:
        ahead_ns = YEAR_S * S
        async with open_node(
            service, MemoryEngine(), clock_ns=lambda: time.time_ns() + ahead_ns, check=False
        ) as node:
            ahead_ns = 0
            with pytest.raises(Rejected, match=f"The time of [^:]*{name}"):
                await rewind(node.cluster)
            assert not any(each.partition.rewinds for each in node.cluster.partitions.values())

    asyncio.run(main())


def test_nothing_is_changed_beside_a_node_that_has_another_time_or_tells_none() -> None:
    async def story(nodes: Nodes) -> None:
        node = await left_ahead(nodes)
        await nodes.start(3_600)
        with pytest.raises(Rejected, match="member-1 and member-2 differ by 60 minutes"):
            await rewind(node.cluster)
        # A node with a clock of its own does not answer for it.
        async with open_node(REMINDERS, nodes.shared.engine(), clock_ns=nodes.true_ns):
            with pytest.raises(NotAccepted, match="No clock reading came from member-3"):
                await rewind(node.cluster)
        assert await nodes.ahead_s(node) > YEAR_S - 10

    play(story)


def test_the_stored_note_stays_readable() -> None:
    stored = bytes.fromhex("92a6726577696e64cf17979cfe362a0000")
    assert msgspec.msgpack.decode(stored, type=Note) == Rewind(1_700_000_000 * S)


def test_the_command_brings_back_a_folder_that_is_ahead(tmp_path: Path) -> None:
    async def run_ahead() -> None:
        async with open_node(REMINDERS, SqliteEngine(tmp_path), clock_ns=lambda: time.time_ns() + YEAR_S * S):
            pass

    asyncio.run(run_ahead())
    with running(
        "serve", "tests.runtime.clocks.test_guarded_clock:REMINDERS", "--engine", f"sqlite:{tmp_path}"
    ) as server:
        assert ropewalk("rewind", "--url", server.url).stdout.startswith("reminders/0 was set back by 36")
        assert ropewalk("rewind", "--url", server.url).stdout.startswith("No partition is")
