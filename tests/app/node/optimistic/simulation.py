"""Workers or followers in virtual time, with stale states, lost messages and jumping clocks, against a serial run.

The model runs the commands one by one, in the order in which the leader has logged them.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from random import Random

import msgspec
import pytest

from ropewalk.app.database import messages
from ropewalk.app.errors import Refuse
from ropewalk.app.node.optimistic.messages import MARK
from ropewalk.app.node.optimistic.setup import with_attempts
from ropewalk.app.node.optimistic.shared_memory import ChangeRing
from ropewalk.app.node.optimistic.store_copy import StoreCopy
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.proposal import Proposal
from ropewalk.errors import Failed, OutcomeUnknown
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY
from ropewalk.observability.metrics import APP_ATTEMPTS
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.shared_memory import CommonLog, MemoryRpcTransport, SharedMemory
from ropewalk.storage.urls import open_engine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.optimistic.bank import SHIPPED, app
from tests.runtime.replicas.test_replicas import passed

ACCOUNTS, WORKERS = 40, 3
MIX = {
    "transfer": 8,
    "note": 6,
    "total": 2,
    "count": 1,
    "claim": 2,
    "stamp": 5,
    "sign": 1,
    "remind": 1,
    "remind_at_once": 1,
    "order": 1,
    "fail": 0.3,
}


class Model:
    """The bank, one command at a time. Each method returns the result, or the code of the refusal."""

    def __init__(self):
        self.cents, self.notes, self.handles = dict.fromkeys(range(ACCOUNTS), 100), defaultdict(dict), {}
        self.moved, self.versions, self.reminders, self.time_ns = [], defaultdict(list), [], 0
        self.orders = []

    def transfer(self, account, other, cents):
        if self.cents[account] < cents:
            return "funds"
        self.cents[account] -= cents
        self.cents[other] += cents
        self.moved.append(str(account))
        return self.cents[account]

    def note(self, account, other, cents):
        if (other, cents) in self.notes[account]:
            return "exists"
        self.notes[account][other, cents] = cents
        return len(self.notes[account]) - 1

    def total(self, account, **_):
        return sum(self.notes[account].values())

    def count(self, account, other, cents):
        self.notes[account][other, cents] = cents
        return sum(map(len, self.notes.values()))

    def claim(self, account, other, **_):
        if any(name == other and holder != account for holder, name in self.handles.items()):
            return "exists"
        self.handles[account] = other
        return other

    def stamp(self, **_):
        return self.time_ns // 1_000

    def sign(self, account, cents, **_):
        if self.versions[account][:1] != [cents]:
            self.versions[account].insert(0, cents)
        return cents

    def remind(self, account, cents, **_):
        self.reminders.append((self.time_ns + cents * 10**6, str(account)))
        return cents

    def remind_at_once(self, account, **_):
        self.reminders.append(((self.time_ns // 10**9 + 1) * 10**9, str(account)))

    def order(self, account, cents, **_):
        self.orders.append(account)
        return cents

    def fail(self, **_):
        return "failed"

    def bulk(self, **_):
        return "x" * 400_000


@dataclass
class SentCall:
    request: Request
    sent_ns: int
    answered_ns: int = 0
    result: object = None


class FaultyTransport(MemoryRpcTransport):
    """Delays the workers' batches, and loses a share of them and of their responses."""

    def __init__(self, random, loss):
        super().__init__()
        self.random, self.loss = random, loss

    async def ask(self, name, request, *, deadline_s):
        if not request.startswith(MARK):
            return await super().ask(name, request, deadline_s=deadline_s)
        await passed(self.random.expovariate(300))
        if self.random.random() < self.loss:
            raise OutcomeUnknown("The request is lost.")
        if self.random.random() < self.loss:
            # The sender may give up before or after the leader has answered.
            await super().ask(name, request, deadline_s=self.random.expovariate(300))
            raise OutcomeUnknown("The response is lost.")
        return await super().ask(name, request, deadline_s=deadline_s)


@contextmanager
def logged_order():
    """Yield a list of the id and the time of each request that a leader logs, and whether it ran there."""
    log, run, add_answered = [], AppEvaluation.run, Proposal.add_answered

    def logging_run(record, command, caller=None, waiter=None, request_id=b""):
        reply = run(record, command, caller, waiter, request_id)
        if type(record) is AppEvaluation and (reply is not None or b"fail" in command):
            log.append((request_id, record.time_ns, True))
        return reply

    def logging_add(proposal, request, summary, reply):
        add_answered(proposal, request, summary, reply)
        if request.id != NO_ID:
            log.append((request.id, proposal.evaluation.time_ns, False))

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(AppEvaluation, "run", logging_run)
        patches.setattr(Proposal, "add_answered", logging_add)
        yield log


def simulate(seed, *, has_faults=True, mix=MIX, batches=25, load=0, is_cluster=False):
    """Raise AssertionError unless all answers are those of the serial run. Return the calls by outcome."""
    APP_ATTEMPTS.pop("bank", None)
    return run_virtual(_simulate(Random(seed), has_faults, mix, batches, load, is_cluster))


