"""The messages that sites exchange over HTTP, as compressed MessagePack.

Each message is about one partition, and all sites have the same partition count. Each request names its `service`,
except those of earlier releases.

Checked by: tests/replication/sites/test_exchange.py
"""

import zlib
from typing import TypeVar

import msgspec

from ropewalk.errors import Rejected
from ropewalk.net.security.certificates import Signer
from ropewalk.replication.sites.changes import Seal, site_of
from ropewalk.replication.sites.limits import BODY_BYTES_MAX

M = TypeVar("M", "Asked", "Page", "AskedState", "StatePart", "Calls")


class Asked(msgspec.Struct, frozen=True):
    """A site's request for the next changes of a peer's feed.

    `own` is the name it uses in changes, `clock` says which changes it has, and `feeds` how far it has read each
    site's feed. `revoked` are its revocation lists, unless the peer already has them, and `knows` is their checksum.
    `reaches` are the peers that it is up to date with. `incarnations` are those that it knows of, if it tracks them.
    """

    site: str
    own: str
    clock: dict[str, int]
    feeds: dict[str, int] = {}
    wait_s: float = 0.0
    partition: int = 0
    partitions: int = 1
    revoked: tuple[bytes, ...] = ()
    knows: bytes = b""
    service: str = ""
    reaches: tuple[str, ...] = ()
    incarnations: tuple[str, ...] = ()


class Page(msgspec.Struct, frozen=True):
    """A page of a site's feed, up to event `through`, with the site's clock.

    - `read` is how far the sender has read the recipient's feed.
    - `listens` means that the sender does not pull, so the recipient must push new changes.
    - `lacks_state` means that the requested changes are no longer retained, so a state transfer is needed.
    - `urls` are those of other sites that the sender reaches.
    - `seals` are the sites' signatures of their changes.
    - `revoked`, `knows`, `reaches` and `incarnations` are as in `Asked`.
    - `takes_calls` means that the sender understands `Calls`.
    - `fields` is the fingerprint of the sender's value type. Earlier releases send none.
    - `field_names` replaces it for a type without a JSON schema. In `fields`, 0.4.0 would take it for another type.
    """

    site: str
    own: str
    clock: dict[str, int]
    through: int = 0
    changes: tuple[bytes, ...] = ()
    read: int = 0
    listens: bool = False
    lacks_state: bool = False
    urls: dict[str, str] = {}
    seals: tuple[Seal, ...] = ()
    partition: int = 0
    partitions: int = 1
    revoked: tuple[bytes, ...] = ()
    knows: bytes = b""
    service: str = ""
    reaches: tuple[str, ...] = ()
    takes_calls: bool = False
    fields: bytes = b""
    field_names: bytes = b""
    incarnations: tuple[str, ...] = ()


class Call(msgspec.Struct, frozen=True):
    """A request of a service to its site `to`, which must answer within `deadline_s`."""

    id: bytes
    to: str
    body: bytes
    deadline_s: float


class CallResult(msgspec.Struct, frozen=True):
    """The response to the call with this id, or its error."""

    id: bytes
    body: bytes = b""
    error: str = ""


class Calls(msgspec.Struct, frozen=True):
    """A call or a result. A request with neither is a long poll for a call, by a site that can't be connected to."""

    site: str
    call: Call | None = None
    result: CallResult | None = None
    partition: int = 0
    partitions: int = 1
    service: str = ""


class AskedState(msgspec.Struct, frozen=True):
    """A request for the part of a peer's state from byte `start`. A `start` of 0 takes a new snapshot."""

    site: str
    clock: dict[str, int]
    start: int = 0
    partition: int = 0
    partitions: int = 1
    service: str = ""


class StatePart(msgspec.Struct, frozen=True):
    """A part of a site's state from byte `start`, as of its feed's event `through`.

    `size` and `checksum` are those of the whole.
    """

    site: str
    own: str
    through: int
    start: int
    size: int
    checksum: bytes
    content: bytes
    partition: int = 0
    partitions: int = 1
    service: str = ""

    @property
    def ends(self) -> int:
        """Return the byte offset at which the next part begins."""
        return self.start + len(self.content)

    @property
    def is_last(self) -> bool:
        """Return True if there is no next part."""
        return self.ends >= self.size


class Signed(bytes):
    """A response body, with the site that signed it."""

    def __new__(cls, body: bytes, by: Signer) -> Signed:
        made = super().__new__(cls, body)
        made.by = by
        return made

    by: Signer


def packed(message: msgspec.Struct) -> bytes:
    """Encode and compress a message."""
    return zlib.compress(msgspec.msgpack.encode(message), 1)


def unpacked[T](body: bytes, kind: type[T]) -> T:
    """Decompress and decode a message. Raises Rejected if it is invalid or too large."""
    reading = zlib.decompressobj()
    try:
        content = reading.decompress(body, BODY_BYTES_MAX)
        if not reading.eof:
            raise Rejected(f"What another site sent is incomplete, or has more than {BODY_BYTES_MAX} bytes.")
        return msgspec.msgpack.decode(content, type=kind)
    except (zlib.error, ValueError, RecursionError) as error:
        raise Rejected(f"What another site sent can't be read: {error}") from error


def signed_by[M: ("Asked", "Page", "AskedState", "StatePart", "Calls")](signer: Signer | None, message: M) -> M:
    """Return `message`, or raise Rejected if its sender is not its signer."""
    # A site that has no changes has no name in changes.
    own = "" if isinstance(message, AskedState | Calls) else message.own
    if signer is not None and {message.site, site_of(own) or signer.name} != {signer.name}:
        raise Rejected(f"A message of {message.site} is signed by {signer.name}.")
    return message
