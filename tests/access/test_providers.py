"""The guide's settings admit made-up tokens in each provider's documented shape."""

import re
import time
import tomllib
from pathlib import Path

import msgspec
import pytest

from ropewalk.access import Caller
from ropewalk.access.token_claims import holder_of
from ropewalk.http import Problem
from ropewalk.net.security.access_folder import OidcSettings

GUIDE = (Path(__file__).parents[2] / "docs/operations/security.md").read_text()
SETTINGS = {
    name: tomllib.loads(text)["oidc"] for name, text in re.findall(r"(?s)#### (\w+).*?```toml(.*?)```", GUIDE)
}
TOKENS = {
    "Keycloak": {
        "aud": ["ropewalk", "account"],
        "typ": "Bearer",
        "nonce": "n",
        "realm_access": {"roles": ["clerk", "admin"]},
        "organization": {"north": {}},
    },
    "Entra": {"aud": "API_CLIENT_ID", "lasts_s": 5_400, "roles": ["Orders.Write"]},
    "Auth0": {
        "aud": "https://api.shop.example",
        "lasts_s": 86_400,
        "permissions": ["write:orders"],
        "org_id": "org_17",
    },
    "Okta": {"aud": "api://default", "scp": ["openid"], "groups": ["Everyone", "Clerks", "North"]},
    "Cognito": {"client_id": "APP_CLIENT_ID", "token_use": "access", "cognito:groups": ["clerks"]},
    "Zitadel": {
        "aud": ["CLIENT_ID", "PROJECT_ID"],
        "lasts_s": 43_200,
        "urn:zitadel:iam:org:project:roles": {"clerk": {"17": "north.example"}, "manager": {"18": "south.example"}},
        "urn:zitadel:iam:user:resourceowner:id": "17",
    },
}


def caller_of(provider: str, changes: dict, **settings: object) -> Caller:
    claims = {"sub": "ada", **TOKENS[provider], **changes}
    claims["exp"] = time.time() + claims.pop("lasts_s", 3_600)
    return holder_of({"typ": "JWT"}, claims, msgspec.convert(SETTINGS[provider] | settings, OidcSettings)).caller


@pytest.mark.parametrize("provider", TOKENS)
def test_a_usual_token_is_a_client_of_its_tenant(provider: str) -> None:
    caller = caller_of(provider, {})
    assert (caller.roles, caller.only) == (
        ("client",),
        {} if provider in ("Entra", "Cognito") else {"tenant": "north"},
    )


@pytest.mark.parametrize(
    ("provider", "changes", "cause"),
    [
        ("Keycloak", {"typ": "ID"}, "ID token"),
        ("Cognito", {"token_use": "id"}, "ID token"),
        ("Entra", {"nonce": "n"}, "ID token"),
        ("Zitadel", {"at_hash": "h"}, "ID token"),
        ("Keycloak", {"organization": ["north", "south"]}, "names 2"),
        ("Keycloak", {"organization": {}}, "names 0"),
        ("Auth0", {"org_id": "*"}, "names 0"),
        ("Auth0", {"org_id": None}, "needs the claim `org_id`"),
        ("Entra", {"lasts_s": 86_400}, "lifetime_max_s"),
        ("Entra", {"aud": "API_CLIENT_ID other"}, "audience"),
        ("Cognito", {"client_id": "other", "aud": "APP_CLIENT_ID"}, "audience"),
    ],
)
def test_a_refusal_names_its_cause(provider: str, changes: dict, cause: str) -> None:
    with pytest.raises(Problem, match=cause):
        caller_of(provider, changes)


def test_an_organization_that_is_named_like_the_wildcard_stays_a_limit() -> None:
    assert caller_of("Keycloak", {"organization": ["*"]}).only == {"tenant": "*"}


def test_id_tokens_can_be_allowed() -> None:
    assert caller_of("Keycloak", {"typ": "ID"}, id_tokens=True).roles == ("client",)


@pytest.mark.parametrize("settings", [{"only_claims": {}}, {"roles": {"a": ["proxy"]}}, {"audience_claim": []}])
def test_a_setting_that_cannot_work_is_refused(settings: dict) -> None:
    with pytest.raises(msgspec.ValidationError, match=next(iter(settings))):
        caller_of("Auth0", {}, **settings)
