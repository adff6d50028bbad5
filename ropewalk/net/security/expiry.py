"""Warnings and a metric for certificates that expire soon.

Checked by: tests/access/test_certificates.py
"""

import time
from typing import Final, NamedTuple

lazy from cryptography import x509

from ropewalk.observability.metrics import certificate_expiry

NOTICE_S: Final = 28 * 86_400
"""How long before a certificate's end the warning begins."""

_NOTICE_SHARE: Final = 1 / 4
"""The most of a certificate's lifetime with a warning. cert-manager renews when a third is left."""

_RENEW: Final = "Replace it: `ropewalk access renew` renews the certificates that Ropewalk has issued."


class Expiry(NamedTuple):
    """The end of a certificate as a Unix time, and how long before it to warn."""

    ends_s: float
    notice_s: float

    @classmethod
    def of(cls, certificate: x509.Certificate) -> Expiry:
        """Return the expiry of a certificate."""
        begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        return cls(ends.timestamp(), min(NOTICE_S, (ends - begins).total_seconds() * _NOTICE_SHARE))

    def report(self, label: str, where: str, advice: str = _RENEW) -> list[str]:
        """Set the metric for `label`, and return a warning if the certificate ends soon or has ended."""
        certificate_expiry.labels(label).set(self.ends_s)
        left_s = self.ends_s - time.time()
        if left_s > self.notice_s:
            return []
        return [f"The certificate {where} {'expires' if left_s > 0 else 'expired'} on {_date(self.ends_s)}. {advice}"]


def certificates_in(pem: bytes) -> list[x509.Certificate]:
    """Return the certificates in PEM text, or none if it is invalid."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError, x509.InvalidVersion:
        return []


def why_not_current(certificate: x509.Certificate) -> str:
    """Return a phrase if a certificate has expired or is not valid yet, else an empty string."""
    begins_s, ends_s = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    if time.time() < begins_s:
        return f"is not valid before {_date(begins_s)}"
    return f"expired on {_date(ends_s)}" if ends_s < time.time() else ""


def _date(time_s: float) -> str:
    return time.strftime("%Y-%m-%d at %H:%M UTC", time.gmtime(time_s))
