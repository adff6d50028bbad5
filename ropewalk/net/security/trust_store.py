"""The TLS trust store of HTTP clients.

Loading the certificates takes 20 ms, longer than a request, so it is done only for https URLs.

Checked by: tests/net/security/test_trust_store.py
"""

import asyncio
import ssl

import httpx


def tls_context_for(url: str) -> ssl.SSLContext:
    """Return the TLS context for a URL: the default certificates for https, and an empty trust store otherwise.

    SSL_CERT_FILE and SSL_CERT_DIR name other certificates.
    """
    if url.lower().startswith("https:"):
        return httpx.create_ssl_context()
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def tls_error_in(error: BaseException) -> ssl.SSLError | None:
    """Return the TLS error that an error is, or that has caused it."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    return cause


def common_name_of(transport: asyncio.BaseTransport) -> str:
    """Return the common name of a connection's verified client certificate, or an empty string."""
    subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
    names = [value for part in subject for name, value in part if name == "commonName"]
    return str(names[0]) if len(names) == 1 else ""
