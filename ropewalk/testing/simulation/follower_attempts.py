"""A simulation of commands that followers attempt, on real partitions, records and chains.

Replicas lag and crash, two nodes lead at once, and records arrive twice or late. Batches are lost, repeated, or reach
a later leader, and callers retry on any node. A standby that lacks the last records may be promoted. In the end the
log is replayed beside a model that runs one command at a time.

Not given:  the event loop, with its RPC and the leader's queue: see tests/app/node/optimistic/test_simulation.py.
Checked by: tests/testing/canaries/test_attempts.py
"""

from collections import defaultdict
from datetime import timedelta
from math import inf
from typing import Final, cast

import msgspec

from ropewalk.app.application import App
from ropewalk.app.database.messages import RESULT, value_in
from ropewalk.app.database.transactions.queue import EPOCH
from ropewalk.app.errors import Refuse
from ropewalk.app.node.optimistic.attempts import Attempter
from ropewalk.app.node.optimistic.messages import Attempt, Attempts, Ticket, Verdict
from ropewalk.app.node.optimistic.validation import AttemptedRequests, add_batch
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.chain import Position
from ropewalk.core.codec import VERSION_MAX, Kind, Stored, checksum, decode_record
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Request
from ropewalk.core.mailbox import Note, Opening
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.proposal import Proposal
from ropewalk.runtime.partition.writer import Draft, Identity, Writer
from ropewalk.storage.local.memory import MemoryLog
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.simulation.harness import Harness
from ropewalk.testing.verdict import Passed, Violation

_STEPS: Final = 600
_NODES: Final = 3
_SHELVES: Final = 10
_BOXES: Final = 3
_TICK_NS: Final = 1_000_000

_MIX: Final = {"stock": 3, "shift": 6, "mirror": 3, "pack": 3, "parcels": 1, "stamp": 2}
_RETRIES: Final = 0.2


class Shelf(msgspec.Struct):
    """A number of items."""

    id: int
    items: int


class Parcel(msgspec.Struct):
    """A parcel in a box, which holds two."""

    box: int
    number: int


def depot_app() -> App:
    """Return an app with a command for each kind of read: keys, absent keys, a range, a count and the clock."""
    app = App("depot")
    shelves, packed = app.table(Shelf), app.table(Parcel, key=("box", "number"))

    @app.command
    def stock(shelf: int, other: int, number: int) -> int:
        if shelf not in shelves:
            shelves.add(Shelf(shelf, other + number % 5))
        return shelves[shelf].items

    @app.command
    def shift(shelf: int, other: int, number: int) -> int:
        if shelves[shelf].items < number % 4:
            raise Refuse("empty")
        shelves[shelf].items -= number % 4
        shelves[other].items += number % 4
        return shelves[shelf].items * 1_000 + shelves[other].items

    @app.command
    def mirror(shelf: int, other: int, number: int) -> int:
        shelves[shelf].items = (shelves[other].items + number) % 17
        return shelves[shelf].items

    @app.command
    def pack(shelf: int, other: int, number: int) -> int:
        box = (shelf + other) % _BOXES
        inside = [each.number for each in packed.find(box)]
        if len(inside) < 2:
            packed.add(Parcel(box, number))
        else:
            del packed[box, inside[0]]
        return sum(inside)

    @app.command
    def parcels(shelf: int, other: int, number: int) -> int:
        del shelf, other, number
        return len(packed)

    @app.command
    def stamp(shelf: int, other: int, number: int) -> int:
        del shelf, other, number
        return (app.now() - EPOCH) // timedelta(microseconds=1) * 1_000

    return app


class _Model:
    """The depot on plain dictionaries. A refusal is None."""

    def __init__(self) -> None:
        self._items: dict[int, int] = {}
        self._boxes = defaultdict[int, list[int]](list)

    def run(self, name: str, shelf: int, other: int, number: int) -> int | None:
        items = self._items
        if name == "stock":
            return items.setdefault(shelf, other + number % 5)
        if name == "parcels":
            return sum(map(len, self._boxes.values()))
        if name == "pack":
            box = (shelf + other) % _BOXES
            inside = self._boxes[box]
            self._boxes[box] = sorted([*inside, number]) if len(inside) < 2 else inside[1:]
            return sum(inside)
        if shelf not in items or other not in items:
            return None
        if name == "mirror":
            items[shelf] = (items[other] + number) % 17
            return items[shelf]
        if items[shelf] < number % 4:
            return None
        items[shelf] -= number % 4
        items[other] += number % 4
        return items[shelf] * 1_000 + items[other]


class _Call(msgspec.Struct, frozen=True):
    request: Request
    name: str
    arguments: tuple[int, int, int]
    began_ns: int


