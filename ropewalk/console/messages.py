"""The stored values, commands, queries and replies of the console's service.

Tokens are never stored: sessions and invitations are identified by their tokens' hashes.

Checked by: tests/console/test_machine.py
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, Literal

import msgspec

from ropewalk.core.refusals import Refused as Refused


class Role(StrEnum):
    """A console user's role: viewers can read, operators can also act, and admins can also invite."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"

    @property
    def may_act(self) -> bool:
        """True if this role may perform operator actions."""
        return self is not Role.VIEWER

    def outranks(self, other: Role) -> bool:
        """Return True if this role may do more than another."""
        return [*Role].index(self) > [*Role].index(other)


# What is kept.


class User(msgspec.Struct, frozen=True, tag=True):
    """A console user. `sessions` holds the token hashes of the user's signed-in browsers."""

    name: str
    role: Role
    invited_by: str
    invited_ns: int
    seen_ns: int = 0
    sessions: tuple[str, ...] = ()


class Invitation(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A single-use sign-in link: the invited user's name, the expiry time, and a higher role that its use grants."""

    name: str
    until_ns: int
    promotion: Role | None = None


class Session(msgspec.Struct, frozen=True, tag=True):
    """A browser's login session: the user's name, and the expiry time."""

    name: str
    until_ns: int


MAY_HAVE_BEEN_DONE: Final = "It may have been done:"
"""The stored prefix of the result of an action whose outcome is unknown. Earlier releases stored it too."""


class Action(msgspec.Struct, frozen=True, tag=True):
    """A recorded operator action and its reason. `result` is empty until it is known.

    `has_failed` means that it was refused, or that its outcome is unknown.
    """

    number: int
    time_ns: int
    who: str
    what: str
    subject: str
    why: str
    result: str = ""
    has_failed: bool = False
    link: str = ""

    @property
    def outcome(self) -> Literal["done", "refused", "not known"]:
        """The action's outcome: done, refused or not known."""
        if not self.result or (self.has_failed and self.result.startswith(MAY_HAVE_BEEN_DONE)):
            return "not known"
        return "refused" if self.has_failed else "done"


class Change(msgspec.Struct, frozen=True, tag=True):
    """An observed change in the cluster, such as a node stopping or a new leader."""

    time_ns: int
    told: str
    link: str = ""


class SeenNode(msgspec.Struct, frozen=True):
    """A node that has responded before. `silent_ns` is when it stopped responding, or 0."""

    url: str = ""
    is_drained: bool = False
    silent_ns: int = 0


class Seen(msgspec.Struct, frozen=True, tag=True):
    """The last observed state of the cluster: its nodes, and the leader of each partition."""

    nodes: Mapping[str, SeenNode] = {}
    leads: Mapping[str, str] = {}


class Numbers(msgspec.Struct, frozen=True, tag=True):
    """The sequence numbers of the latest operator action and the latest cluster change."""

    actions: int = 0
    changes: int = 0


class Key(msgspec.Struct, frozen=True, tag=True):
    """The stored entry that maps an idempotency key to the number of its action."""

    number: int


Value = User | Invitation | Session | Action | Change | Seen | Numbers | Key


# Commands.


class Invite(msgspec.Struct, frozen=True, tag=True):
    """Invite a user to sign in with a link. A lower role applies at once, and a higher one when the link is used.

    `session` is the inviting admin's session. `by` names a caller who used the node's local key, or is verified.
    """

    invitation: str
    name: str
    role: Role
    by: str = ""
    session: str = ""


class SignIn(msgspec.Struct, frozen=True, tag=True):
    """Redeem a single-use invitation, and start a session."""

    invitation: str
    session: str


class SignOut(msgspec.Struct, frozen=True, tag=True):
    """End a session."""

    session: str


class Remove(msgspec.Struct, frozen=True, tag=True):
    """Remove a user, and end all sessions of that user. `by` and `session` are as in `Invite`."""

    name: str
    by: str = ""
    session: str = ""


class Begin(msgspec.Struct, frozen=True, tag=True):
    """Record an action before it runs. The session identifies the user, whose role must allow it."""

    key: str
    session: str
    what: str
    subject: str
    why: str
    link: str = ""


class BeginAs(Begin, frozen=True, tag=True, kw_only=True):
    """A `Begin` by the verified caller `by`, under access control. A session, if it has one, is checked again."""

    by: str


class End(msgspec.Struct, frozen=True, tag=True):
    """Record an action's result."""

    key: str
    result: str
    has_failed: bool = False


class Tell(msgspec.Struct, frozen=True, tag=True):
    """Record the cluster's current state, and descriptions of what has changed."""

    seen: Seen
    changes: Sequence[str] = ()


class Restore(msgspec.Struct, frozen=True, tag=True):
    """Add users and actions from a backup."""

    users: Sequence[User] = ()
    actions: Sequence[Action] = ()


Command = Invite | SignIn | SignOut | Remove | Begin | BeginAs | End | Tell | Restore


# Queries.


class GetVisitor(msgspec.Struct, frozen=True, tag=True):
    """Get the user who owns a session."""

    session: str
    now_ns: int


class ListUsers(msgspec.Struct, frozen=True, tag=True):
    """List all users, each with the sessions that are valid at `now_ns`."""

    now_ns: int = 0


class ListActions(msgspec.Struct, frozen=True, tag=True):
    """List actions, newest first. If `after` is not 0, list only those with lower numbers."""

    after: int = 0
    limit: int = 100


class GetAction(msgspec.Struct, frozen=True, tag=True):
    """Get the action with this idempotency key, including its result."""

    key: str


class ListChanges(msgspec.Struct, frozen=True, tag=True):
    """List the most recent cluster changes since `since_ns`."""

    since_ns: int
    limit: int = 20


class GetSeen(msgspec.Struct, frozen=True, tag=True):
    """Get the last observed state of the cluster."""


Query = GetVisitor | ListUsers | ListActions | GetAction | ListChanges | GetSeen


# Answers.


class Visitor(msgspec.Struct, frozen=True, tag=True):
    """A signed-in user's name and role."""

    name: str
    role: Role


class Begun(msgspec.Struct, frozen=True, tag=True):
    """The reply to `Begin`: the action for the idempotency key. `is_new` is False for a duplicate."""

    action: Action
    is_new: bool


class Done(msgspec.Struct, frozen=True, tag=True):
    """The reply that confirms that a command was applied."""


Reply = Visitor | Begun | Done | Refused
