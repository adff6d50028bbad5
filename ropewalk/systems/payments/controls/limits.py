"""The size limits of account controls and their audit journal, each with its reason.

Checked by: tests/systems/payments/controls/test_controls.py
"""

from typing import Final

CONTROLS_MAX: Final = 1_000_000  # Each takes one integer in memory.
"""The most entries in a shard's audit journal of controls: a hundred a day for 27 years."""

JOURNAL_PIECE: Final = 1_024
"""Audit journal entries per chunk in the segment store, and the most held in memory in full."""

TEXT_MAX: Final = 200
"""The most characters in `who`, `why` or a reference."""

REVERSALS_MAX: Final = 100
"""The most reversals of one transfer, including cross-shard reversals that failed."""
