"""The stored state of the coordination service, keyed by kind and name, as in `lock:orders/42`.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/locks/test_machine.py
"""

from typing import Final

import msgspec

from ropewalk.coordination.locks.limits import NAME_BYTES_MAX
from ropewalk.coordination.locks.messages import Kind, Limit, Refused
from ropewalk.errors import invalid

NUMBERS: Final = "numbers"
"""The key of the partition's sequence, which numbers every grant, version and session."""

LISTENER_MARK: Final = "#"
"""The separator between a claim's key and a waiting session's id in an event's subject."""


class Session(msgspec.Struct, frozen=True, tag=True):
    """A client's session, which expires at `expires_ns` unless it is kept alive.

    `opened` is its sequence number, by which its timer identifies it. Unless `lasts` is set, it ends with its last
    claim. `claims` are the keys that it holds or waits for, in request order.
    """

    ttl_ms: int
    expires_ns: int
    opened: int
    lasts: bool
    claims: tuple[str, ...] = ()


class Expired(msgspec.Struct, frozen=True, tag=True):
    """A tombstone for an expired session, so that a client that uses its id gets `session_expired`."""


class Claim(msgspec.Struct, frozen=True):
    """A session's claim. `token` is 0 while it waits.

    `permits` is the gate's permit count as the session gave it, and `since_ns` is when the claim was granted. Both
    are 0 in claims stored by older releases.
    """

    session: str
    takes: int
    value: str = ""
    token: int = 0
    permits: int = 0
    since_ns: int = 0


class Gate(msgspec.Struct, frozen=True, tag=True):
    """A lock, semaphore or election that is in use: its permit count, its holders and its queue.

    `is_set` means that an operator set the count, which overrides the count that clients give.
    """

    permits: int
    held: tuple[Claim, ...] = ()
    queue: tuple[Claim, ...] = ()
    is_set: bool = False

    @property
    def free(self) -> int:
        """The number of permits that are not held."""
        return self.permits - sum([claim.takes for claim in self.held])

    def differs(self, permits: int) -> bool:
        """Return True if a claim gives a conflicting permit count, and so must wait until no permit is held."""
        return not self.is_set and permits not in (0, self.permits)

    def admits(self, claim: Claim) -> bool:
        """Return True if `claim`, as the first in the queue, can be granted now."""
        return not self.held if self.differs(claim.permits) else claim.takes <= self.free


class Counter(msgspec.Struct, frozen=True, tag=True):
    """A stored counter. Counters with the value 0 are not stored."""

    value: int


class Setting(msgspec.Struct, frozen=True, tag=True):
    """A configuration key's value and version. If `session` is set, the key is deleted when that ends."""

    value: str
    version: int
    session: str = ""


class Numbers(msgspec.Struct, frozen=True, tag=True):
    """The last sequence number issued. Numbers are never reused, even after deletions."""

    last: int


Value = Session | Expired | Gate | Limit | Counter | Setting | Numbers


def space_of(name: str) -> str:
    """Return a name's namespace: its first segment, which determines its partition.

    Raises Rejected if the name is not a string.
    """
    try:
        return name.partition("/")[0]
    except AttributeError, TypeError:
        raise invalid("name", name, "a text") from None


def home_of(key: str) -> str:
    """Return the namespace of a state key."""
    return space_of(key.partition(":")[2].partition(LISTENER_MARK)[0])


def claim_key(kind: Kind, name: str) -> str:
    """Return the state key of a claim."""
    return f"{kind}:{name}"


def limit_key(name: str) -> str:
    """Return the state key of the limit that an operator has set on a semaphore."""
    return f"limit:{name}"


def session_key(space: str, session: str) -> str:
    """Return the state key of a session."""
    return f"session:{space}{LISTENER_MARK}{session}"


def subject_of(key: str, session: str) -> str:
    """Return the event subject on which a session is notified about its claim."""
    return f"{key}{LISTENER_MARK}{session}"


def name_refused(name: str) -> Refused | None:
    """Return a refusal if a name is invalid, else None."""
    if not name or len(name.encode()) > NAME_BYTES_MAX:
        return Refused("bad_name")
    if not name.isprintable() or LISTENER_MARK in name or not space_of(name):
        return Refused("bad_name")
    return None


def space_refused(space: str) -> Refused | None:
    """Return a refusal if a namespace is invalid, else None."""
    if "/" in space:
        return Refused("bad_name")
    return name_refused(space)


def session_refused(session: str) -> Refused | None:
    """Return a refusal if a session id is invalid, else None."""
    if session and session.isprintable() and len(session.encode()) <= NAME_BYTES_MAX:
        return None
    return Refused("bad_session")