class _Node:
    """A replica, which leads while it has a `term`."""

    def __init__(self, simulation: AttemptSimulation) -> None:
        self._simulation, code = simulation, simulation.app.code
        self.machine = AppMachine(code, OrderedStore(), PartitionId(code.name), now_ns=lambda: simulation.time_ns)
        self.partition = Partition(self.machine)
        self.attempter = Attempter(self.machine, self.partition.replies, run_s=inf)
        identity = Identity(code.name, 0, simulation.random.randbytes(16), 1)
        self._writer = Writer(self.partition, MemoryLog(), identity, now_ns=lambda: simulation.time_ns)
        self.term = 0
        self._in_flight: tuple[Draft, Proposal | None] | None = None
        self._next: tuple[Proposal, list[bytes]] | None = None
        """The record that is being built, and the ids of its requests."""

    def read(self, records: int) -> None:
        """Apply further records of the log. A leader is deposed by any but its own."""
        partition = self.partition
        for position in range(partition.read_through + 1, len(self._simulation.log) + 1)[:records]:
            if partition.admit(stored := self._simulation.stored_at(position)):
                partition.apply(stored)
                own, self._in_flight = self._in_flight, None
                if own is None or own[0].checksum != stored.link.checksum:
                    self.term, self._next = 0, None
                    self.machine.discard_waiters()
                elif stored.record.kind is Kind.TERM:
                    self.term = stored.record.term
                    partition.recent_writes(self.machine.store, self._simulation.keys_max)

    def open_term(self) -> None:
        """Try to lead."""
        self.read(len(self._simulation.log))
        if not self.term and self._in_flight is None:
            partition = self.partition
            opening = Opening(1, partition.shape, partition.program.rules)
            notes: list[Note] = [opening, partition.own_retention.as_note()]
            self._append(self._writer.draft(Kind.TERM, partition.term + 1, [], notes=notes), None, [])

    def attempt(self, requests: list[Request], time_ns: int) -> Attempts:
        """Run a batch on the applied state."""
        attempts: list[Attempt | None] = [None] * len(requests)
        ticket = Ticket(0, time_ns, 0)
        if (tables := self.machine.tables_for_attempts()) is not None:
            outcomes = self.attempter.run(requests, [None] * len(requests), tables, ticket)
            attempts = [each if isinstance(each, Attempt) else None for each in outcomes]
        return Attempts(attempts, self.partition.applied, ticket, has_checked_ids=True)

    def take(self, batch: AttemptedRequests, time_ns: int) -> bool:
        """Add a batch to the next record, and return True. That may begin on the results of the one in flight."""
        time_ns = max(time_ns, self.partition.time_ns)
        if self._next is None:
            before = self._in_flight and self._in_flight[1]
            if (proposal := before.successor() if before else self.partition.propose(time_ns=time_ns)) is None:
                return False
            self._next = proposal, []
        proposal, ids = self._next
        if not proposal.evaluation.advance(time_ns):
            return False
        add_batch(self.partition, proposal, batch)
        ids += [batch[each].id for each in batch.order]
        return True

    def write(self) -> None:
        """Append the next record, unless one is in flight."""
        if self._next is not None and self._in_flight is None:
            (proposal, ids), self._next = self._next, None
            notes, time_ns = [proposal.note()], proposal.evaluation.time_ns
            draft = self._writer.draft(Kind.BATCH, self.term, proposal.requests, notes=notes, time_ns=time_ns)
            self._append(draft, proposal, ids)

    def _append(self, draft: Draft, proposal: Proposal | None, ids: list[bytes]) -> None:
        simulation, self._in_flight = self._simulation, (draft, proposal)
        simulation.ids[draft.checksum] = ids
        simulation.appends += [draft.payload] * (2 if simulation.strikes(0.2) else 1)


