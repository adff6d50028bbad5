"""HTTP Message Signatures (RFC 9421) of requests, by ECDSA over P-256, and the digest of their body (RFC 9530).

    key = new_signing_key()
    headers |= signature_of(key, url, headers, body, covered=["content-type"])
    profile["signing_keys"] = [public_jwk(key)]        what a receiver verifies them with

    for each in signatures_in(headers):                as a receiver
        is_signed(each, key, target_of("POST", url) | headers) and is_digest_of(headers[CONTENT_DIGEST], body)

http-sf parses the headers and cryptography signs. Both are loaded on first use, so that other services don't wait for
them. http-message-signatures would change what is sent and accepted: it always adds `created`, and refuses unknown
parameters.

Promise:    a signature fits only this body, this URL and these values of the covered headers.
Not given:  that a request is new. Cover a header that tells repeats apart.
Checked by: tests/net/security/test_message_signatures.py
"""

import hashlib
from base64 import b64encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import urlsplit

import msgspec
lazy import http_sf
lazy from cryptography.exceptions import InvalidSignature
lazy from cryptography.hazmat.primitives import hashes
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey

_COORDINATE_BYTES: Final = 32
_CURVE: Final = "P-256"
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}

CONTENT_DIGEST: Final = "content-digest"
SIGNATURE: Final = "signature"
SIGNATURE_INPUT: Final = "signature-input"

ALGORITHM: Final = "ecdsa-p256-sha256"
"""The algorithm's name in a signature's `alg` parameter."""


class SigningKey(msgspec.Struct, frozen=True, gc=False):
    """A private key, with its public point encoded as in RFC 7518. `id` is the key's thumbprint."""

    id: str
    private: bytes
    x: str
    y: str


class PublicKey(msgspec.Struct, frozen=True, gc=False):
    """A public key as a JSON Web Key (RFC 7517)."""

    kid: str
    x: str
    y: str
    kty: str = "EC"
    crv: str = _CURVE
    use: str = "sig"
    alg: str = "ES256"


def new_signing_key() -> SigningKey:
    """Return a new key, from the system's randomness."""
    numbers = ec.generate_private_key(ec.SECP256R1()).private_numbers()
    point = numbers.public_numbers
    x, y = (_base64url(each.to_bytes(_COORDINATE_BYTES, "big")) for each in (point.x, point.y))
    # RFC 7638: the members that make the key what it is, in the order of their names.
    thumbprint = hashlib.sha256(f'{{"crv":"{_CURVE}","kty":"EC","x":"{x}","y":"{y}"}}'.encode()).digest()
    return SigningKey(_base64url(thumbprint), numbers.private_value.to_bytes(_COORDINATE_BYTES, "big"), x, y)


def public_jwk(key: SigningKey) -> PublicKey:
    """Return the public half of a key as a JSON Web Key."""
    return PublicKey(key.id, key.x, key.y)


def signature_of(
    key: SigningKey,
    url: str,
    headers: Mapping[str, str],
    body: bytes,
    *,
    covered: Sequence[str],
    method: str = "POST",
) -> dict[str, str]:
    """Return the headers that sign a request's method, URL, body (if any) and `covered` headers.

    Header names must be in lower case.
    """
    digest = {CONTENT_DIGEST: f"sha-256=:{b64encode(hashlib.sha256(body).digest()).decode()}:"} if body else {}
    components = {**target_of(method, url), **{name: headers[name] for name in covered}, **digest}
    parameters = f';keyid="{key.id}"'
    signed = _loaded(key.private).sign(_base([*components], parameters, components), ec.ECDSA(hashes.SHA256()))
    signature = b"".join([number.to_bytes(_COORDINATE_BYTES, "big") for number in decode_dss_signature(signed)])
    return {
        **digest,
        SIGNATURE_INPUT: f"sig1={_listed([*components])}{parameters}",
        SIGNATURE: f"sig1=:{b64encode(signature).decode()}:",
    }


class MessageSignature(msgspec.Struct, frozen=True, gc=False):
    """A received signature, made with the key `key_id` over the `covered` components.

    `parameters` is the text of the signature's parameters, which is signed too. `algorithm` and `expires_s` are
    optional.
    """

    key_id: str
    covered: tuple[str, ...]
    parameters: str
    value: bytes
    algorithm: str = ""
    expires_s: int | None = None


