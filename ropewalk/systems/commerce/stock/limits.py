"""Limits of stock, each with its reason.

Checked by: tests/systems/commerce/stock/test_stories.py
"""

from typing import Final

UNITS_MAX: Final = 1_000_000_000  # It is more than any shop has, and every sum fits in 64 bits.
"""The maximum units of one SKU, or in one line."""

LINES_MAX: Final = 1_000  # Wholesale orders have a few hundred, and this many apply in milliseconds.
"""The maximum lines in a reservation."""

SKU_CHARS_MAX: Final = 255
"""The maximum length of a SKU in characters, as shops export them."""

ID_CHARS_MAX: Final = 128
"""The maximum length of a reservation id, in characters: enough for any UUID, or an order number with a prefix."""

TTL_MAX_S: Final = 86_400
"""The longest time for which units can be held. Units not paid for within a day go back on sale."""

RENAMES_MAX: Final = 100
"""The most renamed SKUs that units are forwarded through, so that forwarding ends even if renames form a cycle."""

ENDED_KEPT_S: Final = 3_600
"""How long an unclaimed reservation is retained after its expiry time, for retries."""

CLAIMED_KEPT_S: Final = 3_653 * 86_400
"""How long a claimed reservation is retained after its expiry time: ten years, since a refund needs it."""

MOVEMENTS_KEPT: Final = 100
"""How many of a SKU's newest movements are kept for stocktakes. Sales and refunds are no movements."""
