"""Verification of the access tokens (JWTs) of an OpenID Connect provider.

    issuer/.well-known/openid-configuration ──► jwks_uri ──► keys ──► a token's claims ──► Caller

One background task fetches the documents. A request waits for it only if no known key verifies its token.

Promise:    only the provider's current asymmetric keys verify a token; they go on working while it is down.
Not given:  token introspection. A token that the provider revokes is valid until it expires.
Checked by: tests/access/test_tokens.py
"""

import asyncio
import logging
import math
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
lazy import httpx
lazy import jwt

from ropewalk.access.credentials import Verified
from ropewalk.access.limits import CONFIRM_EVERY_S
from ropewalk.access.token_claims import LEEWAY_S, holder_of
from ropewalk.errors import described
from ropewalk.host.tasks import is_set_within
from ropewalk.http.authorization import access_unknown, bad_credential
from ropewalk.net.security.access_folder import AccessFolder, OidcSettings
from ropewalk.net.security.trust_store import tls_context_for
from ropewalk.net.urls import is_local_host
lazy from ropewalk.net.httpx_factory import new_httpx_client

LOG = logging.getLogger("ropewalk")

_TOKEN_CHARS_MAX: Final = 16_384
_DOCUMENT_BYTES_MAX: Final = 1_048_576
_KEYS_MAX: Final = 100
_RSA_BITS_MIN: Final = 2_048
"""RFC 7518, section 3.3."""

_ALGORITHMS: Final = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC": ("ES256", "ES384", "ES512"),
    "OKP": ("EdDSA",),
}
"""The signature algorithms of each key type. All are asymmetric, so that a published key can't sign."""

_Json = Mapping[str, Any]


class FetchTimings(NamedTuple):
    """When the provider's keys are fetched, in seconds since the last attempt, and how long an attempt may take.

    `soonest_s` applies for an unknown key and after a failure, and `first_s` while no attempt has succeeded.
    """

    every_s: float = 300.0
    soonest_s: float = 10.0
    first_s: float = 1.0
    timeout_s: float = 5.0


class _Key(NamedTuple):
    id: object
    algorithms: Sequence[str]
    public: Any


class _Provider(NamedTuple):
    metadata: _Json
    published: Sequence[_Json]
    keys: Sequence[_Key]


