"""Tells Ropewalk's refusal of a mistake in an app's code from a business decision. Only the latter undoes a run.

An app's own refusal may have the same code and status, but is then marked: see `refusal_classes`.

Checked by: tests/app/node/effects/test_mistakes.py
"""

import re
from typing import Final

from ropewalk.app.database.refusal_classes import MISTAKES, subclass_of
from ropewalk.app.errors import Refuse

_WRONG_TYPE: Final = re.compile(r"Expected `[^`]+`, got `|Input should be (?:a valid|an instance of) ")
"""How msgspec and Pydantic report a wrong type. msgspec tells that from a broken bound only by its words."""


def is_mistake(refusal: Refuse) -> bool:
    """Return True if Ropewalk has refused a call for a mistake in code."""
    if MISTAKES.get(refusal.code) != refusal.status or subclass_of(refusal) is not None:
        return False
    return refusal.code != "invalid_row" or _WRONG_TYPE.search(refusal.detail) is not None
