"""Reports of the elements of a standard message that a service accepts, but doesn't act on.

The sender gets a `Warning` header, so the response's status and body stay as its standard has them. The operator gets
a notice for a day, and a line in the log.

Promise:    a notice quotes nothing of the message, since every monitor can read it.
Checked by: tests/http/test_ignored_elements.py
"""

import json
import logging
import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from starlette.responses import Response

from ropewalk.core.attention import Finding
from ropewalk.observability.attention import AttentionList
from ropewalk.runtime.service.handles import ServiceHandle

LOG = logging.getLogger("ropewalk")

_HEADERS_CHARS_MAX: Final = 2_400
"""The size of all warnings of a response. It stays within the 4 kB of headers that proxies accept by default."""

_HEADER_CHARS_MAX: Final = 400
_FRAME_CHARS: Final = len("warning: 299 - \r\n")
_WARNING: Final = re.compile(r'299 - ("(?:[ !#-\[\]-~]|\\["\\bfnrt]|\\u[0-9a-f]{4})*")')

_LOG_PAUSE_NS: Final = 600 * 10**9

_LOGGED_NS: Final[WeakKeyDictionary[AttentionList, dict[IgnoredElement, int]]] = WeakKeyDictionary()
"""When each node last logged each element."""


class IgnoredElement(NamedTuple):
    """An element of a `standard`, by its `name`, and a sentence on the `consequence` of ignoring it.

    All three are constants, and never a sender's text.
    """

    standard: str
    name: str
    consequence: str

    @property
    def text(self) -> str:
        """The warning for the sender."""
        return f"{self.name} is ignored. {self.consequence}"


def report_ignored(
    service: ServiceHandle, elements: Iterable[IgnoredElement], *, source: str, response: Response | None = None
) -> None:
    """Report elements to the operator and, in a `response`, to their sender. The log names the `source`."""
    distinct = list(dict.fromkeys(elements))
    attention = service.cluster.attention
    for each in distinct:
        problem, action = f"{each.standard}: {each.name} was ignored.", "The node's log names the message."
        subject = f"{each.standard} {each.name}"
        attention.add_incident(
            Finding("ignored_elements", subject, problem, each.consequence, action, is_notice=True)
        )
        logged_ns, now_ns = _LOGGED_NS.setdefault(attention, {}), attention.now_ns()
        if each not in logged_ns or now_ns - logged_ns[each] >= _LOG_PAUSE_NS:
            logged_ns[each] = now_ns
            LOG.warning("%s, %s: %s", each.standard, source[:_HEADER_CHARS_MAX], each.text)
    if response is not None:
        add_warning_headers(response, [each.text for each in distinct])


def add_warning_headers(response: Response, warnings: Sequence[str]) -> None:
    """Add a header `Warning: 299 - "TEXT"` (RFC 7234, 5.5) for each of the first warnings, and count the others."""
    room = _HEADERS_CHARS_MAX
    for shown, warning in enumerate(warnings):
        quoted = _quoted(warning)
        room -= _FRAME_CHARS + len(quoted)
        if room < 0:
            quoted = _quoted(f"Further warnings: {len(warnings) - shown:,}.")
        response.raw_headers.append((b"warning", f"299 - {quoted}".encode()))
        if room < 0:
            return


def parse_warning_headers(values: Iterable[str]) -> list[str]:
    """Return the texts in the headers of `add_warning_headers`, which a proxy may have joined with commas."""
    return [json.loads(quoted) for value in values for quoted in _WARNING.findall(value)]


def _quoted(text: str) -> str:
    # JSON escapes quotes, line breaks and all that is not ASCII.
    while len(quoted := json.dumps(text)) > _HEADER_CHARS_MAX:
        text = text[: min(len(text) - 1, _HEADER_CHARS_MAX)]
    return quoted
