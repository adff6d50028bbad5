"""X.509 certificates that identify sites, servers and clients: an authority issues them, each in a file.

    create_certificates(Path("keys"), ["north", "south"])     as an operator: keys/north.pem, keys/south.pem
    revoke_certificates(Path("keys"), ["south"])              sites that have read this list no longer trust south

    own = Credentials.read("keys/north.pem")                  as north
    signature = own.sign(message)
    signer = own.signer(certificate, signature, message)      as any of them: "north", or None

A file holds a private key, its certificate, and the trusted authorities' certificates, in the format that TLS clients
read. The cryptography library is imported on first use, so that other services start faster.

Promise:    `signer` is the name in a certificate that a trusted authority has issued and not revoked, and whose key
            has signed.
Checked by: tests/net/security/test_certificates.py
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

import msgspec
lazy from cryptography import x509
lazy from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives import hashes
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
lazy from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ropewalk.errors import Rejected
from ropewalk.host.folders import exists, make_folder, write_private

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey

_AUTHORITY: Final = "authority"
KEY_FILE: Final = f"{_AUTHORITY}.key.pem"
"""The file with the authority's private key. Anyone who has it can sign in any name."""

ACCESS_KEY_FILE: Final = "ca.key"
"""The name of that file in a folder of `ropewalk access init`."""

AUTHORITY_FILE: Final = f"{_AUTHORITY}.certificate.pem"
"""The authority's certificate, which proxies need for verification.

The dot avoids clashes with site names.
"""

REVOKED_FILE: Final = f"{_AUTHORITY}.revoked.pem"
"""The authority's certificate revocation list (CRL), which proxies read too."""

_ISSUED_FILE: Final = f"{_AUTHORITY}.issued.pem"
"""The file with all issued certificates, without their private keys."""

_ARCHIVE: Final = "archive"
"""The organizational unit that marks a certificate as an archive site's."""

_VALID: Final = timedelta(days=3_650)
_SERVER_VALID: Final = timedelta(days=820)
"""Apple's systems refuse a server certificate that is valid for more than 825 days."""

_KEY_USES: Final = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"),
    *("encipher_only", "decipher_only"),
)
_CLOCKS_DIFFER: Final = timedelta(days=1)
_KNOWN_MAX: Final = 1_000


class Signer(msgspec.Struct, frozen=True):
    """The identity of a signer.

    With `is_archive`, it may also forward others' changes without their signatures.
    """

    name: str
    is_archive: bool = False


class _Known(msgspec.Struct, frozen=True):
    """The parsed contents of a certificate that a trusted authority has issued."""

    signer: Signer
    key: EllipticCurvePublicKey
    ends_s: float
    is_revoked: bool


class Revocations(msgspec.Struct, frozen=True):
    """An authority's list of revoked certificates. A newer one has a higher number."""

    authority: bytes
    number: int
    encoded: bytes
    serials: frozenset[int]


