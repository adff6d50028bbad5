"""Requests for later review: those that a consent refused, and emergencies that overrode a denial.

A refusal records what a report on information blocking needs (45 CFR Part 171): who asked for whose record, how long
the response took, and which exception was relied on.

Checked by: tests/systems/clinical/test_audit_routes.py
"""

from typing import Final

import msgspec

from ropewalk.core import encode_value

PRIVACY: Final = "171.202"
"""The 45 CFR Part 171 privacy exception: a patient has asked not to share the record."""

NEWEST: Final = -1
"""The value of `after` that requests the newest reviews."""

ASK_REVIEWS: Final = b"\xc1reviews:"
"""The prefix of the query for refusals or emergencies to review: see `asking_reviews`."""


class Review(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request for the record of a `patient` whose consent denies the caller access.

    `event` is the number of its event in the audit trail.
    """

    event: int
    time_ms: int
    who: str
    why: str
    does: str
    patient: str
    answered_ms: int
    exception: str = ""


def asking_reviews(*, refused: bool, after: int, limit: int) -> bytes:
    """Encode a query for a page of refusals or emergencies."""
    return ASK_REVIEWS + encode_value((refused, after, limit))
