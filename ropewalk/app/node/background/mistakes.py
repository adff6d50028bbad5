"""Tells Ropewalk's refusal of a mistake in an app's code from a business decision. Only the latter undoes a run.

Only a refusal's code, detail and status tell them apart. An app's own refusal with one of these codes has the status
409, unless it asks for Ropewalk's.

Checked by: tests/app/node/effects/test_mistakes.py
"""

import re
from typing import Final

from ropewalk.app.errors import Refuse

_STATUSES: Final = {
    "invalid_argument": 422,
    "invalid_id": 422,
    "invalid_key": 422,
    "invalid_limit": 422,
    "key_reused": 422,
    "timeout": 422,
    "too_large": 413,
}

_WRONG_TYPE: Final = re.compile(r"Expected `[^`]+`, got `|Input should be (?:a valid|an instance of) ")
"""How msgspec and Pydantic report a wrong type. msgspec tells that from a broken bound only by its words."""


def is_mistake(refusal: Refuse) -> bool:
    """Return True if Ropewalk has refused a call for a mistake in code."""
    if refusal.code == "invalid_row":
        return refusal.status == 422 and _WRONG_TYPE.search(refusal.detail) is not None
    return _STATUSES.get(refusal.code) == refusal.status
