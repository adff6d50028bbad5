"""Steps continue a backup from cut to cut, while the leaders keep writing."""

import asyncio

import msgspec
import pytest

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.core.consistent_cut import Reached, newest_closed_cut
from ropewalk.core.mailbox import MailCounts
from ropewalk.http.server import serving
from ropewalk.runtime.backups.backup import CannotResume, open_backup, open_step
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.service.extensions import BACKUP_OMITS, extend
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.transfer.backup_format import Head, Records, StepRequest, positions_of, read_frames
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import add, passed
from tests.runtime.service.test_handles import COUNTERS
from tests.runtime.town import town
from tests.support import patient_httpx as httpx


def at(position: int, *, events: int = 0, **counts: dict[str, int]) -> Reached:
    mail = MailCounts(**{"accepted": {}, "sent": {}, "settled": {}, **counts})
    return Reached(Position(position), mail, events=events)


def test_a_cut_steps_back_until_every_effect_has_its_cause() -> None:
    traces = {
        "a": [at(1)],
        "b": [at(1), at(2), at(3, accepted={"a": 1, "d": 1}, events=1)],
        "c": [at(1), at(2, accepted={"events:b@0": 1})],
        "d": [at(1), at(2, sent={"b": 1}), at(3, sent={"b": 1}, settled={"b": 1})],
    }
    assert [each.position for each in (newest_closed_cut(traces) or {}).values()] == [1, 2, 1, 2]
    assert newest_closed_cut({**traces, "c": traces["c"][1:]}) is None


def test_a_step_in_a_cluster_has_the_new_records_and_writes_none() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as one, open_node(COUNTERS, shared.engine()) as other:
            await one.cluster.move("counters/1", "member-2")
            await passed(30)
            async with open_step(other, {}) as step:
                since = positions_of(step.head)
            for writes in (3, 0, 1):
                for _ in range(writes):
                    await add(one)
                async with open_step(other, since) as step:
                    records = [len(each.payloads) async for each in step.frames() if isinstance(each, Records)]
                    assert sum(records) == writes
                    since = positions_of(step.head)
            assert [each.replica.checkpoints.newest for each in other.replicas] == [0, 0, 0]

    run_virtual(scenario())


def test_a_trimmed_position_is_named() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine(), check=False) as node:
            await node.replicas[0].replica.storage.log.trim(through=Position(1))
            with pytest.raises(CannotResume, match="counters/0 was trimmed"):
                await open_step(node, {}).__aenter__()

    asyncio.run(scenario())


def test_over_http_another_history_gets_a_full_backup() -> None:
    async def scenario() -> None:
        async with (
            open_node(COUNTERS, MemoryEngine(), check=False) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient() as http,
        ):

            async def ask(request: StepRequest) -> tuple[bool, str]:
                response = await http.post(f"{url}/backup", json=msgspec.to_builtins(request))
                head, *_ = read_frames(iter([response.content]), where=url)
                assert isinstance(head, Head)
                return head.is_step, head.restart

            async with open_backup(node) as backup:
                since = positions_of(backup.head)
            assert (await asyncio.gather(ask(StepRequest(since, wait_s=30)), add(node)))[0] == (True, "")
            for log in [*since, "other/0"]:
                for position in (1, 99):
                    assert await ask(StepRequest({**since, log: (position, bytes(16))})) == (False, "diverged")
            assert (await http.post(f"{url}/backup", json={"since": 1})).status_code == 400

    asyncio.run(scenario())


def test_the_reader_knows_the_extensions_of_all_services_of_the_process() -> None:
    async def scenario() -> None:
        services = [COUNTERS, extend(town(1), BACKUP_OMITS.to(("a key",)))]
        async with (
            open_nodes(services, MemoryEngine(), check=False) as nodes,
            open_backup(nodes["counters"]) as backup,
        ):
            assert backup.head.omitted == ("a key",)

    asyncio.run(scenario())
