"""A small OpenID Connect issuer that signs whatever a test asks for."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import jwt
from cryptography.hazmat.primitives.asymmetric import ec


class Issuer:
    """`keys` are published. While `is_down`, every request gets 503. `metadata` is added to each document."""

    def __init__(self) -> None:
        self.url, self.is_down, self.fetches = "", False, 0
        self.metadata: dict[str, object] = {}
        self.keys = {"first": new_key()}

    def settings(self, more: str = "") -> str:
        if not re.search(r"^(roles =|\[oidc\.roles)", more, re.MULTILINE):
            more = f'roles = "same"\n{more}'
        return f'[oidc]\nissuer = "{self.url}"\naudience = "ropewalk"\n{more}\n'

    def claims(self, **claims: object) -> dict[str, object]:
        """Return valid claims with these changes. None removes one."""
        usual = {"iss": self.url, "aud": "ropewalk", "sub": "ada", "exp": int(time.time()) + 1800}
        return {name: value for name, value in (usual | claims).items() if value is not None}

    def bearer(self, kid: str = "first", key=None, **claims: object) -> dict[str, str]:
        token = jwt.encode(self.claims(**claims), jwt.Key.load(key or self.keys[kid], "ES256"), headers={"kid": kid})
        return {"authorization": f"Bearer {token}"}

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            if b"/jwks" in await reader.readuntil(b"\r\n\r\n"):
                self.fetches += 1
                as_jwk = jwt.algorithms.ECAlgorithm.to_jwk
                keys = [as_jwk(key.public_key(), as_dict=True) | {"kid": kid} for kid, key in self.keys.items()]
                document = {"keys": [{"kty": "oct", "kid": "shared", "k": "A" * 43}, {"kty": "RSA"}, *keys]}
            else:
                document = {"issuer": self.url, "jwks_uri": f"{self.url}/jwks", "token_endpoint": f"{self.url}/token"}
            body, status = json.dumps(document | self.metadata).encode(), 503 if self.is_down else 200
            writer.write(b"HTTP/1.1 %d -\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body))
            await writer.drain()
        writer.close()


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


@asynccontextmanager
async def open_issuer() -> AsyncIterator[Issuer]:
    issuer = Issuer()
    async with await asyncio.start_server(issuer.answer, "127.0.0.1", 0) as server:
        issuer.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield issuer
