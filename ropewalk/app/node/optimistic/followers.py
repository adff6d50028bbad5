"""A cluster's senders: each follower runs the commands that it receives on its own replica.

Promise:    a follower whose code, Python or packages differ from the leader's only forwards. So does one in a
            migration, split, purge or restore. A distant one reserves no time, and its backlog holds no calls back.
Checked by: tests/app/node/optimistic/test_followers.py
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from math import inf
from typing import Final, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.dispatcher import start_task
from ropewalk.app.node.optimistic.attempts import Attempter
from ropewalk.app.node.optimistic.forwarding import AttemptingPartition
from ropewalk.app.node.optimistic.messages import Verdict
from ropewalk.app.node.optimistic.sequencing import sequencer
from ropewalk.app.node.optimistic.server import AttemptServer
from ropewalk.app.state_machine.deploys.release_name import installation_checksum
from ropewalk.app.state_machine.execution.evaluation import Tables
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.chain import Head
from ropewalk.core.limits import SLOW_APPEND_S
from ropewalk.errors import RopewalkError
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import ServiceHandle

_DISTANT_S: Final = SLOW_APPEND_S
"""The shortest round trip from which a follower's reservations would hold the other calls for too long."""

_PROBE_S: Final = 0.1
"""How often a busy follower that seems distant measures its round trip again."""


class FollowerOffloading:
    """An app's `runtime.calls.offloading.Offloading` in a cluster."""

    sequencer = staticmethod(sequencer)

    def __init__(self, code: Registry) -> None:
        self._code = code

    @cached_property
    def installation(self) -> bytes:
        """The checksum of this process's code. It is taken at the start, before a deploy can replace any file."""
        return installation_checksum(self._code)

    def remote_partition(
        self, log_name: str, transport: RpcTransport, replica: Callable[[], LocalPartition | None], worker: int
    ) -> RemotePartition:
        """Return a follower's handle on the leader."""
        del worker
        return FollowerPartition(log_name, transport, replica, self.installation)

    def rpc_server(self, partition: LocalPartition, services: Mapping[str, ServiceHandle]) -> RpcServer:
        """Return the leader's end of the RPC."""
        return AttemptServer(partition, services, self.installation)


class FollowerPartition(AttemptingPartition):
    """The handle of a leader on another node. `replica` returns this process's replica, or None."""

    calls_min = 4

    def __init__(
        self,
        log_name: str,
        transport: RpcTransport,
        replica: Callable[[], LocalPartition | None],
        installation: bytes,
    ) -> None:
        super().__init__(log_name, transport)
        self._replica, self._installation = replica, installation
        self._own_attempter: Attempter | None = None
        self._equal_leader: bytes | None = None
        """The id of the last leader that had this process's code."""
        self._round_trip_s, self._probed_s = inf, -inf
        """The shortest round trip to that leader, and when it was last measured for its own sake."""

    def _decoded(self, response: bytes) -> wire.LeaderResponse:
        answer = super()._decoded(response)
        if answer.leader != self._equal_leader and answer.attempts_from == self._installation:
            self._equal_leader, self._round_trip_s = answer.leader, inf
        return answer

    def _attempter(self) -> Attempter | Verdict:
        if (replica := self._replica()) is None or replica.has_ended:
            # It would keep a dropped replica in memory.
            self._own_attempter = None
            return Verdict.NO_COPY
        if self._equal_leader != self._leader:
            return Verdict.RELEASE
        partition = replica.partition
        machine = cast(AppMachine, partition.machine)
        if partition.is_rewriting or machine.tables_for_attempts() is None:
            # The schema has a checksum of each command, with the constants that it reads.
            differs = machine.deployment.is_stored and machine.deployment.layout()[0] is not machine.schema
            return Verdict.RELEASE if differs else Verdict.SCHEMA
        if self._own_attempter is None or self._own_attempter.machine is not machine:
            self._own_attempter = Attempter(machine, partition.replies)
        return self._own_attempter

    def _state(self, attempter: Attempter) -> tuple[Head, Tables] | None:
        if attempter is not self._attempter():
            return None
        return cast(LocalPartition, self._replica()).partition.applied, attempter.machine.deployment.layout()[1]

    # The distance.

    def _is_distant(self) -> bool:
        if self._round_trip_s < _DISTANT_S:
            return False
        if self._loop.time() >= self._probed_s + _PROBE_S:
            self._probed_s = self._loop.time()
            self._request(wire.encode(wire.Ping()), self._leader, self._timed(self._leader), start_task)
        return True

    async def _find_leader(self, logs: Sequence[str] = (), **limits: float) -> wire.LeaderResponse:
        began_s = self._loop.time()
        answer = await super()._find_leader(logs, **limits)
        self._note_round_trip(answer.leader, began_s)
        return answer

    def _timed(self, leader: bytes) -> Callable[[bytes | RopewalkError], None]:
        began_s = self._loop.time()

        def receive(response: bytes | RopewalkError) -> None:
            if isinstance(response, bytes):
                self._note_round_trip(leader, began_s)

        return receive

    def _note_round_trip(self, leader: bytes, began_s: float) -> None:
        if leader == self._equal_leader:
            self._round_trip_s = min(self._round_trip_s, self._loop.time() - began_s)
