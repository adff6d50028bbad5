"""Tokens of an OpenID Connect provider."""

import asyncio
import subprocess
import time
from pathlib import Path

import jwt
import msgspec
import pytest

from ropewalk import Applied, Service
from ropewalk.access.tokens import FetchTimings
from tests.access.issuer import new_key, open_issuer
from tests.access.secured import Secured, access_folder, bearer, problem, secured
from tests.harness.programs import NODE_MODULES
from tests.harness.requirements import require
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

pytestmark = pytest.mark.anyio


class Nothing(msgspec.Struct, frozen=True, tag=True):
    pass


SERVICE = Service.keyed("idle", commands=Nothing, value=int, reply=None, apply=lambda *_: Applied(None))
PATIENT = FetchTimings(every_s=3600, soonest_s=3600, timeout_s=60)


async def me(node: Secured, headers: dict) -> httpx.Response:
    return await node.http.get("/access/me", headers=headers)


async def until(node: Secured, headers: dict, status: int) -> httpx.Response:
    async with asyncio.timeout(60):
        wait = Wait()
        while (response := await me(node, headers)).status_code != status:
            await wait.pause()
    return response


async def test_only_a_valid_token_names_a_caller(tmp_path) -> None:
    async with open_issuer() as issuer:
        more = 'roles_claim = "realm_access.roles"\nonly_claims = { bank = "routing" }'
        async with secured(SERVICE, access_folder(tmp_path, issuer.settings(more))) as node:
            node.node.guard.tokens.timings = PATIENT
            roles = {"roles": ["viewer", "node", "proxy", "offline_access", 7]}
            caller = (await until(node, issuer.bearer(routing="17", realm_access=roles), 200)).json()
            assert (caller["name"], caller["roles"], caller["only"]) == ("jwt:ada", ["viewer"], {"bank": "17"})
            assert not (await me(node, issuer.bearer(routing="*"))).json().get("only")
            now, claims, fetches = int(time.time()), issuer.claims(routing="*"), issuer.fetches
            changes = [
                *({"exp": each} for each in (now - 60, now + 7200, None, "soon", [1], float("nan"), float("inf"))),
                *({"aud": each} for each in ("other", None)),
                *({"iss": each} for each in (issuer.url + "/other", issuer.url[:-1], None)),
                *({"sub": each} for each in (None, "", "a\nb", "a" * 400)),
                *({"routing": each} for each in (None, "", ["1", "2"])),
                {"nbf": now + 1200},
                {"key": new_key()},
                {"key": new_key(), "kid": "unknown"},
            ]
            invalid = [
                *(issuer.bearer(**{"routing": "*", **each}) for each in changes),
                bearer(jwt.encode(claims, None, "none", headers={"kid": "first"})),
                *(
                    bearer(jwt.encode(claims, jwt.Key.load(bytes(32), "HS256"), headers={"kid": k}))
                    for k in ("first", "shared")
                ),
                *map(bearer, ("a.b.c", "..", "opaque")),
            ]
            for headers in invalid:
                assert problem(await me(node, headers)) == (401, "bad_credential"), headers
            assert issuer.fetches == fetches

            grant = {"roles": ["operator"], "only": {"bank": "17"}}
            (await node.http.put("/access/callers/jwt:ada", json=grant, headers=node.admin)).raise_for_status()
            await until(node, issuer.bearer(routing="18"), 401)
            token = issuer.bearer(routing="*")
            caller = (await me(node, token)).json()
            assert (caller["roles"], caller["only"]) == (["operator"], {"bank": "17"})
            (await node.http.post("/access/callers/jwt:ada/revoke", headers=node.admin)).raise_for_status()
            await until(node, token, 401)


async def test_refused_tokens_hinder_nobody_at_their_address_and_each_cause_is_logged_once(tmp_path, caplog) -> None:
    async with open_issuer() as issuer, secured(SERVICE, access_folder(tmp_path, issuer.settings())) as node:
        await until(node, issuer.bearer(), 200)
        node.node.guard._now_s = lambda: 0.0
        for headers in [issuer.bearer(exp=1), issuer.bearer(key=new_key()), issuer.bearer(aud="a\nb")] * 20:
            assert (await me(node, headers)).status_code == 401
        assert (await me(node, issuer.bearer(sub="ben"))).status_code == 200
        expired, forged, foreign = [each for each in caplog.messages if each.startswith("Refused a token")]
        assert ("expired" in expired, "No key" in forged, r"['a\nb']" in foreign) == (True, True, True)
        assert "eyJ" not in caplog.text


