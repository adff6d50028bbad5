"""The codes with which a function can refuse: those that it declares with `refuses=`, and Ropewalk's own.

Checked by: tests/app/node/serving/test_openapi.py
"""

import logging
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Final

from ropewalk.app.errors import REFUSAL_CODE, AppUsageError, Refuse, line_that_raised

LOG = logging.getLogger("ropewalk")

QUERY_CODES: Final = (
    "invalid_argument",
    "invalid_cursor",
    "invalid_key",
    "invalid_limit",
    "invalid_vector",
    "not_found",
    "timeout",
    "too_large",
    "unreadable_version",
)
COMMAND_CODES: Final = (
    *QUERY_CODES,
    "exists",
    "invalid_id",
    "invalid_reference",
    "read_only",
    "invalid_row",
    "key_ambiguous",
    "key_reused",
    "referenced",
    "result_outdated",
)


def declared_codes(given: Iterable[str], line: str) -> tuple[str, ...]:
    """Return the distinct codes in `refuses=`. Raises AppUsageError unless it is a collection of codes."""
    if isinstance(given, Iterable) and not isinstance(given, str):
        codes = list(given)
        if all(isinstance(each, str) and REFUSAL_CODE.fullmatch(each) for each in codes):
            # The value of an enum's member, not its name.
            return tuple(sorted(set(map(str.__str__, codes))))
    raise AppUsageError('`refuses` is a list of codes, as in refuses=["sold_out"].', where=line)


def warn_if_undeclared(refusal: Refuse, name: str, declared: Collection[str]) -> None:
    """Log, once for each line, that a function has raised a code that its generated clients don't know."""
    if refusal.code not in declared and refusal.code not in COMMAND_CODES:
        _warn(name, line_that_raised(refusal))


@lru_cache(1_024)
def _warn(name: str, line: str) -> None:
    LOG.warning("%s refused with a code that OpenAPI doesn't list (%s). Add it to `refuses=`.", name, line)
