"""A running service remembers request ids for its period, and says so if the size limit shortens that."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Service, open_node
from ropewalk.errors import Rejected
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.observability.metrics import REGISTRY
from ropewalk.runtime import keep_request_ids
from ropewalk.runtime.backups.restore import read_backup, restore
from ropewalk.runtime.cluster.replica_comparison import ReplicaComparer
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.partition.test_large_state import Fill, Order, shop
from tests.runtime.partition.test_leader import seconds_pass

HOUR_NS = 3_600 * 10**9


class Add(msgspec.Struct, frozen=True):
    reply_bytes: int = 0


def add(state, entry):
    count = state.get("count", 0) + 1
    return Applied([count, bytes(entry.command.reply_bytes)], {"count": count})


COUNTER = Service.keyed("retained", commands=Add, value=int, apply=add)


async def count(node, request_id, reply_bytes=0):
    return (await node.call(Add(reply_bytes), request_id=request_id)).value[0]


def test_the_period_is_a_setting_and_outlasts_a_restart():
    async def main():
        engine, counts = MemoryEngine(), []
        for hour in (1, 48, 50):
            opening = open_node(
                COUNTER,
                engine,
                clock_ns=lambda hour=hour: hour * HOUR_NS,
                request_ids=keep_request_ids(for_s=48 * 3_600),
                check=False,
            )
            async with opening as node:
                counts.append(await count(node, "same"))
        assert counts == [1, 1, 2]

    run_virtual(main())


def test_a_period_that_the_size_limit_shortens_is_reported(caplog):
    async def main():
        small = keep_request_ids(bytes_max=2**20)
        async with open_node(COUNTER, MemoryEngine(), request_ids=small, check=False) as node:
            await count(node, "first")
            assert (health_of(node).warnings, health_of(node).partitions[0].request_ids_kept_s) == ([], 86_400)
            for number in range(15):
                await count(node, f"large-{number}", 100_000)
                await seconds_pass(1)
            assert await count(node, "first") == 17
            [warning] = health_of(node).warnings
            assert "retained/0 forgets request ids after less than 86400 s" in warning
            assert caplog.text.count(warning) == 1
            labels = {"service": "retained", "partition": "0"}
            assert REGISTRY.get_sample_value("ropewalk_request_ids_kept_seconds", labels) < 3_600

    run_virtual(main())


def test_replicas_with_other_settings_follow_the_leaders():
    async def main():
        shared = SharedMemory()
        async with (
            open_node(COUNTER, shared.engine(), request_ids=keep_request_ids(bytes_max=2**20)) as first,
            open_node(COUNTER, shared.engine()) as second,
        ):
            for number in [*range(15), 0]:
                await count(second, f"large-{number}", 100_000)
            [verified] = await first.cluster.verify()
            assert (len(verified.digests), verified.is_equal) == (2, True)

    run_virtual(main())


def test_replicas_of_a_large_state_are_compared_in_several_requests(monkeypatch):
    async def main():
        shared = SharedMemory()
        async with open_node(shop(True), shared.engine()) as first, open_node(shop(False), shared.engine()) as second:
            await first.call(Fill("", 0, 25_000))
            [verified] = await second.cluster.verify()
            assert (len(verified.digests), verified.is_equal) == (2, True)
            assert not any(node.replicas[0].replica.checkpoints.is_read for node in (first, second))

    monkeypatch.setattr("ropewalk.runtime.cluster.replica_comparison._DIGEST_S", 0)
    run_virtual(main())


def test_two_comparisons_at_once_leave_nothing_pinned(monkeypatch):
    async def main():
        async with open_node(shop(True), SharedMemory().engine()) as node:
            [local] = node.replicas
            comparer = ReplicaComparer(lambda: {"shop/0": local}, membership=None, rpc=None)
            position = local.partition.applied.position + 1
            asked = asyncio.gather(*(comparer.digest_at("shop/0", position) for _ in range(2)))
            await asyncio.sleep(0)
            await node.call(Fill("", 0, 5))
            assert all(reply.is_pending for reply in await asked)
            await seconds_pass(61)
            assert not local.replica.checkpoints.is_read

    monkeypatch.setattr("ropewalk.runtime.cluster.replica_comparison._DIGEST_S", 0)
    run_virtual(main())


def test_a_backup_of_format_3_opens():
    async def main():
        engine = MemoryEngine()
        stored = Path(__file__).parents[1] / "stored" / "format-3.backup"
        await restore(read_backup(stored), engine, on_part=lambda _: None)
        async with open_node(shop(True), engine, clock_ns=lambda: HOUR_NS, check=False) as node:
            assert {name.partition("-")[0] for name in node.replicas[0].replica.storage.shelf.names()} == {
                "replies",
                "timers",
                "values",
            }
            assert (await node.call(Order("c3"), request_id="order-3")).value == 1
            assert [(await node.get(key)).value.orders for key in ("c3", "c59")] == [[1, 2], [1]]
            assert len(node.replicas[0].partition.machine._timers) == 60

    run_virtual(main())


@pytest.mark.parametrize("settings", [{"for_s": 0}, {"for_s": "1h"}, {"for_s": float("nan")}, {"bytes_max": 5}])
def test_invalid_settings_are_refused(settings):
    with pytest.raises(Rejected, match=next(iter(settings))):
        keep_request_ids(**settings)