class AttemptSimulation(Harness):
    """One run. `appends` are on their way to the `log`. `ids` has the requests of each record, by its checksum."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.app, self.time_ns = depot_app(), 1_700_000_000 * 10**9
        self.keys_max = self.random.choice([4, 40, 1_000])
        self.log: list[bytes] = []
        self.appends: list[bytes] = []
        self.ids: dict[bytes, list[bytes]] = {}
        self.valid_attempts = 0
        self._calls: dict[bytes, _Call] = {}
        self._batches: list[tuple[list[Request], bytes, int]] = []
        self._nodes = [_Node(self) for _ in range(_NODES)]

    def stored_at(self, position: int) -> Stored:
        """Return a record of the log."""
        return decode_record(Position(position), self.log[position - 1], machine_version_max=VERSION_MAX)

    async def start(self) -> None:
        """Take all steps, each at a later time."""
        for _ in range(_STEPS):
            self.time_ns += _TICK_NS
            self._step()

    def _step(self) -> None:
        random, number = self.random, self.random.randrange(_NODES)
        node, leaders = self._nodes[number], [each for each in self._nodes if each.term]
        weights = {"call": 18, "deliver": 24, "write": 14, "append": 18, "read": 26, "crash": 0.3, "lose": 0.3}
        weights["lead"] = 0.6 if leaders else 12
        match random.choices([*weights], [*weights.values()])[0]:
            case "call":
                self._call(node)
            case "deliver" if self._batches and leaders:
                self._deliver(random.choice(leaders))
            case "write" if leaders:
                random.choice(leaders).write()
            case "append" if self.appends:
                self.log.append(self.appends.pop(random.randrange(len(self.appends))))
            case "read":
                random.choice([node, *leaders]).read(random.choice([1, 2, 50]))
            case "lead":
                node.open_term()
            case "crash":
                self.note(f"node {number} crashes")
                self.counts["crashes"] += 1
                self._nodes[number] = _Node(self)
            case "lose":
                self._promote_standby()

    def _call(self, node: _Node) -> None:
        requests = [self._request() for _ in range(self.random.randint(1, 4))]
        batch = requests, msgspec.msgpack.encode(node.attempt(requests, self.time_ns)), self.time_ns
        self._batches += [batch] * self.random.choices([0, 1, 2], [1, 8, 1])[0]

    def _request(self) -> Request:
        random, calls = self.random, self._calls
        if calls and random.random() < _RETRIES:
            return random.choice([*calls.values()][-random.choice([4, 200]) :]).request
        [name] = random.choices([*_MIX], [*_MIX.values()])
        arguments = random.randrange(_SHELVES), random.randrange(_SHELVES), len(calls)
        json = msgspec.json.encode(dict(zip(("shelf", "other", "number"), arguments, strict=True)))
        request = Request(checksum(json), msgspec.msgpack.encode(self.app.code.commands[name].call_from(json)))
        calls[request.id] = _Call(request, name, arguments, self.time_ns)
        return request

    def _deliver(self, leader: _Node) -> None:
        number = self.random.randrange(len(self._batches))
        requests, encoded, time_ns = self._batches[number]
        batch = AttemptedRequests(requests, msgspec.msgpack.decode(encoded, type=Attempts))
        if leader.take(batch, time_ns):
            del self._batches[number]
            self.valid_attempts += batch.verdicts.count(Verdict.VALID)
            verdicts = [
                f"{self._calls[each.id].name}{self._calls[each.id].arguments} {Verdict(verdict).name.lower()}"
                for each, verdict in zip(requests, batch.verdicts, strict=True)
            ]
            self.note(f"term {leader.term} takes attempts on {batch.sent.head.position}: {', '.join(verdicts)}")

    def _promote_standby(self) -> None:
        """Lose the last records. All nodes start again, and their batches on the lost states stay under way."""
        del self.log[max(0, len(self.log) - self.random.randint(2, 6)) :]
        self.note(f"a standby with {len(self.log)} records is promoted")
        self.counts["lost"] += 1
        self.appends.clear()
        self._nodes = [_Node(self) for _ in range(_NODES)]
        # The new chain has the same positions by the time that these arrive.
        self._batches *= 3

    async def check(self) -> None:
        """Replay the log beside the model, and compare all replicas."""
        partition, model, last_ns = _Node(self).partition, _Model(), 0
        firsts: dict[bytes, object] = {}
        for position in range(1, len(self.log) + 1):
            if not partition.admit(stored := self.stored_at(position)):
                self.counts["skipped"] += 1
                continue
            self.counts["records"] += 1
            logged, replies = stored.record.requests, partition.apply(stored)
            for request_id, entry, reply in zip(self.ids[stored.link.checksum], logged, replies, strict=True):
                call = self._calls[request_id]
                where = f"[{call.name}{call.arguments} at position {position}]"
                if request_id in firsts:
                    if entry.id == request_id or reply != firsts[request_id]:
                        raise Broken(f"a request takes effect once {where}")
                    continue
                firsts[request_id], result = reply, _result_of(cast(bytes, reply))
                if call.name != "stamp":
                    if result != model.run(call.name, *call.arguments):
                        raise Broken(f"each reply is that of a serial run {where}")
                elif result is None or not max(last_ns, call.began_ns) <= result <= stored.record.time_ns:
                    raise Broken(f"the time lies within its call, and never goes back {where}")
                else:
                    last_ns = result
        self.counts["acknowledged"] = len(firsts)
        for node in self._nodes:
            node.read(len(self.log))
            if node.partition.digest() != partition.digest():
                raise Broken("all replicas are equal")


def _result_of(reply: bytes) -> int | None:
    return msgspec.json.decode(value_in(reply), type=int) if reply.startswith(RESULT) else None


def run_attempts(seed: int) -> Passed | Violation:
    """Run and check the simulation of attempts for a seed."""
    return AttemptSimulation(seed).run()
