"""Ed25519 key pairs that identify sites: each site has its private key and all public keys.

    keys = [create_keys(name) for name in ("north", "south")]          as an operator
    own = Keys("north", keys[0].private, "north:PUBLIC,south:PUBLIC")  as north
    signature = own.sign(message)
    signer = own.signer(own.certificate, signature, message)           as any of them: "north", or None

Each site has a list of all public keys. This needs no authority and no files. If sites change often, certificates
(`ropewalk.net.security.certificates`) are less work: the list need not change.

Promise:    `signer` is the name that was given with the public key which belongs to the signature.
Checked by: tests/net/security/test_keys.py
"""

import re
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.net.security.certificates import Credentials, Revocations, Signer

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

_ARCHIVE: Final = "archive"
_REVOKED: Final = "revoked"
_BETWEEN: Final = re.compile(r"[\s,]+")


class NewKeys(msgspec.Struct, frozen=True):
    """A site's key pair as text: `public`, with the site's name, for all sites, and `private` for itself."""

    private: str
    public: str


class _Known(msgspec.Struct, frozen=True):
    signer: Signer
    key: Ed25519PublicKey
    is_revoked: bool


class Keys:
    """The private key of the site `name`, and the public keys of all `known` sites: NAME:KEY, joined by commas.

    A key may have the suffix `:archive`, for a site that may forward others' changes without their signatures, or
    `:revoked`, for one that is refused. Changes that a revoked site has signed are still accepted from other sites.
    """

    def __init__(self, name: str, private: str, known: str) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        try:
            self._key = Ed25519PrivateKey.from_private_bytes(_decoded(private))
        except ValueError as error:
            raise Rejected(
                f"The private key of {name} is invalid. Use one that `ropewalk sites keys` has created."
            ) from error
        public = self._key.public_key()
        self.certificate = public.public_bytes_raw()
        """This site's public key, which is sent in place of a certificate."""
        self._known: dict[bytes, _Known] = {}
        for key, told in _read(known):
            before = self._known.setdefault(key, told)
            if (before.signer, before.is_revoked) != (told.signer, told.is_revoked):
                raise Rejected(
                    f"The same public key is given for {before.signer.name} and again for {told.signer.name}, with "
                    "another name or mark. Give it once."
                )
        is_told = any(each.signer.name == name and not each.is_revoked for each in self._known.values())
        if is_told and self.certificate not in self._known:
            raise Rejected(f"The private key of {name} does not belong to the public key that is known of {name}.")
        self.owner = self._known.setdefault(self.certificate, _Known(Signer(name), public, is_revoked=False)).signer
        if self.owner.name != name:
            raise Rejected(f"This is the private key of {self.owner.name}, and this site is {name}.")

    revoked: Final[tuple[bytes, ...]] = ()
    """Always empty: keys have no revocation lists, and are marked as revoked in each site's configuration."""

    def sign(self, message: bytes) -> bytes:
        """Return the signature of a message."""
        return self._key.sign(message)

    def signer(self, certificate: bytes, signature: bytes, message: bytes, *, is_new: bool = True) -> Signer | None:
        """Return the signer of a message, or None if unknown. A revoked key is unknown if the message `is_new`."""
        from cryptography.exceptions import InvalidSignature

        known = self._known.get(certificate)
        if known is None or (is_new and known.is_revoked):
            return None
        try:
            known.key.verify(signature, message)
        except InvalidSignature:
            return None
        return known.signer

    def revoked_signer(self, certificate: bytes) -> Signer | None:
        """Return the owner of a public key if the key is revoked, else None."""
        known = self._known.get(certificate)
        return known.signer if known is not None and known.is_revoked else None

    def newer(self, _: bytes) -> Revocations | None:
        """Raise Rejected: keys are revoked in a site's configuration, not by a revocation list."""
        raise Rejected(
            "This site has a key and no certificate, so it knows no authority that could revoke others. Mark the "
            f"public key of a site as NAME:KEY:{_REVOKED} at all others."
        )


Identity = Credentials | Keys
"""A site's signing identity: X.509 credentials, or Ed25519 keys."""


def create_keys(name: str) -> NewKeys:
    """Return new keys for a site."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    key = Ed25519PrivateKey.generate()
    return NewKeys(_encoded(key.private_bytes_raw()), f"{name}:{_encoded(key.public_key().public_bytes_raw())}")


def _read(known: str) -> Iterator[tuple[bytes, _Known]]:
    """Parse a list of public keys, and yield each with its owner."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    for entry in filter(None, _BETWEEN.split(known)):
        name, _, rest = entry.partition(":")
        encoded, _, mark = rest.partition(":")
        try:
            if not name or mark not in ("", _ARCHIVE, _REVOKED):
                raise ValueError(mark)
            public = _decoded(encoded)
            key = Ed25519PublicKey.from_public_bytes(public)
        except ValueError as error:
            raise Rejected(
                f"Invalid public key {entry!r}. Use NAME:KEY as `ropewalk sites keys` prints it, with :{_ARCHIVE} or "
                f":{_REVOKED} behind it if needed."
            ) from error
        yield public, _Known(Signer(name, is_archive=mark == _ARCHIVE), key, is_revoked=mark == _REVOKED)


def _encoded(key: bytes) -> str:
    return urlsafe_b64encode(key).decode().rstrip("=")


def _decoded(text: str) -> bytes:
    """Decode a key. Raises ValueError if the text is not valid base64."""
    return b64decode(text.strip() + "=", altchars=b"-_", validate=True)
