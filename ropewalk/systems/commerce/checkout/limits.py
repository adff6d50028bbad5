"""Limits of checkouts and orders.

Checked by: tests/systems/commerce/checkout/test_bad_input.py
"""

from typing import Final

from ropewalk.coordination.sagas import SAGAS_MAX
from ropewalk.errors import invariant

LINES_MAX: Final = 100
"""The maximum number of lines in a checkout."""

QUANTITY_MAX: Final = 1_000_000  # With prices of up to 10 million, totals fit in 64 bits.
"""The maximum quantity in a checkout line."""

CODES_MAX: Final = 20
"""The maximum number of discount codes in a checkout."""

TAX_RATES_MAX: Final = 10_000
"""The maximum number of tax rates: about as many as fit into one command."""

TAX_REGIONS_MAX: Final = 300  # The error for an unknown one lists them.
"""The maximum number of regions that a shop gives for a country."""

TAX_PLACES_MAX: Final = 50_000
"""The maximum number of places in all tax rates. A rate has one for each pair of its regions and postcodes."""

ADDRESSES_MAX: Final = 100
"""The maximum number of addresses stored per customer. The oldest is dropped first."""

TEXT_CHARS_MAX: Final = 1_000
"""The maximum length, in characters, of a name, an address line, or an id that an agent supplies."""

EMAIL_CHARS_MAX: Final = 255
"""The maximum length of an email address, in characters. RFC 5321 allows 254."""

KEYS_KEPT: Final = 32
"""How many idempotency keys are retained per checkout, with their responses."""

CHECKOUT_S: Final = 6 * 3_600
"""How long an open checkout can be changed. The protocol specifies six hours."""

KEPT_S: Final = CHECKOUT_S + 24 * 3_600
"""How long a checkout and its responses are retained. The protocol asks for 24 hours after each request."""

SCANNED_MAX: Final = 2_000  # Payments that never requested money leave gaps.
"""The most payment numbers scanned for one page."""

NOTES_MAX: Final = 1_000
"""The maximum number of events, and of adjustments, in an order."""

REFUNDS_MAX: Final = 100
"""The maximum number of partial refunds of one payment."""

PAYMENT_S: Final = 60
"""How long a payment may take before the checkout is undone."""

RATE_MAX: Final = 500
"""The sustained rate at which checkouts can be completed, per second."""

COMPLETED_KEPT_S: Final = 180
"""How long the saga of a completed checkout is retained. The shop retains its response for longer."""

invariant(RATE_MAX * COMPLETED_KEPT_S <= SAGAS_MAX, "there is room for the sagas of all checkouts")

PROFILE_BYTES_MAX: Final = 1 << 18
"""The maximum size of an agent's profile, in bytes."""

PROFILE_S: Final = 5.0
"""How long to wait for an agent's profile."""

AGENTS_MAX: Final = 100
"""The maximum number of agents that receive their orders' events, which is the limit on webhook endpoints."""

REFUND_POLLS: Final = 100
"""How often a worker is asked again about a pending refund: at most hourly, so for nearly four days."""
