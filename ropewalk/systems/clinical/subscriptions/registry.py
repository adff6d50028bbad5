"""The companion service with the parts of a site's subscriptions that no reader and no other site may see.

Each write of a Subscription makes a registration, at the key `ID/TOKEN`. It has no effect until the stored resource
names it, so a refused write changes nothing. `supervisor` removes those that no resource names.

Checked by: tests/systems/clinical/subscriptions/test_notifications.py
"""

from collections.abc import Mapping
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk import Applied, Entry, Service
from ropewalk.access import Caller
from ropewalk.core import keys_after
from ropewalk.runtime import MAY_BEGIN_EMPTY, ServiceHandle, extend

HEADER_SECRET: Final = "subscription header"
"""The purpose for which the values of headers are sealed."""

_SUFFIX: Final = "-subscriptions"


class SubscriptionTerms(msgspec.Struct, frozen=True):
    """The elements of a Subscription that say what to send, where, and until when. An absent one is empty."""

    criteria: str
    channel: str
    endpoint: str
    payload: str
    end: str


class SubscriptionOwner(msgspec.Struct, frozen=True):
    """The writer of a Subscription: who asked, why, and at which FHIR `base` URL. `caller` is the verified one."""

    who: str
    why: str
    base: str
    caller: Caller | None

    @property
    def name(self) -> str:
        """The name of its credential or, without access control, of its person."""
        return self.who if self.caller is None else self.caller.name


class NotifiedCursor(msgspec.Struct, frozen=True):
    """The changes that need no more notification: the events up to `after`, and all in the vector `clock`.

    The exceptions are in `rejected`: the ids of the versions that the endpoint has rejected, each after its key.
    If that list had no room for a large file, those beyond the clock `files_after` are exceptions too.
    """

    after: int
    clock: dict[str, int]
    rejected: tuple[tuple[str, str], ...] = ()
    files_after: dict[str, int] | msgspec.UnsetType = msgspec.UNSET


class Registration(msgspec.Struct, frozen=True):
    """One write of a Subscription, at `time_ms`. `secret_headers` has sealed values, by lower-case name."""

    terms: SubscriptionTerms
    owner: SubscriptionOwner
    secret_headers: dict[str, str]
    cursor: NotifiedCursor
    time_ms: int


class Register(msgspec.Struct, frozen=True, tag="register"):
    """A command to store a registration, unless it is there. The reply is False beyond one of the limits."""

    key: str
    registration: Registration
    subscriptions_max: int
    registrations_max: int


class Advance(msgspec.Struct, frozen=True, tag="advance"):
    """A command to store a registration's cursor."""

    key: str
    cursor: NotifiedCursor


class Unregister(msgspec.Struct, frozen=True, tag="unregister"):
    """A command to remove a registration."""

    key: str


def registry_service(site_service: str) -> Service:
    """Return the registry for the site whose service has this name."""
    service = Service.keyed(
        site_service + _SUFFIX, commands=Register | Advance | Unregister, value=Registration, reply=bool, apply=_apply
    )
    # If it is lost, each Subscription says so in its `error`.
    return extend(replace(service, private=frozenset(["secret_headers"])), MAY_BEGIN_EMPTY.to(True))


def registry_of(node: ServiceHandle) -> ServiceHandle | None:
    """Return a site's registry, or None if its operator has not turned subscriptions on."""
    return node.companions.get(node.name + _SUFFIX)


async def registration_at(registry: ServiceHandle, key: str) -> Registration | None:
    """Return the registration at a key, if there is one."""
    return cast("Registration | None", (await registry.get(key)).value)


def _apply(state: Mapping[str, Registration], entry: Entry[Register | Advance | Unregister]) -> Applied[Registration]:
    match entry.command:
        case Register(key, registration, subscriptions_max, registrations_max) if key not in state:
            keys = [key, *keys_after(state, "", limit=registrations_max)]
            ids = {each.partition("/")[0] for each in keys}
            if len(keys) > registrations_max or len(ids) > subscriptions_max:
                return Applied(False)
            return Applied(True, {key: registration})
        case Advance(key, cursor) if key in state:
            return Applied(True, {key: replace(state[key], cursor=cursor)})
        case Unregister(key) if key in state:
            return Applied(True, {key: None})
    return Applied(True)
