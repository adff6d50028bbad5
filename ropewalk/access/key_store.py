"""The replicated store of API keys, granted roles and revocations, as a keyed machine.

    caller/key:harbor    Grant       roles, limits, and the hashes of its keys
    hash/9f86d0…         KeyOwner    the name that a key belongs to
    version              Version     rises with each change, so that nodes drop what they have cached

Pure:       no I/O, clock or randomness.
Promise:    it holds no key, only hashes; a revoked key never becomes valid again, not even by an import.
Checked by: tests/access/test_keys.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.access.limits import KEYS_MAX
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.core.refusals import Refused

KEY: Final = "key:"
"""The prefix of the name of an API key's holder."""

_CALLER: Final = "caller/"
_HASH: Final = "hash/"
_VERSION: Final = "version"


class KeyHash(msgspec.Struct, frozen=True):
    """The SHA-256 of an API key. `until_ns` is set once a newer key has replaced it."""

    sha256: str
    until_ns: int | None = None


class Grant(msgspec.Struct, frozen=True, tag=True):
    """The stored rights of one caller. Without a `rate`, that of `access.toml` applies."""

    name: str
    roles: tuple[str, ...] = ()
    only: Mapping[str, str] = {}
    acts_as: str = ""
    rate: float | None = None
    expires_ns: int | None = None
    is_revoked: bool = False
    keys: tuple[KeyHash, ...] = ()


class KeyOwner(msgspec.Struct, frozen=True, tag=True):
    """The index entry from a key's hash to its caller."""

    name: str


class Version(msgspec.Struct, frozen=True, tag=True):
    """The number of changes so far."""

    number: int = 0


class CreateKey(msgspec.Struct, frozen=True, tag=True):
    """Store a new caller with its first key."""

    grant: Grant


class SetGrant(msgspec.Struct, frozen=True, tag=True):
    """Replace a caller's rights. This lifts a revocation, except that of a key."""

    grant: Grant


class RotateKey(msgspec.Struct, frozen=True, tag=True):
    """Give a caller a new key. Its other keys end after `keep_ns` at the latest."""

    name: str
    sha256: str
    keep_ns: int


class Revoke(msgspec.Struct, frozen=True, tag=True):
    """Refuse a caller from now on."""

    name: str


class ImportGrants(msgspec.Struct, frozen=True, tag=True):
    """Add the callers that are unknown, and revoke the known ones that are revoked in `grants`."""

    grants: Sequence[Grant]


class Imported(msgspec.Struct, frozen=True, tag=True):
    """The result of an import. `kept` counts the known callers, whose rights it left unchanged."""

    added: int = 0
    revoked: int = 0
    kept: int = 0


class GetVersion(msgspec.Struct, frozen=True, tag=True):
    """Get the number of changes."""


class GetGrant(msgspec.Struct, frozen=True, tag=True):
    """Get a caller's grant, or None."""

    name: str


class FindKey(msgspec.Struct, frozen=True, tag=True):
    """Get the grant that has a key with this hash, or None."""

    sha256: str


class ListGrants(msgspec.Struct, frozen=True, tag=True):
    """List the grants in the order of their names."""

    after: str
    limit: int


Value = Grant | KeyOwner | Version
Command = CreateKey | SetGrant | RotateKey | Revoke | ImportGrants
Query = GetVersion | GetGrant | FindKey | ListGrants
Reply = Grant | Imported | Refused
State = Mapping[str, Value]


def apply(state: State, entry: Entry[Command]) -> Applied[Value]:
    """Apply one change to the store."""
    match entry.command:
        case CreateKey(grant):
            if (known := _grant(state, grant.name)) is not None:
                advice = "It is revoked: use another name." if known.is_revoked else "Rotate it to get a new key."
                return Applied(Refused("exists", f"{grant.name} exists. {advice}"))
            return _stored(state, grant, [grant])
        case SetGrant(grant) if not grant.name.startswith(KEY):
            return _stored(state, grant, [grant])
        case SetGrant(grant):
            held = _valid_key(state, grant.name)
            if isinstance(held, Refused):
                return Applied(held)
            changed = replace(grant, keys=held.keys)
            return _stored(state, changed, [changed])
        case RotateKey() as command:
            return _rotate(state, command, now_ns=entry.time_ns)
        case Revoke(name):
            if (known := _grant(state, name)) is None and name.startswith(KEY):
                return Applied(_unknown(name))
            revoked = replace(known or Grant(name), is_revoked=True)
            return _stored(state, revoked, [revoked])
        case ImportGrants(grants):
            return _import(state, grants)


def answer(state: State, query: Query) -> object:
    """Answer one query."""
    match query:
        case GetVersion():
            return _version(state)
        case GetGrant(name):
            return _grant(state, name)
        case FindKey(sha256):
            owner = state.get(f"{_HASH}{sha256}")
            return _grant(state, owner.name) if isinstance(owner, KeyOwner) else None
        case ListGrants(after, limit):
            keys = keys_after(state, f"{_CALLER}{after}", limit=limit)
            return [state[key] for key in keys if key.startswith(_CALLER)]


def _rotate(state: State, command: RotateKey, *, now_ns: int) -> Applied[Value]:
    held = _valid_key(state, command.name)
    if isinstance(held, Refused):
        return Applied(held)
    until_ns = now_ns + command.keep_ns
    ending = [KeyHash(each.sha256, min(each.until_ns or until_ns, until_ns)) for each in held.keys]
    kept = [each for each in ending if (each.until_ns or 0) > now_ns]
    rotated = replace(held, keys=(*kept, KeyHash(command.sha256))[-KEYS_MAX:])
    return _stored(state, rotated, [rotated])


def _import(state: State, grants: Sequence[Grant]) -> Applied[Value]:
    added, revoked = [], []
    for grant in grants:
        known = _grant(state, grant.name)
        if known is not None:
            if grant.is_revoked and not known.is_revoked:
                revoked.append(replace(known, is_revoked=True))
        elif any(f"{_HASH}{each.sha256}" in state for each in grant.keys):
            return Applied(Refused("exists", f"A key of {grant.name} belongs to another caller here."))
        else:
            added.append(grant)
    counts = Imported(len(added), len(revoked), len(grants) - len(added) - len(revoked))
    return _stored(state, counts, [*added, *revoked])


def _stored(state: State, reply: Reply, grants: Sequence[Grant]) -> Applied[Value]:
    """Return the writes that store grants, index their keys, and raise the version."""
    writes: dict[str, Value | None] = {_VERSION: Version(_version(state) + 1)}
    for grant in grants:
        before = _grant(state, grant.name)
        writes |= {f"{_HASH}{each.sha256}": None for each in (before.keys if before else ())}
        writes |= {f"{_HASH}{each.sha256}": KeyOwner(grant.name) for each in grant.keys}
        writes[f"{_CALLER}{grant.name}"] = grant
    return Applied(reply, writes)


def _valid_key(state: State, name: str) -> Grant | Refused:
    grant = _grant(state, name)
    if grant is not None and grant.is_revoked:
        return Refused("revoked", f"{name} is revoked for good. Create a key with another name.")
    return grant or _unknown(name)


def _unknown(name: str) -> Refused:
    return Refused("unknown_caller", f"There is no {name}. `ropewalk access list` shows all callers.")


def _grant(state: State, name: str) -> Grant | None:
    grant = state.get(f"{_CALLER}{name}")
    return grant if isinstance(grant, Grant) else None


def _version(state: State) -> int:
    version = state.get(_VERSION)
    return version.number if isinstance(version, Version) else 0
