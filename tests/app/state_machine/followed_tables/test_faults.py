"""Linked commands run once and in the order of the outbox, through crashes, splits and deploys, in virtual time."""

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from uuid import uuid4

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.data_tools.link.catch_up import TOLERANCE_NS
from ropewalk.app.data_tools.link.receiver import LinkReceiver
from ropewalk.app.database.key_placement.routing import BATCH_KEY
from ropewalk.app.database.messages import Call, value_in
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.transactions.link_gate import LinkLease, queue_time_ns
from ropewalk.app.database.transactions.queue import ENQUEUED
from ropewalk.app.state_machine.followed_tables.messages import LINK_STEP, LinkedCall, LinkState, LinkStep
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.testing.simulation.app_partitions import AppSimulation
from ropewalk.testing.verdict import Passed
from ropewalk.testing.virtual_time import seeded, virtual_loop
from tests.app.state_machine.followed_tables.rentals import raw
from tests.runtime.partition.test_leader import seconds_pass


@dataclass
class Journal:
    id: str
    numbers: list[int] = field(default_factory=list)
    last: int = 0


def journal_app(*, has_index=False):
    app = App("journals")
    journals = app.table(Journal)
    by_last = journals.index("last") if has_index else None

    @app.command(partition_by="number")
    def append(number: int, ids: list[str], refuses: bool) -> None:
        if by_last is not None and number % 3 == 1:
            list(by_last.find(number))
        for id_ in ids:
            (journals.get(id_) or journals.add(Journal(id_))).numbers.append(number)
        if refuses:
            raise Refuse("refused", f"Call {number} is refused.")

    @app.command
    def read_all() -> dict[str, list[int]]:
        return {each.id: each.numbers for each in journals}

    return app


APP, INDEXED = journal_app(), journal_app(has_index=True)


def outbox(count):
    """Return calls that share journals. Every fourth has a key and is sent again, and every fifth is refused."""
    calls = []
    for number in range(count):
        arguments = raw(number=number, ids=["abc"[number % 3], "abc"[(number + 1) % 3]], refuses=number % 5 == 2)
        calls.append(LinkedCall("append", arguments, None if number % 4 else f"key {number}"))
        if number % 4 == 3:
            calls.append(calls[-4])
    return calls


def model(calls):
    """Return the journals and the refused numbers after running each call once, in order."""
    written, refused = {}, []
    for call in map(msgspec.json.decode, dict.fromkeys(bytes(each.arguments) for each in calls)):
        if call["refuses"]:
            refused.append(call["number"])
        else:
            for id_ in call["ids"]:
                written.setdefault(id_, []).append(call["number"])
    return written, refused


async def retried(attempt):
    for _ in range(1_000):
        with suppress(NotAccepted, OutcomeUnknown):
            return await attempt()
        await seconds_pass(0.05)
    raise AssertionError(f"No reply to {attempt}")


class SimulatedRelay(LinkReceiver):
    """A relay that sends its steps to a simulation."""

    def __init__(self, story):
        super().__init__(SimpleNamespace(service=story.app.service()))
        self._story = story

    async def send(self, batch, entries):
        await self._submit(LinkStep())
        await self.deliver(batch, "token", entries)

    async def _submit(self, step):
        reply = await self._story.attempt(Call(LINK_STEP, msgspec.json.encode(step)))
        self.state = msgspec.json.decode(reply, type=LinkState)


