"""Limits of ACH files, each with its reason.

Checked by: tests/systems/payments/ach/test_combine.py, test_properties.py,
            tests/systems/payments/cli/test_ach_validate.py
"""

from typing import Final

PROBLEMS_MAX: Final = 1_000  # A longer list would not help.
"""The most errors, and the most warnings, reported for one file."""

LINES_MAX: Final = 10_000
"""The most lines, including padding, in a file made by merging or splitting. ACH operators accept no more."""

FILE_BYTES_MAX: Final = 2**31
"""The maximum uncompressed size of a file: 22 million records. It guards against compression bombs."""
