"""Every error Ropewalk raises, arranged by the caller's first question: did it happen?

    Rejected          no, and it never will        change the command
    NotAccepted       no, not this time            retry the same request
    OutcomeUnknown    perhaps, perhaps later       retry the same request id, or read

When in doubt raise `OutcomeUnknown`: it is always safe, and a wrong "no" loses money.
`Bug` and `Damaged` stop a partition: the first says that this process is wrong about itself, the second that
what was stored is not what was written.

Checked by: tests/package/test_errors.py
"""

import re
import reprlib
from collections.abc import Sequence
from typing import Final

_NUMBER: Final = re.compile(r"\[Errno -?\d+\] ")
_SHOWN_CHARACTERS: Final = 60


class RopewalkError(Exception):
    """The base class of all errors that ports, clients and engines raise."""


class Rejected(RopewalkError):
    """The request had no effect, and a retry will be refused too. Change the command."""


class Unseen(Rejected):
    """A conflict: another site changed `key`, and the command does not acknowledge all its versions.

    Nothing happened. Read the versions, resolve them, and send a command that acknowledges them. `keys` lists every
    key that needs this.
    """

    def __init__(self, message: str, *, key: str = "", keys: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.key = key
        self.keys = keys or (key,)


class NotAccepted(RopewalkError):
    """The request had no effect this time. Retry it unchanged after `retry_after_s` seconds."""

    def __init__(self, message: str, *, retry_after_s: float = 0.1) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class OutcomeUnknown(RopewalkError):
    """The request may have taken effect, or may still do so. Retry with the same request id, or read."""


class Damaged(RopewalkError):
    """Stored data is corrupt, so the partition stops. The message says where, and what to do."""


class NotDeterministic(Damaged):
    """Replaying a record gave a different result than callers originally got: the partition stops."""


class Failed(Rejected):
    """The service's own code raised an exception for this command. It had no effect, and others continue.

    The same request, with the same id, can be sent again once the program is fixed. In the process that applied the
    command, `__cause__` is the service's exception.
    """


class InvalidResult(TypeError, ValueError):
    """A service's code returned something that can't be stored or carried out.

    `mistake` names the mistake without any stored data, so callers may see it. `details` are for the log.
    """

    def __init__(self, mistake: str, details: str = "") -> None:
        super().__init__(f"{mistake} {details}".rstrip())
        self.mistake = mistake


# An `AssertionError` because Hypothesis shrinks those and does not shrink `BaseException`.
class Bug(AssertionError):
    """An invariant is violated, which is a bug in this process. The partition stops."""


def sentence(text: object) -> str:
    """Return a message with a full stop at its end, so that another sentence can follow."""
    return f"{str(text).removesuffix('.')}."


def with_article(name: str) -> str:
    """Return a class's name with the article that begins a sentence: `An Order`, `A User`."""
    return f"{'An' if re.match('(?i)[aeio]|u[bdgmp]|un[^i]', name) else 'A'} {name}"


def reason_of(error: Exception) -> str:
    """Return an error's text without its `[Errno N]` prefix."""
    return _NUMBER.sub("", str(error))


def described(error: BaseException) -> str:
    """Return an exception's type and text, even if `str` fails or the text is invalid Unicode."""
    try:
        text = str(error)
    except Exception:  # noqa: BLE001 - whatever a program's own exception does
        text = "its text can't be shown"
    return f"{type(error).__name__}: {text}".encode(errors="backslashreplace").decode()


def not_text(error: UnicodeEncodeError) -> Rejected:
    """Return the `Rejected` error for a text that can't be encoded."""
    text, half = error.object, error.object[error.start]
    shown = text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}…"
    return Rejected(f"The text {shown!r} can't be encoded: {half!r} is half of a character. Remove it.")


def invalid(name: str, given: object, expected: str) -> Rejected:
    """Return a `Rejected` error for an invalid argument, naming its value, its type and what is expected."""
    return Rejected(f"Invalid {name} {abridged(given)} ({type(given).__name__}). Use {expected}.")


def abridged(value: object) -> str:
    """Return the beginning of a value's repr, for a message."""
    shortener = reprlib.Repr()
    shortener.maxstring = shortener.maxother = _SHOWN_CHARACTERS
    return shortener.repr(value)


def invariant(holds: bool, claim: str, **facts: object) -> None:
    """Raise `Bug` unless `claim` holds. Unlike `assert` it survives `python -O`."""
    if not holds:
        shown = ", ".join(f"{name}={value!r}" for name, value in facts.items())
        raise Bug(f"broken invariant: {claim} [{shown}]")
