"""The certificate and the authorities of an access folder, and the TLS contexts that use them.

Promise:    a valid change replaces the old content for all new connections, even while the other file is broken; a
            removed authority's clients are disconnected; an expired certificate never replaces another.
Checked by: tests/access/test_certificates.py
"""

import logging
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakSet

from ropewalk.errors import Rejected
from ropewalk.net.security.access_files import AccessFiles
from ropewalk.net.security.certificates import is_issued_by
from ropewalk.net.security.expiry import Expiry, certificates_in, why_not_current
from ropewalk.net.security.reloading_context import ReloadingContext, load_identity
from ropewalk.text.decoding import UnreadableText, decode

LOG = logging.getLogger("ropewalk")

TLS_FILE: Final = "tls.pem"
CA_FILE: Final = "ca.pem"

_SECRET_FILES: Final = ("tls/tls.crt", "tls/tls.key")
"""A Kubernetes TLS Secret, such as cert-manager's, mounted at `tls/`. It takes the place of `tls.pem`."""


class TlsFiles:
    """The TLS files in `folder`. The certificate is read only when a listener needs it.

    `warnings` names the files that are not in force, and the certificates that end soon.
    """

    def __init__(self, folder: Path | AccessFiles) -> None:
        self._files = folder if isinstance(folder, AccessFiles) else AccessFiles(folder)
        self._folder = self._files.path
        self._identity = self._authorities = b""
        self._expiries: dict[str, tuple[Expiry, Path]] = {}
        self._contexts: WeakSet[ReloadingContext] = WeakSet()
        self.warnings: list[str] = []
        # Behind a proxy that does TLS, a broken file is only a warning.
        with suppress(Rejected):
            self._load_authorities()

    def server_context(self, client_certificates: ssl.VerifyMode) -> ssl.SSLContext:
        """Return a context for a listener, which follows the files. Raises Rejected if they are invalid."""
        if not self._identity:
            self._load_authorities()
            self._load_identity()
            self.refresh()
        if client_certificates == ssl.CERT_REQUIRED and not self._authorities:
            raise Rejected(f"Client certificates can't be verified: {self._folder / CA_FILE} is missing.")
        return self.reloading(partial(self._new_server_context, client_certificates))

    def client_context(self) -> ssl.SSLContext:
        """Return a context that trusts the system's authorities, and those that are in force now."""
        return self._trusting(ssl.create_default_context())

    def reloading(self, build: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
        """Return a context that is built again after each change of the files."""
        context = ReloadingContext(build)
        self._contexts.add(context)
        return context

    def refresh(self) -> None:
        """Put changed files into force, and update `warnings`."""
        warnings = []
        for load in (self._load_authorities, self._load_identity) if self._identity else (self._load_authorities,):
            try:
                load()
            except Rejected as error:
                warnings.append(f"{error} Its previous content stays in force.")
        for label, (expiry, file) in self._expiries.items():
            warnings += expiry.report(label, f"in {file}")
        for warning in warnings:
            if warning not in self.warnings:
                LOG.warning("%s", warning)
        self.warnings = warnings

    def texts(self) -> dict[str, str]:
        """Return the text of each TLS file that the folder has."""
        names = filter(self._files.has, (CA_FILE, TLS_FILE, *_SECRET_FILES))
        return {name: self._read(name).decode("ascii", "ignore") for name in names}

    def _read(self, name: str) -> bytes:
        return _as_ascii(self._files.read(name))

    def _load_identity(self) -> None:
        names = _SECRET_FILES if self._files.has(_SECRET_FILES[0]) else (TLS_FILE,)
        files = [self._folder / name for name in names]
        pem = b"\n".join(map(self._read, names))
        if pem and pem == self._identity:
            return
        try:
            load_identity(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pem)
        except OSError as error:
            raise Rejected(
                f"{' and '.join(map(str, files))} must have a private key without a password, and its certificate, "
                f"in PEM format ({error.strerror or error})."
            ) from error
        if chain := certificates_in(pem):
            # A node starts even with an expired one: the other nodes need its replicas.
            if self._identity and (reason := why_not_current(chain[0])):
                raise Rejected(f"The new certificate in {files[0]} {reason}.")
            self._expiries["server"] = min(map(Expiry.of, chain)), files[0]
        self._identity = pem
        self._reload_contexts()

    def _load_authorities(self) -> None:
        file = self._folder / CA_FILE
        pem = self._read(CA_FILE) if self._files.has(CA_FILE) else None
        if pem == (self._authorities or None):
            return
        try:
            if pem is not None:
                ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=pem.decode("ascii", "ignore"))
        except (OSError, ValueError) as error:
            raise Rejected(f"{file} has no certificate in PEM format ({error}).") from error
        before, self._authorities = certificates_in(self._authorities), pem or b""
        authorities = certificates_in(self._authorities)
        self._expiries.pop("authority", None)
        if authorities:
            self._expiries["authority"] = max(map(Expiry.of, authorities)), file
        self._reload_contexts()
        if not before or any(each not in authorities for each in before):
            for connection in [each for context in self._contexts for each in context.connections]:
                connection.abort_unless(partial(is_issued_by, authorities))

    def _reload_contexts(self) -> None:
        for context in list(self._contexts):
            try:
                context.reload()
            except (OSError, Rejected) as error:
                LOG.error("A listener or client keeps its old certificates until a restart: %s", error)

    def _new_server_context(self, client_certificates: ssl.VerifyMode) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        load_identity(context, self._identity)
        if self._authorities or client_certificates == ssl.CERT_REQUIRED:
            context.verify_mode = client_certificates
        return self._trusting(context)

    def _trusting(self, context: ssl.SSLContext) -> ssl.SSLContext:
        if self._authorities:
            context.load_verify_locations(cadata=self._authorities.decode("ascii", "ignore"))
        return context


def read_pem(file: Path) -> bytes:
    """Return a PEM file's text as ASCII. Raises Rejected if it can't be read."""
    return _as_ascii(AccessFiles(file.parent).read(file.name))


def _as_ascii(content: bytes) -> bytes:
    try:
        # Comments between the blocks may be in any encoding, and this one has a character for every byte.
        return decode(content, "cp437").encode("ascii", "ignore")
    except UnreadableText as error:
        raise Rejected(f"A PEM file can't be read. {error}") from error
