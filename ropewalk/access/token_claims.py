"""Conversion of the claims of a correctly signed token into a caller, by the settings in `[oidc]`.

Promise:    a token that lacks a claim on which its limits depend is refused.
Checked by: tests/access/test_tokens.py, test_providers.py, test_route_table.py
"""

import re
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from ropewalk.access.credentials import Verified
from ropewalk.access.limits import NAME_CHARS_MAX
from ropewalk.core.callers import PROXY, ROLES, SUBSCRIBER, Caller
from ropewalk.http.authorization import bad_credential
from ropewalk.net.security.access_folder import OidcSettings

LEEWAY_S: Final = 5
"""How much the provider's clock may differ from this node's."""

_ZITADEL_ORGANIZATION: Final = "urn:zitadel:iam:user:resourceowner:id"
_SMART_SCOPE: Final = re.compile(r"(patient|user|system)/(?:\*|[A-Z][A-Za-z]+)\.")
_PRIVATE_USER: Final = re.compile(r"(?:^|/)(Patient|RelatedPerson)/([^/]+)")

_Json = Mapping[str, Any]


def holder_of(header: _Json, claims: _Json, settings: OidcSettings) -> Verified:
    """Return the caller that a token describes. Raises Problem (401) if a claim is missing or invalid."""
    _check_audience(claims, settings)
    if not settings.id_tokens and _is_id_token(header, claims):
        raise bad_credential("This is an ID token. Send the access token, or set `id_tokens` in [oidc].")
    expires_s = float(claims["exp"])
    if expires_s > time.time() + settings.lifetime_max_s + LEEWAY_S:
        raise bad_credential(
            f"The token expires in more than {settings.lifetime_max_s:,} seconds. Use a shorter lifetime, or raise "
            "`lifetime_max_s` in [oidc]."
        )
    scopes = _words(claims.get("scope", claims.get("scp")))
    acts_as = _text(claims["fhirUser"], "fhirUser") if "fhirUser" in claims else ""
    only = {kind: owner for kind in settings.only_claims if (owner := _owner(claims, kind, settings)) is not None}
    if "patient" in claims and "patient" not in only and _is_for_one_patient(scopes, acts_as):
        levels = _levels(scopes)
        if "patient" in levels and len(levels) > 1 and not _PRIVATE_USER.search(acts_as):
            # It would seem limited, but reach every patient once its user declines the `patient/` scopes.
            raise bad_credential(
                "The token mixes `patient/` with `user/` or `system/` scopes. Request one kind, or limit every "
                'token with `only_claims.patient = "patient"` in [oidc].'
            )
        only["patient"] = _text(claims["patient"], "patient")
    caller = Caller(f"jwt:{_text(claims['sub'], 'sub')}", _roles(claims, settings), only, acts_as, scopes)
    return Verified(caller, expires_s + LEEWAY_S)


def with_smart_limit(caller: Caller) -> Caller:
    """Limit a patient's token to that patient. Raises Problem (401) if SMART scopes lack their patient or user.

    Call it after the caller's grant is applied, which may supply either.
    """
    if "patient" in caller.only:
        return caller
    levels, user = _levels(caller.scopes), _PRIVATE_USER.search(caller.acts_as)
    if "patient" in levels or (user and user[1] == "RelatedPerson"):
        raise bad_credential("A token with `patient/` scopes, or of a RelatedPerson, needs the claim `patient`.")
    if "user" in levels and not caller.acts_as:
        raise bad_credential("A token with `user/` scopes needs the claim `fhirUser`.")
    return replace(caller, only={**caller.only, "patient": user[2]}) if user else caller


def _check_audience(claims: _Json, settings: OidcSettings) -> None:
    names = [settings.audience_claim] if isinstance(settings.audience_claim, str) else settings.audience_claim
    audiences = [each for name in names for each in _listed(_claim(claims, name))]
    if settings.audience not in audiences:
        raise bad_credential(
            f"The token is for {audiences!r:.200} (claim `{'` or `'.join(names)}`), not for {settings.audience!r}. "
            "Check `audience` and `audience_claim` in [oidc]."
        )


def _is_id_token(header: _Json, claims: _Json) -> bool:
    # Keycloak states the type in `typ`, Cognito in `token_use`, and RFC 9068 in the header.
    stated = {str(each).lower() for each in (claims.get("typ"), claims.get("token_use"), header.get("typ"))}
    if "id" in stated:
        return True
    if stated & {"bearer", "access", "at+jwt", "application/at+jwt"} or claims.keys() & {"scope", "scp"}:
        return False
    return bool(claims.keys() & {"nonce", "at_hash", "c_hash"})


def _roles(claims: _Json, settings: OidcSettings) -> tuple[str, ...]:
    claim = _claim(claims, settings.roles_claim)
    names = {*_words(claim)}
    # Zitadel maps each role to the organizations in which the user has it.
    is_by_organization = _ZITADEL_ORGANIZATION in settings.only_claims.values()
    for entry in _listed(claim):
        for name, places in entry.items() if isinstance(entry, dict) else ():
            if isinstance(places, dict) and (not is_by_organization or claims[_ZITADEL_ORGANIZATION] in places):
                names.add(name)
    if isinstance(settings.roles, Mapping):
        names = {role for name in names for role in settings.roles.get(name, ())}
    else:
        # Many providers have a role of this name for paying customers. It must not open the events to them.
        names.discard(SUBSCRIBER)
    # Only a key may speak for other users.
    return tuple(sorted((names & ROLES) - {PROXY}))


def _owner(claims: _Json, kind: str, settings: OidcSettings) -> str | None:
    """Return the owner of this kind to which a token is limited, or None if it is expressly for all."""
    name, values = settings.only_claims[kind], settings.only_values.get(kind)
    mapping = values if isinstance(values, Mapping) else None
    claim = _claim(claims, name)
    if name == "*" or (mapping is None and claim == "*"):
        return None
    owners = {_text(each, name) for each in (claim if isinstance(claim, list | dict) else [claim])}
    if mapping is not None:
        owners = {mapping[each] for each in owners if each in mapping}
        if "*" in owners:
            return None
    if len(owners) != 1:
        known = "" if mapping is None else " of `only_values`"
        raise bad_credential(f"The claim `{name}` must name one {kind}{known}, but names {len(owners)}.")
    return owners.pop()


def _is_for_one_patient(scopes: Sequence[str], user: str) -> bool:
    """Return False if SMART's `patient` claim is only the launch context of an app with wider scopes."""
    is_narrow = not _levels(scopes) or any(each.startswith("patient/") for each in scopes)
    return is_narrow or _PRIVATE_USER.search(user) is not None


def _levels(scopes: Sequence[str]) -> set[str]:
    return {match[1] for match in map(_SMART_SCOPE.match, scopes) if match}


def _claim(claims: _Json, name: str) -> object:
    """Return a claim by its name, or by a path such as `realm_access.roles`. Return None if it is missing."""
    if name in claims:
        return claims[name]
    value: object = claims
    for part in name.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def _text(value: object, name: str) -> str:
    text = str(value) if type(value) in (str, int) else ""
    if not text.isprintable() or not 0 < len(text) <= NAME_CHARS_MAX:
        raise bad_credential(f"The token needs the claim `{name}`, with 1 to {NAME_CHARS_MAX} printable characters.")
    return text


def _listed(value: object) -> list[object]:
    return value if isinstance(value, list) else [] if value is None else [value]


def _words(value: object) -> tuple[str, ...]:
    """Return the texts of a list, or the words of a text."""
    return tuple(
        value.split() if isinstance(value, str) else [each for each in _listed(value) if isinstance(each, str)]
    )
