"""Prints what commands say: as wide as the terminal is, and where there is none as wide as what is printed.

All text goes this way. A name or a note may hold anything that somebody typed, and a terminal obeys control
characters: they move its cursor, rewrite lines above or turn a number around. So they are written out, as `\\u001b`.

Checked by: tests/cli/test_terminal.py, tests/systems/payments/cli/test_payments.py, tests/cli/test_client.py
"""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, Final

import click
from rich.console import Console, ConsoleOptions, Group, RenderableType
from rich.live import Live
from rich.segment import Segment
from rich.spinner import Spinner
from rich.text import Text

from ropewalk.errors import RopewalkError
from ropewalk.observability.escaping import visible as visible

NO_PERMISSION: Final = 77
"""The exit code for status 401 and 403, from sysexits.h."""

_PATIENCE_S: Final = 1.0
"""The delay before a spinner appears."""

_WIDE: Final = 10_000
"""The width used when output is not a terminal, so that tables never wrap and ids stay intact."""


def say(words: str | bytes = "", *, err: bool = False, nl: bool = True) -> None:
    """Print text with control characters escaped. JSON keeps its meaning, as only its strings can have them."""
    click.echo(visible(words if isinstance(words, str) else str(words, "utf-8")), err=err, nl=nl)


def say_document(content: bytes) -> None:
    """Print a document: unchanged to a file or pipe, and as escaped text to a terminal."""
    if sys.stdout.isatty():
        say(str(content, "utf-8", "replace"), nl=False)
    else:
        click.echo(content, nl=False)


class SafeConsole(Console):
    """A Rich console that escapes control characters in the text that it prints."""

    def render_str(self, text: str, **styles: Any) -> Text:
        """Escape control characters before rendering a string, so that column widths are measured correctly."""
        return super().render_str(visible(text), **styles)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterator[Segment]:
        """Yield the rendered segments, with control characters in their text escaped."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else segment._replace(text=visible(segment.text))


def open_console(*, markup: bool = False, quiet: bool = False) -> Console:
    """Return a console on standard output, which prints nothing if `quiet`.

    `markup` enables style tags such as `[bold]`. Never enable it for text that users wrote.
    """
    console = SafeConsole(highlight=False, soft_wrap=True, markup=markup, emoji=False, quiet=quiet)
    if not console.is_terminal:
        console.width = _WIDE
    return console


@cache
def error_console() -> Console:
    """Return the one shared console on standard error, so that progress bars and spinners don't overlap."""
    return SafeConsole(stderr=True, markup=False, emoji=False)


@contextmanager
def reporting(kind: type[RopewalkError] = RopewalkError) -> Iterator[None]:
    """End the command with the error's message and exit code 1 if the block raises `kind`.

    A refusal by access control has exit code 77.
    """
    try:
        yield
    except kind as error:
        raise command_error(error) from error


class _Denied(click.ClickException):
    exit_code = NO_PERMISSION


def command_error(error: RopewalkError) -> click.ClickException:
    """Return the exception that ends a command with an error's message, and with exit code 1 or 77."""
    from ropewalk.http.clients.httpx_clients import ACCESS_PROBLEMS

    return (_Denied if getattr(error, "name", None) in ACCESS_PROBLEMS else click.ClickException)(str(error))


@contextmanager
def spinner(words: str) -> Iterator[None]:
    """Show a spinner during the block, after a short delay, if standard error is a terminal."""
    if not sys.stderr.isatty():
        yield
        return
    shown_s = time.monotonic() + _PATIENCE_S
    spinner = Spinner("dots", words)

    def sign() -> RenderableType:
        return spinner if time.monotonic() >= shown_s else Group()

    console = error_console()
    with Live(get_renderable=sign, console=console, transient=True, redirect_stdout=False, redirect_stderr=False):
        yield
