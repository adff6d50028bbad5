"""State, commands, queries and replies of the webhook delivery machine.

An *endpoint* is where events are sent. Its *progress* is a cursor for each log that is followed, and what could not
be delivered: messages that *wait* for a further attempt, and *dead letters* that only an operator tries again.

Pure:       no I/O, clock or randomness.
Checked by: tests/events/webhooks/test_machine.py
"""

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from ropewalk.core.refusals import Refused as Refused
from ropewalk.events.webhooks.limits import IN_FLIGHT_DEFAULT

# What is kept.


class Endpoint(msgspec.Struct, frozen=True, tag=True):
    """A webhook destination, with the event `kinds` (empty for all) and `subject_prefix` that it receives.

    `secrets` sign every message, newest first. `disabled_because` is empty while the endpoint is enabled. With
    `is_plain`, a message is only the event's data, as JSON, and the X-Event-Type header carries the event's kind.
    """

    endpoint: str
    url: str
    secrets: tuple[str, ...]
    kinds: tuple[str, ...] = ()
    subject_prefix: str = ""
    in_flight: int = IN_FLIGHT_DEFAULT
    disabled_because: str = ""
    is_plain: bool = False

    def takes(self, kind: str, subject: str) -> bool:
        """Return True if an event matches the endpoint's filter."""
        return (not self.kinds or kind in self.kinds) and subject.startswith(self.subject_prefix)


class Failed(msgspec.Struct, frozen=True):
    """A message that could not be delivered. `body_bytes` is 0 if version 1 or 2 found it too large to store.

    `not_before_ns` is the time until which its receiver asked to wait. Older releases did not store it.
    """

    event_id: str
    kind: str
    subject: str
    attempts: int
    first_ns: int
    due_ns: int
    why: str
    body_bytes: int
    not_before_ns: int = 0


class Progress(msgspec.Struct, frozen=True, tag=True):
    """An endpoint's progress: the last finished event of each log, and its failed messages.

    `missed` counts events that were no longer retained when their turn came. `replays` counts the rewinds.
    """

    after: Mapping[str, int]
    waiting: tuple[Failed, ...] = ()
    dead: tuple[Failed, ...] = ()
    delivered: int = 0
    missed: int = 0
    taken_ns: int = 0
    replays: int = 0


class Message(msgspec.Struct, frozen=True, tag=True):
    """The stored body of a failed webhook message, which awaits a retry or is a dead letter."""

    body: bytes


class Index(msgspec.Struct, frozen=True, tag=True):
    """The ids of all endpoints, in the order in which they were added."""

    endpoints: tuple[str, ...] = ()


class Supply(msgspec.Struct, frozen=True, tag=True):
    """Non-deterministic inputs for the next command: a random id and secret, and each log's retained range.

    `endpoint` and `secret` are used if the operator gave none. `oldest` and `last` are event numbers by log. `again`
    counts the messages that a `Replay` will resend.

    It precedes its command in the same record, and is not part of it. So a retry is an identical command, and gets
    the original reply with the original secret.
    """

    endpoint: str = ""
    secret: str = ""
    oldest: Mapping[str, int] = {}
    last: Mapping[str, int] = {}
    again: int | None = None


class SealedSupply(Supply, frozen=True, tag=True):
    """A `Supply` under access control, where its secret and those of the next command are sealed.

    Releases that don't know sealed secrets can't read it, so they don't apply that command with another result.
    """


Value = Endpoint | Progress | Message | Index | Supply | SealedSupply

# What an operator says.


class Begin(StrEnum):
    """Where an endpoint starts in logs for which no event number is given."""

    FIRST = "first"
    OLDEST = "oldest"
    NEXT = "next"


class AddEndpoint(msgspec.Struct, frozen=True, tag=True):
    """Add an endpoint.

    It starts after the event that `after` gives for a log, and at `begin` in other logs. A missing id or secret is
    taken from the `Supply`.
    """

    endpoint: Endpoint
    after: Mapping[str, int] = {}
    begin: Begin = Begin.FIRST


class Replay(msgspec.Struct, frozen=True, tag=True):
    """Resend the events after the numbers in `after`, for the logs named there."""

    endpoint: str
    after: Mapping[str, int]


