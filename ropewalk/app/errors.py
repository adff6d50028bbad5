"""An app's two kinds of errors: refusals, which are answers, and mistakes in its code.

Checked by: tests/app/callables/test_mistakes.py
"""

import inspect
import re
import sys
import traceback
from collections.abc import Callable, Sequence
from enum import Enum
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

from ropewalk.errors import InvalidResult, Rejected
from ropewalk.observability.tracebacks import is_installed, is_library

REFUSAL_CODE: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")


class Refuse(Rejected):
    """A command's or query's refusal. Nothing is written, and the caller gets the same exception.

    `code` is for programs, and `detail` for people. Over HTTP it is a problem with this `status`, from 400 to 499.
    """

    def __init__(self, code: str, detail: str = "", status: int = 409) -> None:
        if not isinstance(code, str) or not REFUSAL_CODE.fullmatch(code):
            raise AppUsageError('The code of a refusal is a word such as "too_little". Pass a sentence as `detail`.')
        if not isinstance(status, int) or not 400 <= status <= 499:
            raise AppUsageError("The status of a refusal is a number from 400 to 499.")
        self.code, self.status = code if isinstance(code, Enum) else str.__str__(code), int(status)
        self.detail = str(detail).encode(errors="backslashreplace").decode()
        super().__init__(f"{code}: {self.detail}" if self.detail else code)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.detail, self.status)


class AppUsageError(InvalidResult):
    """A mistake in an app's code. The message has no stored data, and names the line: by default the calling one."""

    def __init__(self, mistake: str, *, where: str = "", details: str = "") -> None:
        super().__init__(f"{where or user_line()}: {mistake}", details)


def user_line() -> str:
    """Return the file and line of the innermost caller outside Ropewalk."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and is_library(frame.f_code.co_filename):
        frame = frame.f_back
    return "the app" if frame is None else _line(frame.f_code.co_filename, frame.f_lineno)


def line_of(function: Callable[..., object]) -> str:
    """Return the file and first line of a function."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return user_line() if code is None else _line(code.co_filename, code.co_firstlineno)


def line_that_raised(error: BaseException, default: str = "") -> str:
    """Return the innermost line of an exception's traceback that is outside Ropewalk and other packages."""
    # The jump at the end of a loop, where a timeout interrupts it, may have no line.
    frames = [
        (frame.f_code, number or frame.f_code.co_firstlineno)
        for frame, number in traceback.walk_tb(error.__traceback__)
    ]
    return default if default and all(is_library(code.co_filename) for code, _ in frames) else line_of_frames(frames)


def line_of_frames(frames: Sequence[tuple[CodeType, int]]) -> str:
    """Return the last of these lines that is outside Ropewalk, other packages and the standard library."""
    own = [each for each in frames if not is_library(each[0].co_filename)]
    code, number = ([each for each in own if not is_installed(each[0].co_filename)] or own or frames)[-1]
    return f"{_line(code.co_filename, number)}, in {code.co_name}"


def _line(file: str, number: int) -> str:
    return f"{Path(file).name.encode(errors='backslashreplace').decode()}, line {number}"
