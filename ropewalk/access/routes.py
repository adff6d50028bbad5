"""The routes below `/access`, which manage API keys and the rights of callers.

    POST /access/keys                     {"name": "harbor", "roles": ["client"], "only": {"bank": "991000122"}}
    POST /access/keys/harbor/rotate       {"keep": 3600}
    PUT  /access/callers/cert:till-7      {"roles": ["client"]}
    POST /access/callers/key:harbor/revoke
    GET  /access/callers  /access/me  /access/export        POST /access/export

They take no Idempotency-Key: a new key is in the first response only, and in no stored reply.

Checked by: tests/access/test_keys.py
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Annotated, Any, Final

import msgspec

from ropewalk.access import key_store
from ropewalk.access.credentials import ADMIN_NAME, hash_of, new_api_key
from ropewalk.access.data_marks import RESTORED, set_mark
from ropewalk.access.key_directory import UNCONFIRMED, KeyDirectory
from ropewalk.access.key_store import KEY, Grant, Imported, KeyHash
from ropewalk.access.limits import IMPORT_BYTES_MAX, KEYS_MAX, LIFETIME_MAX_S, LIMITS_MAX, NAME_CHARS_MAX
from ropewalk.core.callers import ADMIN, ANONYMOUS, ROLES
from ropewalk.core.pagination import ROWS_MAX, Page, Paged, page_of, page_type
from ropewalk.errors import RopewalkError
from ropewalk.host.system import now_ns
from ropewalk.http.authorization import access_unknown, not_signed_in
from ropewalk.http.companions import ask_as
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import Problem
from ropewalk.http.router import NoFields, Router, check_page
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER, Operation

_KEY_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,127}")
_KIND: Final = re.compile(r"[a-z][a-z0-9_]{0,31}")
_OTHER_KINDS: Final = ("cert:", "jwt:", "proxy:", "agent:")
_IMPORTED_AT_ONCE: Final = 100
_S: Final = 10**9

_Seconds = Annotated[float, msgspec.Meta(ge=0, le=LIFETIME_MAX_S)]


class Rights(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of a caller. They end after `expires` seconds. `rate` is in requests a second; 0 is unlimited."""

    name: str
    roles: tuple[str, ...]
    only: Mapping[str, str] = {}
    expires: _Seconds | None = None
    rate: Annotated[float, msgspec.Meta(ge=0, le=1e9)] | None = None
    acts_as: str = msgspec.field(name="as", default="")


class NewKey(msgspec.Struct, frozen=True):
    """A new API key. It is shown only this once."""

    name: str
    key: str


class Rotation(msgspec.Struct, frozen=True):
    """Replace a key. The old one stays valid for `keep` seconds."""

    name: str
    keep: _Seconds = 0.0


class NamedCaller(msgspec.Struct, frozen=True):
    """A caller's name with its kind, such as `key:harbor`."""

    name: str


class CallerView(msgspec.Struct, frozen=True):
    """A caller with its rights."""

    name: str
    roles: Sequence[str]
    only: Mapping[str, str]
    expires: datetime | None
    revoked: bool
    rate: float | None = None
    acts_as: str = msgspec.field(name="as", default="")


class ChangedCaller(CallerView, frozen=True):
    """A caller with its new rights. `removed` names each earlier limit that no longer applies."""

    removed: Sequence[str] = ()


class Identity(msgspec.Struct, frozen=True):
    """The caller of this request."""

    name: str
    roles: Sequence[str]
    only: Mapping[str, str]


class KeyExport(msgspec.Struct, frozen=True):
    """All callers, with the hashes of their keys and their revocations."""

    callers: Sequence[Grant]


class ListCallers(Paged, frozen=True):
    """List the callers in the order of their names."""


