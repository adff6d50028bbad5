"""The verified caller of a request, and the permissions that its roles grant.

    caller = Caller("key:harbor", roles=("client",), only={"bank": "991000122"})
    caller.may("write")                  True
    caller.owns("bank", "991000135")     False

Pure:       no I/O, clock or randomness.
Checked by: tests/access/test_permissions.py
"""

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

Permission = Literal[
    "public", "monitor", "browse", "read", "write", "work", "operate", "audit", "peer", "sql", "backup", "admin"
]
"""The permission that an operation needs."""

ADMIN: Final = "admin"
NODE: Final = "node"
"""The role of nodes and edge nodes among themselves. Only the group key grants it."""

PROXY: Final = "proxy"
"""The role of a key whose holder authenticates users itself, and names them in `Ropewalk-Who`."""

EMERGENCY: Final = "emergency"
"""The role that may override a patient's consent. An admin doesn't have it implicitly."""

SUBSCRIBER: Final = "subscriber"
"""The role that may only read a service's events. It has no permission: the routes of the feed name it."""

ROLES_WITH: Final[Mapping[Permission, frozenset[str]]] = {
    "public": frozenset(),
    "monitor": frozenset({ADMIN, "monitor", "viewer", "operator"}),
    "browse": frozenset({ADMIN, "guest", "viewer", "client", "operator"}),
    "read": frozenset({ADMIN, "viewer", "client", "operator"}),
    "write": frozenset({ADMIN, "client", "operator"}),
    "work": frozenset({ADMIN, "worker"}),
    "operate": frozenset({ADMIN, "operator"}),
    "audit": frozenset({ADMIN, "auditor"}),
    "peer": frozenset({ADMIN, NODE}),
    "sql": frozenset({ADMIN, "sql", "backup"}),
    "backup": frozenset({ADMIN, "backup"}),
    "admin": frozenset({ADMIN}),
}
"""The roles that have each permission. `public` needs none."""

ROLES: Final = frozenset({PROXY, EMERGENCY, SUBSCRIBER}).union(*ROLES_WITH.values()) - {NODE}
"""The roles that an admin can grant."""

ANONYMOUS: Final = "anonymous"
"""The name of a caller without a credential."""


class Caller(msgspec.Struct, frozen=True, omit_defaults=True):
    """A verified identity. `name` begins with the kind of its credential, as in `key:harbor` or `jwt:ada`.

    `only` limits it to its own objects, with one value for each kind of owner. `acts_as` is the person that it stands
    for, such as `Practitioner/7`. `scopes` are the OAuth scopes of its token. With `shares_keys`, its idempotency
    keys don't depend on its limits, as in 0.3.0.
    """

    name: str
    roles: tuple[str, ...] = ()
    only: Mapping[str, str] = {}
    acts_as: str = ""
    scopes: tuple[str, ...] = ()
    shares_keys: bool = False

    @property
    def key_space(self) -> str:
        """The namespace of its idempotency keys. It includes the limits, since two tenants may use one name."""
        if not self.only or self.shares_keys:
            return self.name
        return self.name + "".join([f"\n{kind}={value}" for kind, value in sorted(self.only.items())])

    @property
    def has_earlier_keys(self) -> bool:
        """True if its keys may have been stored under its name alone: see `ropewalk.core.earlier_ids`."""
        return bool(self.only) and not self.shares_keys

    @property
    def is_worker(self) -> bool:
        """True if it may lease any job, and so is no tenant."""
        return not self.only and self.may("work")

    def may(self, permission: Permission) -> bool:
        """Return True if one of the caller's roles has this permission."""
        return permission == "public" or not ROLES_WITH[permission].isdisjoint(self.roles)

    def owns(self, kind: str, value: str) -> bool:
        """Return True unless the caller is limited to another owner of this kind."""
        return self.only.get(kind, value) == value


def has_who(kind: type) -> bool:
    """Return True for a type of Ropewalk's own whose field `who` names the acting person."""
    return "who" in getattr(kind, "__struct_fields__", ()) and kind.__module__.startswith("ropewalk.")


def signed_by[M](message: M, caller: Caller | None) -> M:
    """Return one of Ropewalk's own messages with the verified name as its `who`. Others are unchanged."""
    if caller is None or not isinstance(message, msgspec.Struct) or not has_who(type(message)):
        return message
    return msgspec.structs.replace(message, who=caller.name)