class Credentials:
    """A private key, its certificate, and the authorities that its owner trusts."""

    def __init__(
        self,
        path: Path,
        key: EllipticCurvePrivateKey,
        certificate: x509.Certificate,
        authorities: Sequence[x509.Certificate],
    ) -> None:
        self.path = path
        self.certificate = certificate.public_bytes(Encoding.DER)
        self.authorities = "".join(each.public_bytes(Encoding.PEM).decode() for each in authorities)
        self._key = key
        self._trusted = authorities
        self._revoked: dict[bytes, Revocations] = {}
        """The newest revocation list of each authority, by the authority's fingerprint."""
        self._known: dict[bytes, _Known | None] = {}
        known = self._read(self.certificate)
        if known is None:
            raise Rejected(f"{path} has a certificate that none of its authorities has issued.")
        self.owner = known.signer

    @classmethod
    def read(cls, file: str | Path) -> Credentials:
        """Load credentials from a PEM file. Raises Rejected if it can't be read, or lacks a part."""
        path = Path(file)
        try:
            content = path.read_bytes()
            key = load_pem_private_key(content, password=None)
            certificate, *authorities = x509.load_pem_x509_certificates(content)
        except OSError as error:
            raise Rejected(f"Can't read the certificate {path}: {error.strerror}.") from error
        except (ValueError, TypeError) as error:
            raise Rejected(
                f"{path} must have a private key without a password, its certificate, and that of the authority that "
                f"issued it, in PEM format ({error})."
            ) from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise Rejected(f"{path} must have a private key for ECDSA, and first the certificate of this key.")
        return cls(path, key, certificate, authorities)

    def sign(self, message: bytes) -> bytes:
        """Return the signature of a message."""
        return self._key.sign(message, ec.ECDSA(hashes.SHA256()))

    def signer(self, certificate: bytes, signature: bytes, message: bytes, *, is_new: bool = True) -> Signer | None:
        """Verify a signature and return the signer, or None if the signature or certificate is not trusted.

        With `is_new`, the certificate must also be unexpired and unrevoked.
        """
        known = self._known_of(certificate)
        if known is None or (is_new and (known.is_revoked or known.ends_s < time.time())):
            return None
        try:
            known.key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
        except InvalidSignature:
            return None
        return known.signer

    def revoked_signer(self, certificate: bytes) -> Signer | None:
        """Return a certificate's owner if a trusted authority has issued and revoked it, else None."""
        known = self._known_of(certificate)
        return known.signer if known is not None and known.is_revoked else None

    @property
    def revoked(self) -> tuple[bytes, ...]:
        """The newest known revocation list of each authority, encoded."""
        return tuple(self._revoked[authority].encoded for authority in sorted(self._revoked))

    def newer(self, encoded: bytes) -> Revocations | None:
        """Parse a certificate revocation list (RFC 5280), or return None if it is not newer than the last.

        Raises Rejected if it is invalid, or no trusted authority has signed it.
        """
        try:
            is_text = encoded.startswith(b"-----BEGIN")
            listed = x509.load_pem_x509_crl(encoded) if is_text else x509.load_der_x509_crl(encoded)
            number = listed.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
            serials = frozenset(each.serial_number for each in listed)
        except (ValueError, x509.ExtensionNotFound) as error:
            raise Rejected(f"This is no numbered list of revoked certificates ({error}).") from error
        for each in self._trusted:
            key = cast("EllipticCurvePublicKey", each.public_key())
            if listed.issuer == each.subject and listed.is_signature_valid(key):
                authority, last = _fingerprint(each), self._revoked.get(_fingerprint(each))
                if last is not None and last.number >= number:
                    return None
                return Revocations(authority, number, listed.public_bytes(Encoding.DER), serials)
        raise Rejected("No authority that this site trusts has signed this list of revoked certificates.")

    def revoke(self, revocations: Revocations) -> None:
        """Install a revocation list, so that its certificates are no longer trusted for new messages."""
        self._revoked[revocations.authority] = revocations
        self._known.clear()

    def _known_of(self, certificate: bytes) -> _Known | None:
        if certificate not in self._known:
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[certificate] = self._read(certificate)
        return self._known[certificate]

    def _read(self, encoded: bytes) -> _Known | None:
        try:
            certificate = x509.load_der_x509_certificate(encoded)
            key, name = certificate.public_key(), _name_of(certificate)
            units = certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
        except ValueError:
            return None
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return None
        for authority in self._trusted:
            if not is_issued_by([authority], certificate):
                continue
            signer = Signer(name, is_archive=any(each.value == _ARCHIVE for each in units))
            revocations = self._revoked.get(_fingerprint(authority))
            is_revoked = revocations is not None and certificate.serial_number in revocations.serials
            return _Known(signer, key, certificate.not_valid_after_utc.timestamp(), is_revoked)
        return None


