"""Escapes callers' text in logs and on terminals, so that it can't forge a line or send a control sequence.

    ValueError: a\\nERROR forged \\u001b[31m

Promise:    a record of the logger `ropewalk` has a message of one line, and so has each exception in its traceback,
            with whatever handlers the program has set up.
Not given:  this for a handler that formats `exc_info` itself instead of using `exc_text`.
Checked by: tests/observability/test_log_escaping.py
"""

import logging
import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from traceback import TracebackException
from typing import Final

_CONTROLS: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Characters to escape: control characters except tab and newline, and text direction overrides."""


def visible(text: str) -> str:
    """Escape the control characters in a text, including direction overrides."""
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def one_line(text: str) -> str:
    """Escape a text as `visible` does, and its line breaks too."""
    return visible(text).replace("\n", "\\n")


def escaped_traceback(error: BaseException) -> str:
    """Return Python's traceback, with the text of each exception escaped: also of causes, notes and groups."""
    root = TracebackException.from_exception(error, compact=True)
    pending = [root]
    while pending:
        each = pending.pop()
        vars(each)["format_exception_only"] = partial(_escaped_lines, each.format_exception_only)
        pending += filter(None, (each.__cause__, each.__context__, *(each.exceptions or ())))
    return "".join(root.format()).removesuffix("\n")


def _escaped_lines(lines: Callable[..., Iterable[str]], **options: object) -> Iterator[str]:
    """Yield the description of one exception. Its notes are indented, so that none begins a line."""
    for number, line in enumerate(lines(**options)):
        yield "    " * bool(number) + one_line(line.removesuffix("\n")) + "\n"


def escape_record(record: logging.LogRecord) -> bool:
    """Escape a log record's message and traceback in place. As a logging filter, always return True."""
    try:
        message = record.getMessage()
    except TypeError, ValueError, KeyError:
        # The arguments do not fit the format. Handlers report that; from a filter it would reach the caller.
        return True
    if (escaped := one_line(message)) != message:
        record.msg, record.args = escaped, ()
    if record.exc_info and record.exc_info[1] is not None:
        record.exc_text = escaped_traceback(record.exc_info[1])
    return True
