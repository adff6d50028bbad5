"""Defaults that may be secrets. Stamps and schemas would keep them in plain text.

Checked by: tests/app/database/rows/test_right_values.py, tests/app/callables/test_ordinary_definitions.py
"""

import ast
import inspect
import json
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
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
    """Raise AppUsageError if the default of a field in these classes has a secret that its source doesn't have."""
    secrets = {variable: text for variable, text in os.environ.items() if _is_secret(variable, text)}
    catalog = Catalog()
    for cls in dict.fromkeys(classes) if secrets else ():
        catalog.of_class(cls)
    members = {each for shape in catalog.shapes.values() for each in shape.members.values()}
    for key, shape in catalog.shapes.items():
        for name, default in shape.defaults.items():
            for text in () if default in members else _texts_in(default):
                variable = next((variable for variable, secret in secrets.items() if secret in text), None)
                if variable and not _is_literal(text, owner := catalog.classes.get(key)):
                    raise AppUsageError(
                        f"The default of `{name}` in {name_of(key)} contains ${variable}, and would be stored in "
                        "plain text. Read the secret where you use it instead.",
                        where=_line_of(owner),
                    )


def _is_secret(variable: str, text: str) -> bool:
    if len(text) < _SECRET_CHARS_MIN:
        return False
    if _PASSWORD_IN_URL.search(text):
        return True
    name = variable.upper()
    is_address = name.endswith("_URL") and "://" in text and "?" not in text
    is_public = "SECRET" not in name and (is_address or name.endswith(("PUBLISHABLE_KEY", "PUBLIC_KEY")))
    return bool(_SECRET_NAME.search(variable)) and not is_public


def _texts_in(default: str) -> list[str]:
    """Return the texts in a default's JSON, and the JSON itself if it has none: a secret may be a number."""
    return [json.loads(f'"{each}"') for each in _TEXTS.findall(default)] or [default]


def _is_literal(text: str, cls: type | None) -> bool:
    """Return True if a text is written in the module of a class, or in that of one of its bases."""
    for module in filter(None, {inspect.getmodule(each) for each in (cls.__mro__ if cls else ())}):
        with suppress(OSError, TypeError, SyntaxError):
            nodes = ast.walk(ast.parse(inspect.getsource(module)))
            if any(isinstance(each, ast.Constant) and str(each.value) == text for each in nodes):
                return True
    return False


def _line_of(cls: type | None) -> str:
    if cls is None:
        return ""
    with suppress(OSError, TypeError):
        return f"{Path(inspect.getfile(cls)).name}, line {inspect.getsourcelines(cls)[1]}"
    return cls.__module__
