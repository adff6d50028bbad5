"""The gossip wire format: a datagram has one message, and as many rumours as fit.

A rumour is about one member and carries its incarnation, a number that only that member raises. The higher
incarnation wins. Within one incarnation, suspected beats alive, and left beats both. So a suspected member refutes by
raising its incarnation.

Datagrams are MessagePack arrays. A newer release may append fields, and add rumours that this one ignores.

Promise:    `read` and `read_rumour` return None for whatever bytes they can't read, and never raise.
Checked by: tests/net/gossip/test_messages.py
"""

from collections.abc import Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import Annotated, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.net.gossip.limits import NAME_BYTES_MAX, RECORD_BYTES_MAX

Address = tuple[str, int]
"""A host and port, in the form that sockets take."""

Name = Annotated[str, msgspec.Meta(pattern=rf"^[!-~]{{1,{NAME_BYTES_MAX}}}\Z")]
Number = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
_Port = Annotated[int, msgspec.Meta(ge=1, le=65_535)]


class Member(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A member's own record. `host` is an IP address, since a name would need a lookup for each send."""

    name: Name
    incarnation: Number
    host: str
    port: _Port
    url: str = ""
    services: tuple[str, ...] = ()
    version: str = ""

    def __post_init__(self) -> None:
        ip_address(self.host)

    @property
    def address(self) -> Address:
        """The UDP address at which the member receives datagrams."""
        return self.host, self.port


class Suspected(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A rumour that a member is not responding, with the members that accuse it."""

    name: Name
    incarnation: Number
    accusers: tuple[Name, ...]


class Left(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A rumour that a member has left gracefully."""

    name: Name
    incarnation: Number


Rumour = Member | Suspected | Left


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A liveness probe. Only the member named `to` replies, since another may have its address by now."""

    number: Number
    to: str


class Ack(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The reply to a `Ping`, which shows that the probed member is alive."""

    number: Number


class Ask(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A request to ping `member` on the sender's behalf."""

    number: Number
    member: str


class Trying(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A helper's acknowledgement of an `Ask`, which shows the asker that its own network works."""

    number: Number


class Compare(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A request for the records that differ from the sender's `digests`, in hash order after `after`."""

    number: Number
    after: int
    digests: bytes


class Differs(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The reply to `Compare`; its rumours are the differences.

    More follow after `after`, unless it is None.
    """

    number: Number
    after: int | None


Message = Ping | Ack | Ask | Trying | Compare | Differs


class Datagram(msgspec.Struct, frozen=True, array_like=True):
    """A gossip datagram: the sender's name and incarnation, a message, and encoded rumours."""

    sender: str
    incarnation: Number
    message: Message | None
    rumours: Sequence[bytes] = ()


RUMOUR_FRAME_BYTES: Final = 3
"""Maximum framing overhead of a rumour in a datagram."""


def checked(member: Member) -> Member:
    """Validate a member's record and return it.

    Raises Rejected if it is too large or its name is invalid.
    """
    written = write(member)
    if len(written) > RECORD_BYTES_MAX:
        raise Rejected(
            f"URL, services and version of {member.name!r} take {len(written)} bytes: {RECORD_BYTES_MAX} is most"
        )
    if read_rumour(written) != member:
        raise Rejected(
            f"Invalid name {member.name!r}. Use 1 to {NAME_BYTES_MAX} printable ASCII characters without blanks."
        )
    return member


_encoder = msgspec.msgpack.Encoder()
_datagrams = msgspec.msgpack.Decoder(Datagram)
_rumours: Final[msgspec.msgpack.Decoder[Rumour]] = msgspec.msgpack.Decoder(Rumour)


def write(given: Datagram | Rumour) -> bytes:
    """Encode a datagram or a single rumour."""
    return _encoder.encode(given)


def read(data: bytes) -> Datagram | None:
    """Decode a datagram, or return None if it is invalid."""
    try:
        return _datagrams.decode(data)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None


@lru_cache(maxsize=8_192)
def read_rumour(data: bytes) -> Rumour | None:
    """Decode a rumour, or return None if it is invalid. Cached, since the same ones arrive repeatedly."""
    if len(data) > RECORD_BYTES_MAX:
        return None
    try:
        return _rumours.decode(data)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None
