"""Tracebacks as bounded data, with the user's frames marked.

Promise:    no local variable is read.
Checked by: tests/app/callables/test_exceptions.py, tests/app/callables/test_stored_tracebacks.py
"""

import inspect
import linecache
import re
import traceback
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from types import TracebackType
from typing import Annotated, Final

import msgspec

from ropewalk.errors import described
from ropewalk.extensions import OWN_FILES

_STORY: Final = f"{Path(__file__).parents[1]}/systems/story_example/"
"""The wheel's copy of an example, which is an app like any user's."""

_STANDARD_LIBRARY: Final = f"{Path(inspect.__file__).parent}/"

CAUSES_MAX: Final = 4
_CHARS_MAX: Final = 300
_FRAMES_MAX: Final = 12
"""The number of innermost frames that are kept of the user's, and as many of the others."""

_CONTEXT_LINES: Final = 3

ShortText = Annotated[str, msgspec.Meta(max_length=_CHARS_MAX)]


class StackFrame(msgspec.Struct, frozen=True, omit_defaults=True):
    """A frame with its `source` line, in which `columns` bound the failing expression, and the lines around it."""

    file: ShortText
    line: int
    function: ShortText
    source: ShortText = ""
    is_users: bool = False
    before: Annotated[list[ShortText], msgspec.Meta(max_length=_CONTEXT_LINES)] = []
    after: Annotated[list[ShortText], msgspec.Meta(max_length=_CONTEXT_LINES)] = []
    columns: tuple[int, int] = (0, 0)

    @property
    def location(self) -> str:
        """The file's name, the line and the function."""
        return f"{self.file.rpartition('/')[2]}, line {self.line}, in {self.function}"


class CapturedException(msgspec.Struct, frozen=True):
    """An exception with its frames, the innermost first."""

    type: ShortText
    message: ShortText
    frames: Annotated[list[StackFrame], msgspec.Meta(max_length=2 * _FRAMES_MAX)]


def is_library(file: str) -> bool:
    """Return True for a file of Ropewalk, or of the wrappers through which it calls a user's code."""
    if file.startswith(_STORY):
        return False
    return file.startswith((*OWN_FILES, "<frozen")) or file.endswith(("/contextlib.py", "/functools.py"))


def is_installed(file: str) -> bool:
    """Return True for a file of the standard library or of an installed package."""
    return "site-packages" in file or "dist-packages" in file or file.startswith((_STANDARD_LIBRARY, "<string>"))


def is_users(file: str, roots: tuple[str, ...]) -> bool:
    """Return True for a user's file. Those below `roots` count even if they are installed."""
    return not is_library(file) and (file.startswith(roots) or not (is_installed(file) or file.startswith("<")))


def origin_of(error: BaseException, roots: tuple[str, ...]) -> tuple[BaseException, TracebackType | None]:
    """Return the first of an exception and its causes that has a user's frame, and the innermost such frame."""
    for each in _chain(error):
        own = [entry for entry in _entries(each) if is_users(entry.tb_frame.f_code.co_filename, roots)]
        if own and not isinstance(each, BaseExceptionGroup):
            return each, own[0]
    return error, None


def capture(error: BaseException, roots: tuple[str, ...]) -> list[CapturedException]:
    """Return an exception, followed by its causes."""
    captured = []
    for each in _chain(error):
        frames, room = [], {True: _FRAMES_MAX, False: _FRAMES_MAX}
        for entry in _entries(each):
            if room[is_own := is_users(entry.tb_frame.f_code.co_filename, roots)]:
                room[is_own] -= 1
                frames.append(frame_of(entry, is_own=is_own))
        type_, _, message = described(each).partition(": ")
        captured.append(CapturedException(short_text(type_), short_text(message), frames))
    return captured


def frame_of(entry: TracebackType, *, is_own: bool) -> StackFrame:
    """Return a traceback's entry. Only a user's own has the surrounding lines."""
    code = entry.tb_frame.f_code
    # The jump at the end of a loop, where a timeout interrupts it, may have no line.
    number = max(1, entry.tb_lineno or code.co_firstlineno)
    lines = linecache.getlines(code.co_filename)
    source = short_text("".join(lines[number - 1 : number]))
    frame = StackFrame(short_text(code.co_filename[-_CHARS_MAX:]), number, short_text(code.co_name), source)
    if not is_own:
        return frame
    first, last, start, end = next(islice(code.co_positions(), max(0, entry.tb_lasti) // 2, None), (0, 0, 0, 0))
    # Python counts columns in bytes.
    left, right = (len(source.encode()[: each or 0].decode(errors="ignore")) for each in (start, end))
    return msgspec.structs.replace(
        frame,
        is_users=True,
        before=[*map(short_text, lines[max(0, number - 1 - _CONTEXT_LINES) : number - 1])],
        after=[*map(short_text, lines[number : number + _CONTEXT_LINES])],
        columns=(left, right) if first == last else (0, 0),
    )


def format_frames(error: BaseException, roots: tuple[str, ...], *, chars_max: int) -> str:
    """Format as many whole frames as fit, in Python's order, without the frame that caught the exception.

    The user's frames get room before the others, and inner frames before outer ones. A recursion's appear once.
    """
    frames: dict[tuple[str, int | None], traceback.FrameSummary] = {}
    for frame in reversed(traceback.extract_tb(error.__traceback__)[1:]):
        frames.setdefault((frame.filename, frame.lineno), frame)
    texts = dict.fromkeys(reversed(frames), "")
    for place, frame in sorted(frames.items(), key=lambda item: not is_users(item[1].filename, roots)):
        text = _format_frame(frame)
        if len(text) > chars_max:
            break
        texts[place] = text
        chars_max -= len(text)
    return "".join(texts.values())


def _format_frame(frame: traceback.FrameSummary) -> str:
    """Format a frame in a bounded number of characters, whatever the length of its path and its line."""
    file = frame.filename.encode(errors="backslashreplace").decode()[-_CHARS_MAX:]
    heading = f'  File "{file}", line {frame.lineno}, in {short_text(frame.name)}\n'
    source = "".join(traceback.format_list([frame])).partition("\n")[2]
    if len(source) > _CHARS_MAX:
        source = f"    {short_text(frame.line or '')}\n"
    return heading + source


def users_frames_first(text: str) -> str:
    """Reorder a stored error's frames: the user's and then the others, each with the innermost first."""
    summary, *frames = re.split(r'\n(?=  File ".*", line )', text)
    frames.sort(key=lambda frame: is_users(frame.split('"')[1], ()))
    return "\n".join([summary, *reversed(frames)])


def short_text(text: str) -> str:
    """Return a text as a valid `ShortText`."""
    text = text[: _CHARS_MAX + 1].rstrip().encode(errors="backslashreplace").decode()
    # A card number that is cut short would no longer be masked.
    return text if len(text) <= _CHARS_MAX else f"{text[: _CHARS_MAX - 1].rstrip('0123456789 -')}…"


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(CAUSES_MAX):
        if error is None:
            return
        yield error
        if isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        else:
            error = error.__cause__ if error.__suppress_context__ else error.__context__


def _entries(error: BaseException) -> list[TracebackType]:
    entries, entry = [], error.__traceback__
    while entry is not None:
        entries.append(entry)
        entry = entry.tb_next
    return entries[::-1]
