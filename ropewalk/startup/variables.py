"""The environment variables of a node's options, which the command line and embedded apps read alike.

Promise:    a flag or keyword overrides its variable, and a secret that is set but empty is refused.
Checked by: tests/startup/test_options.py
"""

import os
import re
from collections.abc import Iterable
from typing import Any, Final, cast

from ropewalk.errors import invalid
from ropewalk.host.secret_variables import secret_in
from ropewalk.startup.option_types import Databases, Duration, Option, Switch, WordList
from ropewalk.startup.options import OPTIONS, NodeOptions

_SWITCHES: Final = {
    **dict.fromkeys(("1", "true", "t", "yes", "y", "on"), True),
    **dict.fromkeys(("0", "false", "f", "no", "n", "off"), False),
}


def variable_of(option: Option, *, no_access: bool) -> str:
    """Return the text of an option's variable, or an empty string. Raises Rejected for an empty secret."""
    if option.is_secret and not no_access:
        return secret_in(option.variable)
    return os.environ.get(option.variable, "").strip()


def with_variables(given: NodeOptions, *, is_throwaway: bool) -> NodeOptions:
    """Add the variables of the options that an embedded app was not given. Raises Rejected for an invalid one.

    Data that `is_throwaway` gets no link or mirror from them: a test would drain the outbox of a real database.
    """
    options: dict[str, Any] = dict(given)
    for name, option in OPTIONS.items():
        if not option.variable or options.get(name) is not None:
            continue
        if (name == "access" and given.get("no_access")) or (is_throwaway and isinstance(option.values, Databases)):
            continue
        if text := variable_of(option, no_access=False):
            options[name] = _parsed(option, text)
            if expected := option.values.expected(options[name]):
                raise invalid(option.variable, text, expected)
    return cast(NodeOptions, options)


def app_addresses(texts: Iterable[str]) -> tuple[tuple[str, str], ...]:
    """Parse values of the form [APP=]URL."""
    return tuple((at[1], at[2]) if (at := re.fullmatch(r"([\w.-]+)=(.*)", text)) else ("", text) for text in texts)


def _parsed(option: Option, text: str) -> object:
    """Return the value of a variable, or its text if that is invalid."""
    match option.values:
        case Switch():
            return _SWITCHES.get(text.lower(), text)
        case Duration():
            return float(text) if re.fullmatch(r"[0-9]+(\.[0-9]*)?", text) else text
        case WordList():
            return tuple(text.replace(",", " ").split())
        case Databases():
            return app_addresses([line.strip() for line in text.splitlines() if line.strip()])
        case _:
            return text
