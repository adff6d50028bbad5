"""The messages about a job or a workflow's run arrive in the order of their commands."""

import asyncio
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.app.database.transactions.relays import relayed
from ropewalk.coordination.workflows import Flow
from ropewalk.core.machine import Message
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from tests.app.state_machine.spanning_commands.test_commands import NAMES, until_unlocked

app = App("relays")


@app.job(reuse="same")
def remind() -> None: ...


@app.workflow(reuse="same")
async def approval(flow: Flow) -> str:
    return await flow.wait("decision", timeout_s=3_600)


@app.command
def begin(home: str, key: str | None) -> tuple[str, str]:
    return remind.using(key=key, after=timedelta(days=1)).enqueue(), approval.using(key=key).enqueue()


@app.command
def decide(home: str, job: str, run: str) -> None:
    app.cancel(job)
    approval.answer(run, "decision", home)


@pytest.mark.parametrize("is_keyed", [False, True])
def test_a_cancellation_and_an_answer_never_overtake_the_start(monkeypatch, is_keyed):
    deliver, held = ReplicaSet.deliver, {"relays/0", "relays/1"}

    async def delayed(replicas, delivery):
        if delivery.sender in held and not delivery.receiver.startswith("relays/"):
            raise NotAccepted("It is held.")
        return await deliver(replicas, delivery)

    async def main():
        async with asyncio.timeout(60), app.open("memory:", partitions=4) as node:
            begun = [await begin.call(name, name if is_keyed else None) for name in NAMES]
            for name, ids in zip(reversed(NAMES), begun, strict=True):
                await decide.call(name, *ids)
            await until_unlocked(node)
            held.clear()
            for name, (job, run) in zip(reversed(NAMES), begun, strict=True):
                assert await approval.run_with_id(run).result() == name
                with pytest.raises(RopewalkError, match="cancelled"):
                    await remind.run_with_id(job).result()

    monkeypatch.setattr(ReplicaSet, "deliver", delayed)
    app.code.contention.clear()
    asyncio.run(main())
    assert any(each["begin", "", "spans"] for each in app.code.contention.values()) == is_keyed


def test_a_stored_relay_keeps_its_format():
    assert relayed(b"\xc1R\x92\xa8a-jobs/0\xc4\x01x") == Message("a-jobs/0", b"x")