def access_operations(directory: KeyDirectory) -> Sequence[Operation]:
    """Return the routes that manage the key store."""
    router = Router(
        group="access",
        usual_statuses=True,
        statuses={"revoked": HTTPStatus.CONFLICT},
        read_terms=(DEADLINE_PARAMETER,),
        write_terms=(DEADLINE_PARAMETER,),
        read_needs="admin",
        write_needs="admin",
    )

    async def change(command: key_store.Command, terms: CallOptions) -> Any:
        reply = router.accepted((await directory.store.call(command, deadline_s=terms.left_s)).value)
        await confirm()
        return reply

    async def confirm() -> None:
        # So that a change is in force on this node before the answer. If that fails, the next confirmation follows.
        with suppress(RopewalkError):
            await directory.confirm()

    async def grants(after: str, limit: int, terms: CallOptions) -> list[Grant]:
        query = key_store.ListGrants(after, limit)
        rows: list[Grant] = await ask_as(directory.store, query, list[Grant], deadline_s=terms.left_s)
        return rows

    async def create(_: object, rights: Rights, terms: CallOptions) -> NewKey:
        name, key = _key_name(rights.name, status=HTTPStatus.CONFLICT), new_api_key()
        await change(key_store.CreateKey(_grant_of(name, rights, KeyHash(hash_of(key)))), terms)
        return NewKey(name, key)

    async def rotate(_: object, rotation: Rotation, terms: CallOptions) -> NewKey:
        name, key = _key_name(rotation.name), new_api_key()
        await change(key_store.RotateKey(name, hash_of(key), round(rotation.keep * _S)), terms)
        return NewKey(name, key)

    async def grant(_: object, rights: Rights, terms: CallOptions) -> ChangedCaller:
        wanted = _grant_of(_full_name(rights.name), rights)
        before = await ask_as(directory.store, key_store.GetGrant(wanted.name), Grant | None, deadline_s=terms.left_s)
        view = _view_of(await change(key_store.SetGrant(wanted), terms))
        removed = [] if before is None else _removed_limits(_view_of(before), view)
        return ChangedCaller(**msgspec.structs.asdict(view), removed=removed)

    async def revoke(_: object, named: NamedCaller, terms: CallOptions) -> CallerView:
        return _view_of(await change(key_store.Revoke(_full_name(named.name)), terms))

    async def callers(_: object, asked: ListCallers, terms: CallOptions) -> Page[CallerView]:
        check_page(asked)
        rows = await grants(asked.after or "", asked.limit, terms)
        rows += [Grant(ADMIN_NAME, (ADMIN,))] if (asked.after or "") < ADMIN_NAME else []
        return page_of([_view_of(each) for each in sorted(rows, key=lambda row: row.name)], asked, cursor="name")

    async def export(_: object, __: NoFields, terms: CallOptions) -> KeyExport:
        rows: list[Grant] = []
        while page := await grants(rows[-1].name if rows else "", ROWS_MAX, terms):
            rows += page
        return KeyExport(rows)

    async def import_(_: object, exported: KeyExport, terms: CallOptions) -> Imported:
        _check_export(exported.callers)
        added = revoked = kept = 0
        for start in range(0, len(exported.callers), _IMPORTED_AT_ONCE):
            part = await change(key_store.ImportGrants(exported.callers[start : start + _IMPORTED_AT_ONCE]), terms)
            added, revoked, kept = added + part.added, revoked + part.revoked, kept + part.kept
        await set_mark(directory.store, RESTORED, is_set=False)
        await confirm()
        return Imported(added, revoked, kept)

    async def identity(_: object, __: NoFields, terms: CallOptions) -> Identity:
        if terms.caller is None or terms.caller.name == ANONYMOUS:
            raise not_signed_in() if directory.is_confirmed else access_unknown(UNCONFIRMED)
        return Identity(terms.caller.name, terms.caller.roles, terms.caller.only)

    add = router.endpoint
    add("/access/me", "Show who is calling", handler=identity, needs="public")
    add("/access/keys", "Create an API key", handler=create, method="POST", status=HTTPStatus.CREATED)
    add("/access/keys/{name}/rotate", "Replace an API key", handler=rotate, method="POST")
    add("/access/callers", "List the callers", handler=callers, answer=page_type(CallerView))
    add("/access/callers/{name:path}/revoke", "Refuse a caller from now on", handler=revoke, method="POST")
    add("/access/callers/{name:path}", "Set the rights of a caller", handler=grant, method="PUT")
    add("/access/export", "Export the hashes of all keys, and all rights and revocations", handler=export)
    add("/access/export", "Import an export", handler=import_, method="POST", body_bytes_max=IMPORT_BYTES_MAX)
    return operations_of(router.endpoints)


