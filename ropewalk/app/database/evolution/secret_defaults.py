"""Defaults that may be secrets. Stamps and schemas would keep them in plain text.

Checked by: tests/app/test_right_values.py
"""

import os
import re
from collections.abc import Iterable
from json import dumps
from typing import Final

from ropewalk.app.database.evolution.shapes import Catalog, name_of
from ropewalk.app.errors import AppUsageError

_SECRET_CHARS_MIN: Final = 8
"""Shorter settings, such as a currency, are unlikely to be secrets."""

_SECRET_NAME: Final = re.compile(r"(?i)SECRET|TOKEN|PASSW|CREDENTIAL|(API|ACCESS|PRIVATE|_)KEY$")
_PASSWORD_IN_URL: Final = re.compile(r"://[^/:@]*:[^/@]+@")
_TEXTS: Final = re.compile(r'"((?:[^"\\]|\\.)*)"')


def may_be_secret(default: str) -> bool:
    """Return True if the JSON of a default has a text that is long enough for a password."""
    return any(len(each) >= _SECRET_CHARS_MIN for each in _TEXTS.findall(default))


def refuse_secret_defaults(classes: Iterable[type]) -> None:
    """Raise AppUsageError if the default of a field in these classes contains a secret from the environment."""
    secrets = {
        variable: dumps(text, ensure_ascii=False)[1:-1]
        for variable, text in os.environ.items()
        if len(text) >= _SECRET_CHARS_MIN and (_SECRET_NAME.search(variable) or _PASSWORD_IN_URL.search(text))
    }
    catalog = Catalog()
    for cls in dict.fromkeys(classes) if secrets else ():
        catalog.of_class(cls)
    for key, shape in catalog.shapes.items():
        for name, default in shape.defaults.items():
            if variable := next((variable for variable, text in secrets.items() if text in default), None):
                raise AppUsageError(
                    f"The default of `{name}` in {name_of(key)} contains ${variable}, and would be stored in plain "
                    "text. Read the secret where you use it instead."
                )
