"""Arrays and intervals as PostgreSQL prints them with its default settings.

Checked by: tests/app/data_tools/test_import.py
"""

import re
from decimal import Decimal
from typing import Any, Final

from ropewalk.app.database.limits import NESTING_MAX
from ropewalk.errors import abridged

_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*+"|[^{},"\\]+|.', re.DOTALL)
_INTERVAL: Final = re.compile(
    r"(?:([+-]?[0-9]{1,9}) days?,? ?)?(?:([+-]?)([0-9]{1,10}):([0-5][0-9]):([0-5][0-9](?:\.[0-9]{1,6})?))?"
)


def parse_array(text: str) -> list[Any]:
    """Return `{a,"b c",NULL}` as a list of texts, None and lists. Raises ValueError."""
    stack: list[list[Any]] = [[]]
    previous = ","
    for token in map(str.strip, _TOKEN.findall(text)):
        if not token:
            continue
        expects_value, is_open = previous in ("{", ","), len(stack) > 1
        if token == "{" and expects_value and len(stack) <= NESTING_MAX:
            stack[-1].append([])
            stack.append(stack[-1][-1])
        elif token == "}" and is_open and previous != ",":
            stack.pop()
        elif token not in ("{", "}", ",", '"', "\\") and is_open and expects_value:
            value = re.sub(r"(?s)\\(.)", r"\1", token[1:-1]) if token[0] == '"' else token
            stack[-1].append(None if token.upper() == "NULL" else value)
        elif token != "," or expects_value or not is_open:
            break
        previous = token
    else:
        if len(stack) == 1 and stack[0]:
            return list(stack[0][0])
    raise ValueError(f'{abridged(text)} is not a list. Write it like ["a", "b"] or {{a,b}}')


def iso_duration(text: str) -> str:
    """Return `3 days 04:05:06` in the form of ISO 8601, and other text unchanged. Raises ValueError for months."""
    if re.search(r"[0-9] (?:year|mon)", text):
        raise ValueError(f"{abridged(text)} has months or years, whose length varies. Write it in days")
    if (match := _INTERVAL.fullmatch(text)) is None:
        return text
    days, sign, hours, minutes, seconds = match.groups("0")
    clock_s = int(hours) * 3_600 + int(minutes) * 60 + Decimal(seconds)
    total_s = int(days) * 86_400 + (-clock_s if sign == "-" else clock_s)
    return "{}P{}DT{:f}S".format("-" * (total_s < 0), *divmod(abs(total_s), 86_400))
