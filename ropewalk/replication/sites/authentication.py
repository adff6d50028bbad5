"""Authentication of requests and responses between sites, by a key, a certificate or a shared secret.

    request     Ropewalk-Proof: NONCE HMAC(secret, path, nonce, body)
                Ropewalk-Certificate: NONCE CERTIFICATE-OR-PUBLIC-KEY SIGNATURE(path, nonce, body)
    response    the same, with "answer" for the path and the nonce of the request

The secret proves that a site belongs to the same organisation: the others trust it with all data, in every site's
name. A signature proves which site it is. Neither encrypts anything, so use https between machines.

Checked by: tests/replication/sites/test_authentication.py, test_certificates.py, test_keys.py
"""

import hmac
from base64 import b64decode, b64encode
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from ropewalk.errors import Rejected
from ropewalk.host.system import random_bytes
from ropewalk.http.problems import Problem
from ropewalk.net.security.certificates import Credentials, Signer
from ropewalk.net.security.keys import Identity, Keys
from ropewalk.net.urls import without_password

PROOF: Final = "Ropewalk-Proof"
CERTIFICATE: Final = "Ropewalk-Certificate"

_ANSWER: Final = "answer"
_NONCE_BYTES: Final = 16

_WANTED: Final[Mapping[type, tuple[str, str]]] = {
    type(None): ("the shared secret of the sites", "Give all sites the same one."),
    Keys: ("a key that this site knows", "Tell this site the public key of the sender."),
    Credentials: ("a certificate that this site trusts", "Use one of the same authority."),
}
"""For each kind of identity, the proof that peers need and the advice given if they lack it."""


class SiteAuthenticator:
    """Authenticates messages between sites with a secret, a key or certificate, or not at all.

    With both a secret and an identity, it sends both proofs and accepts either. So sites of one organisation can
    share a secret and use certificates with others, and a group can migrate from the secret to signatures one site at
    a time.
    """

    def __init__(self, secret: str = "", own: Identity | None = None) -> None:
        self._secret = secret
        self.own = own

    def of_request(self, path: str, body: bytes) -> dict[str, str]:
        """Return the authentication headers for a request."""
        return self._headers(path, new_nonce(), body)

    def of_answer(self, asked: Mapping[str, str], body: bytes) -> dict[str, str]:
        """Return the authentication headers for a response. `asked` holds the request's headers."""
        return self._headers(_ANSWER, _nonce_of(asked), body)

    def sender(self, path: str, headers: Mapping[str, str], body: bytes) -> Signer | None:
        """Authenticate a request and return its signer, or None if it is accepted without a signature.

        A signer that also has the secret counts as an archive. Raises Problem (403) if authentication fails.
        """
        self.check_revoked(headers)
        is_proven, signer = self._checked(path, headers, body)
        if not is_proven:
            wanted, advice = _WANTED[type(self.own)]
            detail = f"The request does not prove that its sender has {wanted}. {advice}"
            raise Problem(HTTPStatus.FORBIDDEN, "no_proof", detail)
        return signer

    def answerer(self, url: str, asked: Mapping[str, str], headers: Mapping[str, str], body: bytes) -> Signer | None:
        """Authenticate a response and return its signer, or None if it is accepted unsigned.

        `asked` holds the request's headers. Raises Rejected if authentication fails.
        """
        self.check_revoked(headers)
        is_proven, signer = self._checked(_ANSWER, headers, body)
        if not is_proven or (self.wants_any and _nonce_of(headers) != _nonce_of(asked)):
            raise Rejected(f"{without_password(url)} does not have {_WANTED[type(self.own)][0]}.")
        return signer

    @property
    def is_strict(self) -> bool:
        """Return True if peers must authenticate with a key or certificate, not a shared secret."""
        return self.own is not None and not self._secret

    def check_revoked(self, headers: Mapping[str, str]) -> None:
        """Raise Problem (403) if the certificate or key in the headers of a request or an answer was revoked."""
        _, certificate, _ = _certificate_in(headers)
        signer = self.own and self.own.revoked_signer(certificate)
        if signer:
            kind = "key" if isinstance(self.own, Keys) else "certificate"
            detail = f"The {kind} of {signer.name} was revoked. If it was replaced, use the new one."
            raise Problem(HTTPStatus.FORBIDDEN, "no_proof", detail)

    @property
    def wants_any(self) -> bool:
        """Return True if other sites must authenticate at all."""
        return bool(self._secret) or self.own is not None

    def _headers(self, about: str, nonce: str, body: bytes) -> dict[str, str]:
        headers = {PROOF: proof_of(self._secret, about, nonce, body)} if self._secret else {}
        if self.own is not None:
            signature = self.own.sign(_signed(about, nonce, body))
            headers[CERTIFICATE] = " ".join((nonce, *map(_text, (self.own.certificate, signature))))
        return headers

    def _checked(self, about: str, headers: Mapping[str, str], body: bytes) -> tuple[bool, Signer | None]:
        has_secret = self._secret != "" and is_proven(self._secret, about, headers.get(PROOF, ""), body)
        if self.own is not None:
            nonce, certificate, signature = _certificate_in(headers)
            signer = self.own.signer(certificate, signature, _signed(about, nonce, body))
            if signer is not None:
                return True, Signer(signer.name, is_archive=signer.is_archive or has_secret)
        return has_secret or not self.wants_any, None


def unsigned_refusal(site: str) -> str:
    """Return the message of a site under access control whose exchange would not need signatures."""
    return (
        f"{site} runs with --access, so it exchanges only signed changes. Give each site a key (`ropewalk sites "
        "keys`) or a certificate (`ropewalk sites certify`), or set ROPEWALK_SITES_SECRET."
    )


def new_nonce() -> str:
    """Return a random nonce."""
    return random_bytes(_NONCE_BYTES).hex()


def proof_of(secret: str, about: str, nonce: str, body: bytes) -> str:
    """Return the Ropewalk-Proof header for a body: the nonce and an HMAC."""
    return f"{nonce} {hmac.digest(secret.encode(), _signed(about, nonce, body), 'sha256').hex()}"


def is_proven(secret: str, about: str, proof: str, body: bytes) -> bool:
    """Return True if `proof` shows that the body's sender has the secret."""
    return hmac.compare_digest(proof.encode(), proof_of(secret, about, proof.partition(" ")[0], body).encode())


def _signed(about: str, nonce: str, body: bytes) -> bytes:
    return f"{about}\n{nonce}\n".encode() + body


def _nonce_of(headers: Mapping[str, str]) -> str:
    """Extract the nonce from the certificate header or the proof header."""
    return (headers.get(CERTIFICATE) or headers.get(PROOF, "")).partition(" ")[0]


def _certificate_in(headers: Mapping[str, str]) -> tuple[str, bytes, bytes]:
    """Parse the certificate header into nonce, certificate and signature, which are empty if missing."""
    nonce, _, rest = headers.get(CERTIFICATE, "").partition(" ")
    certificate, _, signature = rest.partition(" ")
    try:
        return nonce, b64decode(certificate, validate=True), b64decode(signature, validate=True)
    except ValueError:
        return nonce, b"", b""


def _text(signed: bytes) -> str:
    return b64encode(signed).decode()