class TokenVerifier:
    """The verifier for the provider in an access folder's settings. It calls `on_change` when the keys change."""

    def __init__(self, access: AccessFolder, on_change: Callable[[], None]) -> None:
        self.timings = FetchTimings()
        self._access = access
        self._on_change = on_change
        self._now_s = asyncio.get_running_loop().time
        self._issuer = ""
        self._provider: _Provider | None = None
        self._problem = ""
        self._tried_s = -math.inf
        self._is_wanted, self._has_tried = asyncio.Event(), asyncio.Event()

    @property
    def warnings(self) -> list[str]:
        """The reason why the last attempt to fetch the keys has failed, if it has."""
        return [self._problem] if self._settings() and self._problem else []

    async def metadata(self) -> _Json | None:
        """Return the provider's discovery document, or None without a provider. Raises Problem (503) if unknown."""
        return None if self._settings() is None else (await self._known()).metadata

    async def verify(self, token: str) -> Verified:
        """Return the caller of a token. Raises Problem: 401 if it is invalid, 503 if the keys were never fetched."""
        if len(token) > _TOKEN_CHARS_MAX or token.count(".") != 2:
            raise bad_credential(
                f"The credential is neither an API key nor a JWT of up to {_TOKEN_CHARS_MAX:,} bytes."
            )
        provider = await self._known()
        verified = self._verified(token, provider.keys)
        if verified is None and self._now_s() - self._tried_s >= self.timings.soonest_s:
            await self._fetch_now()
            verified = self._verified(token, (await self._known()).keys)
        if verified is None:
            raise bad_credential(f"No key of {self._issuer} has signed this token with an asymmetric algorithm.")
        return verified

    async def refresh_for_ever(self) -> None:
        """Fetch the provider's documents whenever that is due, until cancelled."""
        while True:
            settings, timings = self._settings(), self.timings
            pause_s = timings.soonest_s if self._problem else timings.every_s
            is_due = self._now_s() - self._tried_s >= (pause_s if self._provider else timings.first_s)
            if settings is not None and (is_due or self._is_wanted.is_set()):
                await self._refresh(settings.issuer)
            self._is_wanted.clear()
            self._has_tried.set()
            self._has_tried = asyncio.Event()
            await is_set_within(self._is_wanted, CONFIRM_EVERY_S)

    def _settings(self) -> OidcSettings | None:
        """Return the current settings, and forget the keys of an issuer that they no longer name."""
        settings = self._access.settings.oidc
        if (issuer := settings.issuer if settings else "") != self._issuer:
            self._issuer, self._provider, self._problem, self._tried_s = issuer, None, "", -math.inf
        return settings

    async def _known(self) -> _Provider:
        if self._settings() and self._tried_s == -math.inf:
            await self._fetch_now()
        if self._settings() is None or self._provider is None:
            raise access_unknown("This node has not yet fetched the keys of the token's provider. Retry later.")
        return self._provider

    async def _fetch_now(self) -> None:
        self._is_wanted.set()
        await is_set_within(self._has_tried, self.timings.timeout_s + 1)

    async def _refresh(self, issuer: str) -> None:
        provider, problem = self._provider, ""
        try:
            async with asyncio.timeout(self.timings.timeout_s):
                is_secure = urlsplit(issuer).scheme == "https"
                trusted = await asyncio.to_thread(self._access.client_context) if is_secure else None
                provider = await _fetch(issuer, trusted)
        except Exception as error:  # noqa: BLE001 - no answer of the provider may stop the node
            problem = f"Can't fetch the keys of {issuer}: {described(error)}"
        self._settings()
        if issuer != self._issuer:
            return
        if problem and not self._problem:
            LOG.warning("%s", problem)
        before, self._provider, self._problem, self._tried_s = self._provider, provider, problem, self._now_s()
        if before is not None and provider is not None and before.published != provider.published:
            self._on_change()

    def _verified(self, token: str, keys: Sequence[_Key]) -> Verified | None:
        """Return the caller of a token, or None if none of the keys has signed it."""
        settings = self._settings()
        if settings is None:
            return None
        try:
            header = jwt.get_unverified_header(token)
            for key in keys:
                if header.get("kid", key.id) == key.id and header.get("alg") in key.algorithms:
                    with suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError):
                        claims = jwt.decode(
                            token,
                            jwt.Key.load(key.public, header["alg"]),
                            issuer=settings.issuer,
                            leeway=LEEWAY_S,
                            options={"require": ["exp", "sub"], "verify_iat": False, "verify_aud": False},
                        )
                        return holder_of(header, claims, settings)
        except jwt.ExpiredSignatureError:
            raise bad_credential("The token has expired. Get a new one.") from None
        except jwt.InvalidIssuerError:
            raise bad_credential(f"The token's claim `iss` is not {settings.issuer}.") from None
        except (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError) as error:
            raise bad_credential(f"Invalid token: {str(error)[:100].rstrip('.')}.") from None
        return None


async def _fetch(issuer: str, trusted: ssl.SSLContext | None) -> _Provider:
    metadata = await _document(f"{issuer.rstrip('/')}/.well-known/openid-configuration", trusted)
    if metadata.get("issuer") != issuer:
        raise ValueError(f"its document names the issuer {metadata.get('issuer')!r:.200}. Use that in access.toml.")
    url = urlsplit(str(metadata.get("jwks_uri")))
    if url.scheme != "https" and not (trusted is None and url.scheme == "http" and is_local_host(url.hostname or "")):
        raise ValueError("its `jwks_uri` needs https://.")
    listed = (await _document(url.geturl(), trusted)).get("keys")
    published = msgspec.convert(listed, list[dict[str, Any]])[:_KEYS_MAX]
    return _Provider(metadata, published, await asyncio.to_thread(_keys_in, published))


async def _document(url: str, trusted: ssl.SSLContext | None) -> _Json:
    content = bytearray()
    async with (
        new_httpx_client(httpx.AsyncClient, timeout=None, tls=trusted or tls_context_for(url)) as http,
        # Not compressed, so that the limit holds for what is parsed.
        http.stream("GET", url, headers={"accept-encoding": "identity"}) as response,
    ):
        if not response.is_success:
            raise ValueError(f"{url} answers {response.status_code}.")
        async for piece in response.aiter_raw():
            content += piece
            if len(content) > _DOCUMENT_BYTES_MAX:
                raise ValueError(f"{url} has more than {_DOCUMENT_BYTES_MAX:,} bytes.")
    return msgspec.json.decode(content, type=dict[str, Any])


def _keys_in(published: Sequence[_Json]) -> list[_Key]:
    """Return the public signature keys of a key set. RFC 7517 says to ignore keys that can't be used."""
    keys = []
    for each in published:
        algorithms = [name for name in _ALGORITHMS.get(str(each.get("kty")), ()) if each.get("alg", name) == name]
        if algorithms and each.get("use", "sig") == "sig" and "d" not in each:
            with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError):
                public = jwt.PyJWK(dict(each)).key
                if each["kty"] != "RSA" or public.key_size >= _RSA_BITS_MIN:
                    keys.append(_Key(each.get("kid"), algorithms, public))
    return keys