@pytest.mark.parametrize(
    ("limit", "removal"),
    [('only_claims.bank = "org"', 'only_claims.bank = "*"')],
)
async def test_only_an_explicit_setting_removes_a_limit(tmp_path, limit: str, removal: str) -> None:
    async with open_issuer() as issuer, secured(SERVICE, access_folder(tmp_path, issuer.settings(limit))) as node:
        token, file = issuer.bearer(roles=["admin"], org="17"), tmp_path / "node/access.toml"
        await until(node, token, 200)
        settings = file.read_text()
        file.write_text(settings.replace(limit, ""))
        assert limit.split()[0] in (await until(node, token, 401)).text
        file.write_text(settings.replace(limit, removal))
        caller = (await until(node, token, 200)).json()
        assert (caller["roles"], caller.get("only", {})) == (["admin"], {})


@pytest.mark.parametrize(
    ("setting", "roles"),
    [('roles = "same"', []), ('roles = { subscriber = ["subscriber"] }', ["subscriber"])],
)
async def test_only_a_mapping_gives_a_token_the_role_that_reads_events(tmp_path, setting: str, roles: list) -> None:
    async with open_issuer() as issuer, secured(SERVICE, access_folder(tmp_path, issuer.settings(setting))) as node:
        token = issuer.bearer(roles=["subscriber"])
        assert (await until(node, token, 200)).json().get("roles", []) == roles
        assert (await node.http.get("/events", headers=token)).status_code == (200 if roles else 403)


async def test_keys_follow_the_provider_and_outlast_its_outage(tmp_path) -> None:
    async with open_issuer() as issuer, open_issuer() as other:
        issuer.is_down = True
        async with secured(SERVICE, access_folder(tmp_path, issuer.settings())) as node:
            tokens, first = node.node.guard.tokens, issuer.bearer()
            tokens.timings = PATIENT._replace(soonest_s=0, first_s=0)
            assert problem(await me(node, first)) == (503, "access_unknown")
            issuer.is_down = False
            await until(node, first, 200)

            issuer.keys["second"] = new_key()
            assert (await me(node, issuer.bearer("second"))).status_code == 200

            for metadata in ({"issuer": other.url}, {"padding": "x" * 2**20}, {"jwks_uri": "file:///keys"}):
                issuer.metadata, issuer.keys["third"] = metadata, new_key()
                assert (await me(node, issuer.bearer("third"))).status_code == 401
                assert (await me(node, issuer.bearer("second"))).status_code == 200
                assert tokens.warnings
            issuer.metadata = {}

            assert (await me(node, first)).status_code == 200
            del issuer.keys["first"]
            tokens.timings = PATIENT._replace(every_s=0, soonest_s=0)
            await until(node, first, 401)

            second, file = issuer.bearer("second"), tmp_path / "node" / "access.toml"
            await until(node, second, 200)
            file.write_text(file.read_text().replace(issuer.url, other.url))
            await until(node, other.bearer(), 200)
            assert (await me(node, second)).status_code == 401


async def test_a_token_of_a_real_provider_is_accepted(tmp_path) -> None:
    require("oidc-provider")
    command = ["node", Path(__file__).with_name("provider.cjs"), NODE_MODULES]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as provider:
        try:
            url = next(line.strip() for line in provider.stdout if line.startswith("http://"))
            folder = access_folder(tmp_path, f'[oidc]\nissuer = "{url}"\naudience = "ropewalk"\nroles = "same"')
            async with secured(SERVICE, folder) as node:
                form = {"grant_type": "client_credentials", "scope": "system/*.rs"}
                token = (await node.http.post(f"{url}/token", data=form, auth=("lab", "secret"))).json()
                caller = (await until(node, bearer(token["access_token"]), 200)).json()
                assert (caller["name"], caller["roles"]) == ("jwt:lab", ["viewer"])
        finally:
            provider.kill()