def _key_name(given: str, *, status: HTTPStatus = HTTPStatus.UNPROCESSABLE_ENTITY) -> str:
    """Return the name of a key's holder, with its prefix. `status` is that of the refusal of the admin key's name."""
    name = given.removeprefix(KEY)
    if not _KEY_NAME.fullmatch(name):
        raise _invalid(f"Invalid name {given[:100]!r}. Use up to 128 letters, digits and . _ @ -.")
    if f"{KEY}{name}" == ADMIN_NAME:
        detail = f"{ADMIN_NAME} is set in access.toml. To replace it, put the hash of a new key there, on every node."
        raise Problem(status, "exists" if status == HTTPStatus.CONFLICT else "invalid", detail)
    return f"{KEY}{name}"


def _full_name(given: str) -> str:
    if given.startswith(KEY):
        return _key_name(given)
    if not given.startswith(_OTHER_KINDS) or given in _OTHER_KINDS or not _is_short_text(given):
        raise _invalid(
            f"Invalid caller {given[:100]!r}. Use key:NAME, cert:NAME, jwt:SUBJECT, proxy:USER or agent:URL."
        )
    return given


def _grant_of(name: str, rights: Rights, *keys: KeyHash) -> Grant:
    if not rights.roles:
        raise _invalid(f"{name} would have no role. Use {', '.join(sorted(ROLES))}.")
    expires_ns = None if rights.expires is None else now_ns() + round(rights.expires * _S)
    roles = tuple(dict.fromkeys(rights.roles))
    return _checked(Grant(name, roles, rights.only, rights.acts_as, rights.rate, expires_ns, keys=keys))


def _checked(grant: Grant) -> Grant:
    for role in grant.roles:
        if role not in ROLES:
            raise _invalid(f"Unknown role {role[:100]!r}. Use {', '.join(sorted(ROLES))}.")
    if len(grant.only) > LIMITS_MAX:
        raise _invalid(f"{grant.name} has {len(grant.only)} limits. Use at most {LIMITS_MAX}.")
    for kind, value in grant.only.items():
        if not _KIND.fullmatch(kind) or not _is_short_text(value):
            raise _invalid(
                f"Invalid limit {f'{kind}={value}'[:100]!r}. Use a lower-case kind and a value: bank=991000122."
            )
    if grant.acts_as and not _is_short_text(grant.acts_as):
        raise _invalid(f"Invalid `as`. Use up to {NAME_CHARS_MAX} printable characters.")
    return grant


def _check_export(grants: Sequence[Grant]) -> None:
    """Raise Problem (422) for an export that this store can't have written."""
    hashes = [key.sha256 for grant in grants for key in grant.keys]
    if len({grant.name for grant in grants}) < len(grants) or len(set(hashes)) < len(hashes):
        raise _invalid("The export has a caller or a key twice. Nothing was imported.")
    for grant in grants:
        is_key = _full_name(_checked(grant).name).startswith(KEY)
        times_ns = [each for each in (grant.expires_ns, *(key.until_ns for key in grant.keys)) if each is not None]
        if (
            len(grant.keys) not in (range(1, KEYS_MAX + 1) if is_key else [0])
            or not all(re.fullmatch("[0-9a-f]{64}", key.sha256) for key in grant.keys)
            or not all(0 < each < 2**63 for each in times_ns)
            or (grant.rate or 0) < 0
        ):
            raise _invalid(f"The keys, times or rate of {grant.name} are invalid. Nothing was imported.")


def _view_of(grant: Grant) -> CallerView:
    expires = None if grant.expires_ns is None else datetime.fromtimestamp(grant.expires_ns // _S, UTC)
    return CallerView(grant.name, grant.roles, grant.only, expires, grant.is_revoked, grant.rate, grant.acts_as)


def _removed_limits(before: CallerView, after: CallerView) -> list[str]:
    removed = [f"only {kind}={value}" for kind, value in before.only.items() if after.only.get(kind) != value]
    if before.acts_as and after.acts_as != before.acts_as:
        removed.append(f"as {before.acts_as}")
    if before.rate and not after.rate:
        removed.append(f"rate {before.rate:g}")
    if before.expires and not after.expires:
        removed.append(f"expires {before.expires.isoformat()}")
    if before.revoked:
        removed.append("revoked")
    return removed


def _is_short_text(text: str) -> bool:
    return text.isprintable() and 0 < len(text) <= NAME_CHARS_MAX


def _invalid(detail: str) -> Problem:
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid", detail)