class ChangeEndpoint(msgspec.Struct, frozen=True, tag=True):
    """Change the given settings of an endpoint, and keep the others."""

    endpoint: str
    url: str | None = None
    kinds: tuple[str, ...] | None = None
    subject_prefix: str | None = None
    in_flight: int | None = None


class SwitchEndpoint(msgspec.Struct, frozen=True, tag=True):
    """Disable an endpoint for a reason or, if the reason is empty, enable it from where it stopped."""

    endpoint: str
    disabled_because: str = ""


class RotateSecret(msgspec.Struct, frozen=True, tag=True):
    """Sign with a new secret, and with the previous one too for `keep_s` seconds.

    An empty `secret` is generated.
    """

    endpoint: str
    secret: str
    keep_s: int


class RemoveEndpoint(msgspec.Struct, frozen=True, tag=True):
    """Delete an endpoint and its failed messages."""

    endpoint: str


class Retry(msgspec.Struct, frozen=True, tag=True):
    """Retry the named dead letters, or all, now and with a fresh schedule.

    `waiting` includes waiting messages.
    """

    endpoint: str
    event_ids: tuple[str, ...] | None = None
    waiting: bool = False


class Drop(msgspec.Struct, frozen=True, tag=True):
    """Delete the named dead letters, or all."""

    endpoint: str
    event_ids: tuple[str, ...] | None = None


# What the sender says, and what the machine says to itself.


class Attempt(msgspec.Struct, frozen=True):
    """A failed delivery attempt. The first attempt carries `body`, or names the `upload` that has a large one.

    The next pause is extended by `jitter_percent`, which the sender draws, and is at least `retry_after_s`. An
    attempt with `is_early` was made before the message was due: it is not counted, and can only postpone the next
    one.
    """

    event_id: str
    kind: str
    subject: str
    attempts: int
    why: str
    jitter_percent: int
    retry_after_s: int = 0
    body: bytes = b""
    is_early: bool = False
    upload: str = ""


class UploadPart(msgspec.Struct, frozen=True, tag=True):
    """Store the part of a large body that begins at `start`, for the `Attempt` that follows."""

    upload: str
    start: int
    content: bytes


class ForgetUpload(msgspec.Struct, frozen=True, tag=True):
    """Timer that removes an upload whose sender stopped before it recorded the attempt."""

    upload: str


class Record(msgspec.Struct, frozen=True, tag=True):
    """Delivery outcomes since the last record: cursors, the delivered count, failures and successful retries.

    The cursors apply only if `replays` matches, that is, if the endpoint was not rewound meanwhile.
    """

    endpoint: str
    after: Mapping[str, int] = {}
    delivered: int = 0
    failed: tuple[Attempt, ...] = ()
    settled: tuple[str, ...] = ()
    missed: int = 0
    is_gone: bool = False
    replays: int = 0


class Recover(msgspec.Struct, frozen=True, tag=True):
    """Retry all waiting messages now. Only logs of older releases contain this."""

    endpoint: str


class ForgetSecret(msgspec.Struct, frozen=True, tag=True):
    """Timer that removes an old secret at the end of its grace period."""

    endpoint: str
    secret: str


ToEndpoint = (
    Replay
    | ChangeEndpoint
    | SwitchEndpoint
    | RotateSecret
    | RemoveEndpoint
    | Retry
    | Drop
    | Record
    | Recover
    | ForgetSecret
)
Command = Supply | SealedSupply | AddEndpoint | UploadPart | ToEndpoint

# What is asked and answered.


class ListEndpoints(msgspec.Struct, frozen=True, tag=True):
    """List all webhook endpoints with their delivery progress."""


class State(msgspec.Struct, frozen=True):
    """A webhook endpoint with its delivery progress."""

    endpoint: Endpoint
    progress: Progress


class Done(msgspec.Struct, frozen=True, tag=True):
    """Success, with the number of messages affected."""

    count: int = 0


class Recorded(msgspec.Struct, frozen=True, tag=True):
    """The reply to `Record`: the waiting messages, the dead letter count, and how many more may fail."""

    waiting: tuple[Failed, ...]
    dead: int
    room: int


Reply = Endpoint | Refused | Done | Recorded