def signatures_in(headers: Mapping[str, str]) -> list[MessageSignature]:
    """Parse the signatures in a message's headers, skipping any that are malformed or have no key id."""
    values = _dictionary(headers.get(SIGNATURE, ""))
    signatures = []
    for label, (components, parameters) in _dictionary(headers.get(SIGNATURE_INPUT, "")).items():
        value, _ = values.get(label, (None, {}))
        expires_s = parameters.get("expires")
        if (
            isinstance(value, bytes)
            and isinstance(components, list)
            # A component with parameters of its own is not a plain header.
            and all(name and isinstance(name, str) and not options for name, options in components)
            and "keyid" in parameters
            and (expires_s is None or type(expires_s) is int)
        ):
            covered = tuple([name for name, _ in components])
            text = http_sf.ser([([], parameters)]).removeprefix("()")
            key_id, algorithm = str(parameters["keyid"]), str(parameters.get("alg", ""))
            signatures.append(MessageSignature(key_id, covered, text, value, algorithm, expires_s))
    return signatures


def is_signed(signature: MessageSignature, key: PublicKey, components: Mapping[str, str]) -> bool:
    """Verify a message's signature with `key`. `components` are its headers plus `target_of`'s result.

    Raises ValueError if the key is not a point on the curve.
    """
    public = _loaded_public(key.x, key.y)
    if len(signature.value) != 2 * _COORDINATE_BYTES or not {*signature.covered} <= {*components}:
        return False
    halves = signature.value[:_COORDINATE_BYTES], signature.value[_COORDINATE_BYTES:]
    encoded = encode_dss_signature(*[int.from_bytes(half, "big") for half in halves])
    try:
        base = _base(signature.covered, signature.parameters, components)
        public.verify(encoded, base, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


def is_digest_of(content_digest: str, body: bytes) -> bool:
    """Return whether a Content-Digest has the SHA-256 of a body."""
    digest, _ = _dictionary(content_digest).get("sha-256", (None, {}))
    return bool(digest == hashlib.sha256(body).digest())


def target_of(method: str, url: str) -> dict[str, str]:
    """Return a request's derived components: method, authority, path and query (RFC 9421, 2.2)."""
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2].lower().removesuffix(_DEFAULT_PORTS.get(parts.scheme, ""))
    target = {"@method": method, "@authority": host, "@path": parts.path or "/"}
    return {**target, "@query": f"?{parts.query}"} if parts.query else target


def _base(covered: Sequence[str], parameters: str, components: Mapping[str, str]) -> bytes:
    """Return the signature base (RFC 9421, 2.5)."""
    lines = [f'"{name}": {components[name]}' for name in covered]
    return "\n".join([*lines, f'"@signature-params": {_listed(covered)}{parameters}']).encode("latin-1")


def _listed(names: Sequence[str]) -> str:
    return "(" + " ".join([f'"{name}"' for name in names]) + ")"


@lru_cache(maxsize=16)
def _loaded(private: bytes) -> EllipticCurvePrivateKey:
    """Load a private key. Cached, because loading takes longer than signing."""
    return ec.derive_private_key(int.from_bytes(private, "big"), ec.SECP256R1())


@lru_cache(maxsize=128)
def _loaded_public(x: str, y: str) -> EllipticCurvePublicKey:
    east, north = (int.from_bytes(urlsafe_b64decode(each + "=" * (-len(each) % 4)), "big") for each in (x, y))
    return ec.EllipticCurvePublicNumbers(east, north, ec.SECP256R1()).public_key()


def _dictionary(header: str) -> dict[str, tuple[Any, dict[str, Any]]]:
    """Parse a Structured Field dictionary (RFC 9651) into values with their parameters. An invalid one is empty."""
    try:
        return cast(dict[str, Any], http_sf.parse(header.encode(), tltype="dictionary"))
    except ValueError:
        return {}


def _base64url(value: bytes) -> str:
    return urlsafe_b64encode(value).rstrip(b"=").decode()
