"""Methods accept the arguments that they took in earlier releases."""

import asyncio
from types import SimpleNamespace

import pytest
from ropewalk.app.inline_worker import InlineWorker

from ropewalk import App, open_engine, open_node
from ropewalk.app import inline_worker
from ropewalk.http.protocol.connections import BufferedBody
from ropewalk.runtime.cluster.purge import Purger
from ropewalk.testing.simulation.stream_failover import FailoverSimulation
from tests.runtime.test_handles import COUNTERS, Add


def test_a_purger_with_four_arguments_purges(tmp_path):
    async def main():
        async with open_node(COUNTERS, open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Add("a", 1))
            cluster = node.cluster
            purger = Purger(lambda: cluster.partitions, cluster._membership, cluster._rpc, start=cluster.start)
            assert [each.partition for each in await purger.purge(before_ns=None)] == sorted(cluster.partitions)

    asyncio.run(main())


def test_an_inline_worker_without_a_journal_runs_jobs(monkeypatch):
    def as_before(backend, lock, queue, _journal, _deliver, now_ns, *, runs_jobs):
        return InlineWorker(backend, lock, queue.write, queue.read, now_ns, runs_jobs=runs_jobs)

    monkeypatch.setattr(inline_worker, "InlineWorker", as_before)
    app = App("doubling")

    @app.job()
    def double(number: int) -> int:
        return 2 * number

    with app.test():
        assert double.start_sync(21).result_sync() == 42


def test_a_body_without_a_watch_passes_later_reads_to_the_server():
    messages = [{"type": "http.request", "body": b"a"}, {"type": "http.disconnect"}]
    pending = iter(messages)

    async def receive():
        return next(pending)

    async def main():
        body = BufferedBody(SimpleNamespace(receive=receive, more_body=False, response_complete=False))
        assert [await body.receive(), await body.receive()] == messages

    asyncio.run(main())


def test_a_simulation_notes_a_record_or_a_line():
    simulation = SimpleNamespace(seen={}, trace=[], now_s=lambda: 0.0)
    simulation.observe = lambda position, payload: simulation.seen.setdefault(position, payload)
    FailoverSimulation.note(simulation, 1, b"record")
    FailoverSimulation.note(simulation, "line")
    assert (simulation.seen, [each.split()[-1] for each in simulation.trace]) == ({1: b"record"}, ["line"])


def test_arguments_that_fit_no_signature_get_the_present_one_s_error():
    with pytest.raises(TypeError, match=r"Purger.__init__\(\) missing 6 required"):
        Purger(dict)
