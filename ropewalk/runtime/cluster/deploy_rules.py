"""The questions that a cluster asks an app about its code, whose data has a stored schema."""

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from enum import Enum, auto
from typing import Final, Protocol

from ropewalk.core.partition import Partition
from ropewalk.core.pausable import Pausable
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.storage.ports.engine import Engine

IS_BACKGROUND: Final = ContextVar("ropewalk_is_background", default=False)
"""True in a node's own jobs. Their calls are not traffic, and make no release lead."""


class RemoteCheck(Enum):
    """The result of checking a node's code against a partition of which it has no replica."""

    SAME_CODE = auto()
    FITS = auto()
    NEEDS_COPY = auto()
    """The change can fail on a row."""
    NO_ANSWER = auto()


class ForwardedCall(Protocol):
    """A command or query on its way to a leader that may run another release."""

    stamped: bytes
    """The encoded call, with the types of its caller."""

    def for_old_code(self, *, must_fit: bool = False) -> bytes | None:
        """Return the call for the old release, or None if that can't run it, or with `must_fit` might not."""
        ...

    def from_old_code(self, answer: bytes) -> bytes | None:
        """Return the old release's answer for the caller, or None if it has declined the call."""
        ...


class Forwarding(Protocol):
    """A process's view of the calls that it forwards while releases overlap."""

    @property
    def stays_behind(self) -> bool:
        """True if the old release is to run all calls that it can, since this one's migration is final."""
        ...

    async def compare_with(self, partitions: Sequence[PlacedPartition]) -> None:
        """Read the leading release's schema. Raises NotAccepted if that needs a leader, and none answers."""
        ...

    def command(self, encoded: bytes) -> ForwardedCall | None:
        """Return a command's call, or None if it is to be forwarded as it is."""
        ...

    def query(self, encoded: bytes) -> ForwardedCall | None:
        """Return a query's call, or None unless it is one of the app's own."""
        ...


class DeployRules(Protocol):
    """One release of an app."""

    @property
    def schema(self) -> str:
        """A checksum of its tables, indexes and migrations, and with `lead_on_traffic` of its code."""
        ...

    @property
    def leads_on_traffic(self) -> bool:
        """The node's option `lead_on_traffic`."""
        ...

    def forwarding(self) -> Forwarding:
        """Return a new `Forwarding`."""
        ...

    @property
    def checks_all_rows(self) -> bool:
        """False if the operator has chosen to check only a sample at a start."""
        ...

    def is_stored(self, replica: Partition) -> bool:
        """Return True if a replica's data has a schema, and this code would leave that as it is."""
        ...

    def is_ahead(self, replica: Partition) -> bool:
        """Return True if this code has a migration that a replica's data has not begun."""
        ...

    async def check_remotely(self, leader: RemotePartition) -> RemoteCheck:
        """Check this code against a leader's stored schema. Raises Rejected if it must not start."""
        ...

    async def absent_partitions(self, replicas: Mapping[str, Partition], engine: Engine) -> Mapping[str, Partition]:
        """Return private copies of the partitions that `refusal` needs besides a node's running replicas."""
        ...

    def refusal(self, replicas: Mapping[str, Partition]) -> Pausable[str]:
        """Return why a fresh start on a node's running replicas would be refused, or an empty text."""
        ...


DEPLOY_RULES: Final = ExtensionKey[DeployRules | None]("ropewalk.deploy_rules", default=None)
"""An app's rules. They apply to its companions too."""