class Authority:
    """A certificate authority: its private key and its self-signed certificate."""

    def __init__(self, key: EllipticCurvePrivateKey, certificate: x509.Certificate) -> None:
        self.key = key
        self.certificate = certificate

    @classmethod
    def create(cls) -> Authority:
        """Return a new authority."""
        key, issuer = _new_key(), _named(_AUTHORITY)
        return cls(key, _issued(issuer, key.public_key(), issuer, key, is_authority=True))

    @classmethod
    def parse(cls, key_pem: bytes) -> Authority:
        """Load an authority from its `key_pem`. Raises ValueError or TypeError if that is invalid."""
        key = load_pem_private_key(key_pem, password=None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("it must have a private key for ECDSA")
        return cls(key, x509.load_pem_x509_certificate(key_pem))

    @property
    def certificate_pem(self) -> bytes:
        """The certificate, which those who trust this authority need."""
        return _pem(self.certificate)

    @property
    def key_pem(self) -> bytes:
        """The private key, followed by the certificate."""
        return _private_pem(self.key) + self.certificate_pem

    def issue(self, name: str, *, hosts: Sequence[str] = (), unit: str = "") -> bytes:
        """Return a new private key with its certificate chain. With `hosts`, it is valid for a server too."""
        key = _new_key()
        issued = _issued(_named(name, unit=unit), key.public_key(), self.certificate.subject, self.key, hosts=hosts)
        return _private_pem(key) + _pem(issued, self.certificate)

    def reissue(self, old: x509.Certificate) -> bytes:
        """Return a new private key and certificate chain for the subject and hosts of `old`."""
        key = _new_key()
        issued = _issued(old.subject, key.public_key(), self.certificate.subject, self.key, hosts=hosts_of(old))
        return _private_pem(key) + _pem(issued, self.certificate)

    @property
    def needs_extension(self) -> bool:
        """True if this authority would end before a server's certificate that it issues now."""
        return self.certificate.not_valid_after_utc < datetime.now(UTC) + _SERVER_VALID

    def extended(self) -> Authority:
        """Return this authority with a new end. Its name and key stay, so all that it has issued stays valid."""
        name = self.certificate.subject
        return Authority(self.key, _issued(name, self.key.public_key(), name, self.key, is_authority=True))


def is_issued_by(authorities: Sequence[x509.Certificate], certificate: x509.Certificate | bytes) -> bool:
    """Return True if one of the authorities has directly signed a certificate, which may be in DER format."""
    for authority in authorities:
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
            parsed = x509.load_der_x509_certificate(certificate) if isinstance(certificate, bytes) else certificate
            parsed.verify_directly_issued_by(authority)
            return True
    return False


def hosts_of(certificate: x509.Certificate) -> list[str]:
    """Return the names and addresses for which a certificate is valid. A client's has none."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [str(each.value) for each in names if isinstance(each, x509.DNSName | x509.IPAddress)]


def create_certificates(folder: Path, names: Sequence[str], *, is_archive: bool = False) -> list[Path]:
    """Issue a certificate for each name, and return their files. The first time, the authority is created too.

    Raises Rejected if the folder can't be written to, or has no valid authority.
    """
    with _written_to(folder):
        make_folder(folder)
        if not exists(folder / KEY_FILE) and not exists(folder / ACCESS_KEY_FILE):
            _create_authority(folder)
        authority = _authority_in(folder)
        files = []
        for name in names:
            content = authority.issue(name, unit=_ARCHIVE if is_archive else "")
            files.append(folder / f"{name}.pem")
            issued = _issued_in(folder)
            # One of an earlier release is only in the file that is replaced now.
            with suppress(ValueError):
                issued += [each for each in _certificates_in(files[-1])[:1] if each not in issued]
            write_private(folder / _ISSUED_FILE, _pem(*issued, x509.load_pem_x509_certificate(content)))
            write_private(files[-1], content)
        return files


def revoke_certificates(folder: Path, names: Sequence[str]) -> Path:
    """Revoke all certificates issued for these names, and return the revocation list's file.

    Raises Rejected if a name has no certificate, or the folder has no valid authority.
    """
    with _written_to(folder):
        authority = _authority_in(folder)
        issued = _issued_in(folder)
        # Those of earlier releases are only in the files of their sites.
        issued += [each for name in names for each in _certificates_in(folder / f"{name}.pem")[:1]]
        for name in names:
            if name not in map(_name_of, issued):
                raise Rejected(f"{folder} has no certificate of {name}.")
        file, number = folder / REVOKED_FILE, 1
        now = datetime.now(UTC)
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(authority.certificate.subject)
            .last_update(now - _CLOCKS_DIFFER)
            .next_update(now + _VALID)
        )
        revoked = {each.serial_number: now for each in issued if _name_of(each) in names}
        if exists(file):
            before = x509.load_pem_x509_crl(file.read_bytes())
            number += before.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
            revoked |= {each.serial_number: each.revocation_date_utc for each in before}
        for serial, since in revoked.items():
            entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(since).build()
            builder = builder.add_revoked_certificate(entry)
        signed = builder.add_extension(x509.CRLNumber(number), critical=False).sign(authority.key, hashes.SHA256())
        write_private(file, signed.public_bytes(Encoding.PEM))
        return file


@contextmanager
def _written_to(folder: Path) -> Iterator[None]:
    """Convert errors in a certificate folder to Rejected."""
    try:
        yield
    except OSError as error:
        raise Rejected(f"Can't write certificates to {folder}: {error.strerror}.") from error
    except (ValueError, TypeError) as error:
        raise Rejected(
            f"{folder / KEY_FILE} is no authority that Ropewalk has created ({error}). Use another folder."
        ) from error


def _create_authority(folder: Path) -> None:
    authority = Authority.create()
    # The key comes last: where it is, the authority is taken for complete.
    write_private(folder / AUTHORITY_FILE, authority.certificate_pem)
    write_private(folder / KEY_FILE, authority.key_pem)


def _authority_in(folder: Path) -> Authority:
    """Return a folder's authority. It may be that of `ropewalk access init`."""
    for name in (KEY_FILE, ACCESS_KEY_FILE):
        if exists(folder / name):
            return Authority.parse((folder / name).read_bytes())
    raise Rejected(f"{folder} has no {KEY_FILE}. Use the folder in which the certificates were created.")


def _issued_in(folder: Path) -> list[x509.Certificate]:
    """Return the certificates on record as issued in a folder. Older releases recorded none."""
    return _certificates_in(folder / _ISSUED_FILE)


def _certificates_in(file: Path) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(file.read_bytes()) if exists(file) else []


def _named(name: str, *, unit: str = "") -> x509.Name:
    units = [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit)] if unit else []
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name), *units])