class LinkedStory(AppSimulation):
    """A delivery in batches of three, which must end as `model` does. A `seed` adds random faults and clock skew.

    `changes[n]` begins with batch n, once the last has returned. There is no serial run: it would replay a step of
    the link at the time of its commit, and so get other queue keys.
    """

    def __init__(self, calls, *, partitions, changes, held=(), crash_at=0, seed=0):
        super().__init__(APP, partitions, seed, is_calm=not seed)
        self._calls, self._changes, self.crash_at = calls, changes, crash_at
        self.swept_per_step = self.copied_per_step = 64
        self.moved_calls = 0
        self.held = held
        """The partitions whose queues wait for the link."""
        with seeded(seed):
            verdict = self.run()
        assert isinstance(verdict, Passed), f"{crash_at=}, {seed=}: {verdict.claim}"

    def clients(self):
        self.tasks.create_task(self._renew_leases())
        return [self._deliver_calls()]

    async def attempt(self, call):
        request = Request(uuid4().bytes, msgspec.msgpack.encode(call))
        [reply] = (await self.leader(self.home_of(call)).submit([request], deadline_s=5)).replies
        self._check_accepted(reply)
        return value_in(reply)

    def waiting_calls(self, number):
        rows = [row for each in self._machines_of(number) for _, row in each.store.items(QUEUE, QUEUE_END)]
        return sum(ENQUEUED.decode(row).call.name == "append" for row in rows)

    async def check(self):
        self.crash_at = 0
        written = msgspec.json.decode(await retried(partial(self.attempt, Call("read_all", b"{}"))))
        await self.settle()
        letters = [each for number in range(len(self.partitions)) for each in self.leader(number).dead_letters()]
        refused = sorted(int(re.search(r"Call (\d+)", each.error)[1]) for each in letters)
        assert (written, refused) == model(self._calls), f"{written}, {refused}"

    async def _deliver_calls(self):
        relay, changes = SimulatedRelay(self), []
        for batch, start in enumerate(range(0, len(self._calls), 3), 1):
            if batch in self._changes:
                await asyncio.gather(*changes)
                changes.append(self.tasks.create_task(self._changes[batch](self)))
            await retried(partial(relay.send, batch, self._calls[start : start + 3]))
        await asyncio.gather(*changes)
        self.end_faults()

    async def _renew_leases(self):
        while True:
            # After the faults, the lease must cover the clocks that are still ahead.
            until_ns = virtual_loop().now_ns() + TOLERANCE_NS * (6 if self.is_calm else 1)
            for number in range(len(self.partitions)):
                for machine in () if number in self.held else self._machines_of(number):
                    machine.link_lease.renew(until_ns, 0)
            await seconds_pass(0.8 if self.strikes(0.3) else 0.1)

    def _machine(self, shelf, place):
        machine = super()._machine(shelf, place)
        machine.link_lease = LinkLease()
        return machine

    def _unsettled(self):
        is_waiting = any(map(self.waiting_calls, range(len(self.partitions))))
        return super()._unsettled() or ("every linked command runs" if is_waiting else "")

    def _check_results(self, requests, results):
        pass


def split_to(partitions):
    return lambda story: story.begin_split(partitions=partitions)


async def split_with_waiting_calls(story):
    """Move the home of linked commands from partition 2 to 3, while both queues are held."""
    await story.begin_split(key=BATCH_KEY)
    while not any(each.place.partitions == 4 and not each.topology.is_splitting for each in story._machines_of(0)):
        await seconds_pass(0.05)
    story.moved_calls, story.held = story.waiting_calls(3), ()


async def add_index(story):
    """Deploy the partitions one by one, so that the commands which use the index wait for it."""
    for number in reversed(range(len(story.partitions))):
        story.deploy(number, INDEXED)
        await seconds_pass(0.4)


# The home of linked commands is partition 0 of two, 2 of three, and 6 of eight.
STORIES = {
    "three partitions": {"partitions": 3, "changes": {}},
    "two splits": {"partitions": 1, "changes": {1: split_to(2), 2: split_to(8)}},
    "waiting calls that move": {"partitions": 3, "changes": {2: split_with_waiting_calls}, "held": (2, 3)},
    "a new index": {"partitions": 3, "changes": {2: add_index}},
}


@pytest.mark.parametrize(("name", "step"), [*zip(STORIES, [1, 17, 17, 13], strict=True)])
def test_a_crash_at_a_record_loses_repeats_and_reorders_no_call(name, step):
    story = partial(LinkedStory, outbox(6), **STORIES[name])
    calm = story()
    assert calm.moved_calls > 1 or name != "waiting calls that move"
    assert calm.recording.deferred or name != "a new index"
    for record in range(1, calm.counts["records"], step):
        story(crash_at=record)


@pytest.mark.parametrize("name", STORIES)
def test_random_faults_lose_repeat_and_reorder_no_call(name):
    for seed in range(1, 3):
        LinkedStory(outbox(20), **STORIES[name], seed=seed)


def test_a_record_whose_time_passes_the_lease_enqueues_no_command_behind_those_of_the_next():
    lease, store = LinkLease(), Overlay(OrderedStore())
    lease.renew(20, 0)
    lease.pass_time(store, 10, ends_record=False)
    first_ns = queue_time_ns(SimpleNamespace(store=store, view=None, time_ns=30))
    lease.pass_time(store, 30, ends_record=True)
    held_ns = lease.pass_time(store, 40, ends_record=False)
    assert first_ns <= queue_time_ns(SimpleNamespace(store=store, view=None, time_ns=40)) == held_ns
