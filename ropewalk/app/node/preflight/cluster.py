"""An app's answers to its cluster during a deploy: see `runtime.cluster.deploy_rules`.

Checked by: tests/app/state_machine/deploys/test_overlapping_deploys.py
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.node.preflight.check import StoredApp, refusals
from ropewalk.app.node.preflight.excerpts import Excerpt, NeedsCopy, excerpt_of
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.app.state_machine.deploys.forwarded_calls import AppForwarding
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.codec import checksum
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.pausable import Pausable, run_to_end
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.cluster.deploy_rules import RemoteCheck
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.ports.engine import Engine

if TYPE_CHECKING:
    from ropewalk.coordination.jobs.machine import JobMachine

_ANSWER_S: Final = 5.0
"""How long a start waits for a busy leader."""

_SCHEMA_S: Final = 1.0
"""How long a step of a rollout does."""


class AppDeployRules:
    """The `DeployRules` of an app's code."""

    def __init__(self, code: Registry) -> None:
        self._code = code

    @property
    def schema(self) -> str:
        """A checksum of the tables, indexes and migrations, and with `lead_on_traffic` of the node's apps' code."""
        code = self._code
        if not code.leads_on_traffic:
            return code.schema_version.id
        # The name also covers helpers and constants, in which a fix may be.
        apps = [each.release + each.meters.release.encode() for _, each in sorted(code.colocated.items())]
        return checksum(code.release, *apps).hex()

    @property
    def leads_on_traffic(self) -> bool:
        """The node's option `lead_on_traffic`."""
        return self._code.leads_on_traffic

    def forwarding(self) -> AppForwarding:
        """Return a new `Forwarding`."""
        return AppForwarding(self._code, _newest_schema)

    @property
    def checks_all_rows(self) -> bool:
        """False with `--check-rows sample`."""
        return self._code.checks_all_rows

    def is_stored(self, replica: Partition) -> bool:
        """Return True if a replica's data has a schema, and this code would leave that as it is."""
        try:
            return cast(AppMachine, replica.machine).deployment.is_stored
        except RopewalkError:
            # Damaged data must not take the cluster's membership down with it.
            return False

    def is_ahead(self, replica: Partition) -> bool:
        """Return True if this code has a migration that a replica's data has not begun."""
        schema = cast(AppMachine, replica.machine).schema
        return bool(schema.history) and self._code.chain.number > schema.migration

    async def check_remotely(self, leader: RemotePartition) -> RemoteCheck:
        """Check this code against a leader's stored schema. Raises Rejected if it must not start."""
        code = self._code
        if not await _is_led(leader):
            return RemoteCheck.NO_ANSWER
        try:
            excerpt = await _EXCERPT.of(leader, code.release, deadline_s=_ANSWER_S)
        except NotAccepted:
            return RemoteCheck.NO_ANSWER
        if excerpt is None:
            return RemoteCheck.SAME_CODE
        place = PartitionId(code.name, excerpt.partition, excerpt.partitions)
        try:
            run_to_end(deploy_checks.check_start(excerpt.schema, code, excerpt, place))
        except NeedsCopy:
            return RemoteCheck.NEEDS_COPY
        return RemoteCheck.FITS

    async def absent_partitions(self, replicas: Mapping[str, Partition], engine: Engine) -> Mapping[str, Partition]:
        """Return private copies of the partitions that `refusal` needs besides a node's running replicas."""
        own = [each for each in replicas.values() if _is_active_app(each) and each.machine.name == self._code.name]
        if not any(cast(AppMachine, each.machine).has_stored_jobs for each in own):
            return {}
        from ropewalk.app.node.preflight.jobs import absent_journal_partitions, absent_queue_partitions

        queue = await absent_queue_partitions(self._code, own, replicas, engine)
        return queue | await absent_journal_partitions(self._code, own, replicas, engine)

    def refusal(self, replicas: Mapping[str, Partition]) -> Pausable[str]:
        """Return why a fresh start on a node's running replicas would be refused, or an empty text."""
        code = self._code
        apps = [each for each in replicas.values() if _is_active_app(each)]
        own = [each for each in apps if each.machine.name == code.name]
        if not own:
            return ""
        queue = [each for each in replicas.values() if each.machine.name == f"{code.name}-jobs"]
        journal = [each.machine for each in replicas.values() if each.machine.name == f"{code.name}-workflows"]
        stored = StoredApp(
            [cast(AppMachine, each.machine) for each in own],
            own,
            [cast("JobMachine", each.machine) for each in queue] or None,
            journal or None,
            [each for each in apps if each not in own],
            queue,
        )
        reasons = yield from refusals(code, stored)
        return " ".join(reasons)


async def _newest_schema(partitions: Sequence[PlacedPartition]) -> Schema:
    replicas = [each.local.partition for each in partitions if each.local is not None]
    if schemas := [cast(AppMachine, each.machine).schema for each in replicas if _is_active_app(each)]:
        return max(schemas, key=lambda each: each.migration)
    excerpt = await _EXCERPT.of(partitions[0].remote, b"", deadline_s=_SCHEMA_S)
    return Schema() if excerpt is None else excerpt.schema


def _is_active_app(replica: Partition) -> bool:
    return isinstance(replica.machine, AppMachine) and not replica.machine.topology.is_dormant


async def _is_led(leader: RemotePartition) -> bool:
    """Return False at once if a partition has no leader, as when a whole cluster starts."""
    try:
        await leader.ping()
    except (NotAccepted, OutcomeUnknown) as error:
        return not isinstance(error, Unreachable)
    return True


async def _excerpt(replica: LocalPartition, release: bytes) -> Excerpt | None:
    machine = cast(AppMachine, replica.partition.machine)
    return None if machine.code.release == release or machine.topology.is_dormant else excerpt_of(machine)


_EXCERPT: Final[Inspection[bytes, Excerpt | None]] = Inspection(
    "app.excerpt", _excerpt, question=bytes, result=Excerpt | None
)