def _issued(
    subject: x509.Name,
    key: EllipticCurvePublicKey,
    issuer: x509.Name,
    signing: EllipticCurvePrivateKey,
    *,
    is_authority: bool = False,
    hosts: Sequence[str] = (),
) -> x509.Certificate:
    """Issue a certificate (RFC 5280) that binds `key` to `subject`."""
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCKS_DIFFER)
        .not_valid_after(now + (_SERVER_VALID if hosts else _VALID))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signing.public_key()), critical=False)
    )
    if is_authority:
        # Python verifies strictly, and refuses an authority without this.
        uses = dict.fromkeys(_KEY_USES, False) | {"key_cert_sign": True, "crl_sign": True}
        builder = builder.add_extension(x509.KeyUsage(**uses), critical=True)
    else:
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_host_name, hosts)), critical=False)
    return builder.sign(signing, hashes.SHA256())


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _new_key() -> EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _name_of(certificate: x509.Certificate) -> str:
    [name] = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(name.value)


def _fingerprint(certificate: x509.Certificate) -> bytes:
    return certificate.fingerprint(hashes.SHA256())


def _pem(*certificates: x509.Certificate) -> bytes:
    return b"".join(each.public_bytes(Encoding.PEM) for each in certificates)


def _private_pem(key: EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
