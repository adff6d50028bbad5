"""No error in traces or metrics stops a partition."""

from datetime import timedelta

import pytest

from ropewalk import App, Refuse
from ropewalk.core.trace_context import Traces
from ropewalk.observability.containment import CONTAINED
from ropewalk.observability.metrics import PartitionMetrics
from ropewalk.observability.traces import TRACER
from ropewalk.runtime.partition import calls, inbox, leader
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.spans import collected

PLACES = [
    None,
    (leader, "record_steps"),
    (calls.CallQueue, "traces_of"),
    (inbox, "begin_messages"),
    (PartitionMetrics, "measure"),
    (Traces, "_context_of"),
]


@pytest.mark.parametrize("broken", PLACES)
def test_timers_that_refuse_beside_traced_requests_are_dead_letters(broken, monkeypatch, caplog):
    collected()
    monkeypatch.setattr(CONTAINED, "_quiet_until_s", 0.0)
    if broken:
        monkeypatch.setattr(*broken, lambda *_, **__: 1 / 0)
    app, engine = App("shop", partitions=2), MemoryEngine()

    @app.command(partition_by="id")
    def expire(id: int) -> None:
        raise Refuse("gone")

    @app.job
    async def confirm() -> None:
        pass

    @app.command(partition_by="id")
    def hold(id: int) -> None:
        confirm.enqueue()
        for each in range(8):
            expire.using(after=timedelta(0)).enqueue(each)

    async def main():
        for count in 40, 80:
            async with app.open(engine) as node:
                for _ in range(5):
                    with TRACER.start_as_current_span("request"):
                        await hold.call(0)
                await seconds_pass(5)
                assert sum(len(each.partition.aside) for each in node.replicas) == count

    run_virtual(main())
    assert ("Traces or metrics have failed" in caplog.text) == bool(broken)
