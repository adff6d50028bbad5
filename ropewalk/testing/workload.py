"""The workload protocols of a simulation: a service's machine, its clients' requests, and its oracle.

Checked by: tests/testing/simulation/test_single_partition.py, test_multi_partition.py
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Protocol, runtime_checkable

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Batch, Machine, Received, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.ports.segment_store import SegmentStore


class Oracle(Protocol):
    """A second, simple implementation of a machine, which sees every valid record in order."""

    def expect(self, batch: Batch) -> Sequence[bytes]:
        """Return the expected reply to each of the batch's messages and requests, which are deduplicated."""
        ...

    def check(self, machine: Machine) -> None:
        """Raise Bug if the machine's observable state differs from the oracle's."""
        ...


class Workload(Protocol):
    """One service under test. All randomness must come from the given `Random`."""

    @property
    def name(self) -> str:
        """The workload's name on the command line."""
        ...

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        """Return a new machine, with limits small enough to be reached."""
        ...

    def opening(self) -> Sequence[Request]:
        """Return the setup requests, which run once before all others."""
        ...

    def request(self, random: Random) -> Request:
        """Return a random request. Use few keys and tight limits, so that requests conflict."""
        ...

    def query(self, random: Random) -> bytes:
        """Return a random query."""
        ...

    def judge(self) -> Oracle | None:
        """Return a new oracle, or None to rely on the machine's own check and its replicas."""
        ...


Asked = tuple[str, Request]
"""A partition's log name, and a request for that partition."""


class Cut(msgspec.Struct, frozen=True):
    """A consistent cut of a multi-partition simulation: every received message was also sent.

    `machines` are keyed by log name. `on_the_way` are the messages in flight. At rest there are none, and nothing
    will happen for the workload's `quiet_s`.
    """

    machines: Mapping[str, Machine]
    on_the_way: Sequence[Received]
    is_at_rest: bool = False

    def read(self, log: str, query: object) -> Any:
        """Query a partition's machine, and return the decoded response."""
        return msgspec.msgpack.decode(self.machines[log].read(encode_value(query)))


class Course(msgspec.Struct, frozen=True):
    """A simulation's load: its number of clients, and the requests of each.

    With `is_calm` there are no faults, and one leader per partition. Without `has_links`, messages stay in their
    outboxes.
    """

    clients: int = 6
    requests_each: int = 20
    is_calm: bool = False
    has_links: bool = True


@runtime_checkable
class LetsTimePass(Protocol):
    """A workload with long timers: time skips to the next timer after some requests, and at the end."""

    def waits_after(self, request: Request) -> bool:
        """Return True if time should skip to the next timer after this request."""
        ...


@runtime_checkable
class HasWorkers(Protocol):
    """A workload with external workers, which do the tasks that a service lists until none is left.

    `tasks` are the (log name, query) pairs that list them.
    """

    tasks: Sequence[tuple[str, bytes]]

    def work(self, answer: bytes) -> Sequence[Asked]:
        """Do the tasks in a partition's response, and return the workers' resulting requests."""
        ...


class PartitionedWorkload(Protocol):
    """Several partitions under test, of one or more services, with their joint invariants.

    After `quiet_s` seconds without activity nothing more will happen: no relevant timer is longer.
    """

    places: Sequence[PartitionId]
    quiet_s: float

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        """Return a new machine, with limits small enough to be reached."""
        ...

    def opening(self) -> Sequence[Asked]:
        """Return the setup requests, which run once before all others."""
        ...

    def request(self, random: Random) -> Asked:
        """Return a random request, with its partition's log name."""
        ...

    def query(self, random: Random) -> tuple[str, bytes]:
        """Return a partition's log name and a random query for it."""
        ...

    def judge(self, place: PartitionId) -> Oracle | None:
        """Return a new oracle for a partition, or None to rely on the machine's own check and its replicas."""
        ...

    def check(self, cut: Cut) -> None:
        """Raise Bug if an observable invariant across the partitions is violated."""
        ...