async def _simulate(random, has_faults, mix, batches, load, is_cluster):
    loop, calls, skews_ns = virtual_loop(), [], [0] * WORKERS
    loop.simulated_load = load
    catch_up, wait = StoreCopy.catch_up, CommonLog.wait

    def late_catch_up(copy):
        if not has_faults or random.random() < 0.7:
            catch_up(copy)

    async def late_wait(log, **terms):
        await wait(log, **terms)
        await passed(random.expovariate(100) if has_faults else 0.001)

    async def send_batches(number):
        for _ in range(batches):
            await passed(random.expovariate(100))
            if has_faults and number:
                skews_ns[number] = random.choice([0, 0, 0, 0, 0, 0, 10**10, -(10**10)])
            batch = [
                SentCall(_random_request(random, mix), loop.now_ns())
                for _ in range(random.randint(1, 12 if is_cluster else 8))
            ]
            batch += [SentCall(each.request, each.sent_ns) for each in calls[-1:] if random.random() < 0.3]
            calls.extend(batch)
            await submit(nodes[number], batch)

    async def no_wait(_):
        return

    ring = ChangeRing(random.choice([8_000, 10**6]) if has_faults else 10**6)
    service, shared = (
        app.service() if is_cluster else with_attempts(app.service(), WORKERS, ring=ring),
        SharedMemory(),
    )
    rpc = shared.switchboard = FaultyTransport(random, 0.03 if has_faults else 0)
    async with AsyncExitStack() as stack:
        log, patches = stack.enter_context(logged_order()), stack.enter_context(pytest.MonkeyPatch.context())
        patches.setattr(StoreCopy, "catch_up", late_catch_up)
        patches.setattr(CommonLog, "wait", late_wait)
        nodes = []
        for number in range(WORKERS):
            worker = None if is_cluster else Worker(number, WORKERS, [service], rpc=rpc, barrier=no_wait, homes={})

            def clock_ns(number=number):
                return loop.now_ns() + skews_ns[number]

            engine = shared.engine() if is_cluster else open_engine("memory:")
            opening = open_nodes([service], engine, clock_ns=clock_ns, worker=worker, check=False)
            nodes.append((await stack.enter_async_context(opening))["bank"])
        await submit(
            nodes[0], [SentCall(Request(b"0" * 16, encoded_call("open_accounts", first=0, count=ACCOUNTS)), 0)]
        )
        log.clear()
        SHIPPED.clear()
        await asyncio.gather(*[send_batches(number) for number in range(WORKERS) for _ in range(2)])
        await passed(5)
        await _check_data(nodes[0].partitions[0], _check_answers(calls, log))
    return Counter(APP_ATTEMPTS.pop("bank"))


def encoded_call(name, **arguments):
    return msgspec.msgpack.encode(messages.Call(name, msgspec.json.encode(arguments)))


def _random_request(random, mix):
    [name] = random.choices([*mix], [*mix.values()])
    account, other = random.sample(range(ACCOUNTS // 4 if name in ("note", "total") else ACCOUNTS), 2)
    return Request(
        random.randbytes(16), encoded_call(name, account=account, other=other, cents=random.randint(1, 80))
    )


async def submit(node, batch):
    ended = asyncio.Event()

    def on_outcomes(_, outcomes):
        for number, outcome in outcomes:
            batch[number].result, batch[number].answered_ns = _result_of(outcome), virtual_loop().now_ns()
        if all(each.answered_ns for each in batch):
            ended.set()

    requests = [each.request for each in batch]
    dispatch = Dispatch(requests, [None] * len(batch), 60, DEFAULT_PRIORITY, on_outcomes, asyncio.create_task)
    dispatch.submit({node.partitions[0]: range(len(batch))})
    await ended.wait()


def _result_of(outcome):
    if isinstance(outcome, Exception):
        return "failed" if isinstance(outcome, Failed) else outcome
    try:
        return msgspec.json.decode(messages.value_in(outcome.replies[0]))
    except Refuse as refusal:
        return refusal.code


def _check_answers(calls, log):
    model, by_id, expected = Model(), {each.request.id: each for each in reversed(calls)}, {}
    for request_id, time_ns, _ in log:
        sent = by_id[request_id]
        call = messages.CALLS.decode(sent.request.command)
        assert time_ns >= model.time_ns, "The time has gone back along the log."
        model.time_ns = time_ns
        if call.name != "fail":
            assert request_id not in expected, "A request has run twice."
            assert sent.sent_ns <= time_ns <= sent.answered_ns, "The time is outside its call."
        expected[request_id] = getattr(model, call.name)(**msgspec.json.decode(call.arguments))
    for each in calls:
        wanted = expected[each.request.id]
        # A time goes through a float.
        is_close = b"stamp" in each.request.command and abs(each.result - wanted) <= 1
        assert each.result == wanted or is_close, f"An answer differs from the serial run's: {each}, {wanted}"
    return model


async def _check_data(partition, model):
    async def query(name, **arguments):
        return msgspec.json.decode(messages.value_in((await partition.read(encoded_call(name, **arguments))).answer))

    count = sum(map(len, model.notes.values()))
    assert await query("books") == [{str(key): cents for key, cents in model.cents.items()}, count, count]
    for account, versions in model.versions.items():
        assert await query("versions", account=account) == versions
    events = [each.event for each in (await partition.read_events(0)).events]
    assert [each.subject for each in events if each.kind == "moved"] == model.moved
    # A stable sort: timers with one due time run in the order of their commands.
    reminders = [account for _, account in sorted(model.reminders, key=lambda each: each[0])]
    assert [each.subject for each in events if each.kind == "reminded"] == reminders, "Timers ran in another order."
    assert sorted(SHIPPED) == sorted(model.orders)
