"""Limits on FHIR input, each with its reason.

Checked by: tests/systems/clinical/fhir/test_codec.py, test_primitives.py, test_search.py
"""

from typing import Final

BYTES_MAX: Final = 64 * 2**20  # A bundle with years of one patient's records takes a few megabytes.
"""The default maximum size of a body."""

DEPTH_MAX: Final = 100  # Nested questionnaires, the deepest records in use, reach 40.
"""The maximum nesting depth of objects and arrays."""

STRING_CHARS_MAX: Final = 2**20
"""The maximum number of characters in a string. FHIR sets this limit."""

PROBLEMS_MAX: Final = 100
"""The maximum number of problems reported for one resource. Fix these to see the rest."""

VALUES_MAX: Final = 1_000  # Each is compared with every candidate resource.
"""The maximum number of values in all parameters of a search."""

COUNT_MAX: Final = 1_000
"""The maximum number of resources on a page. A larger `_count` is reduced to this."""

PATCH_STEPS_MAX: Final = 1_000
"""The maximum number of operations in a JSON Patch. For larger changes, send the whole resource."""

PATCH_BYTES_MAX: Final = 4 * 2**20
"""The maximum number of bytes that a JSON Patch may copy, however large the resource is."""

# Each copy can double the size of the next. This limit keeps the work proportional to the input.
PATCH_GROWTH_BYTES_MAX: Final = 64 * 2**10
"""How many bytes a JSON Patch may copy beyond the combined size of the resource and the patch."""
