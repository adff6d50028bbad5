"""Shared helpers of the coordination commands: arguments, connecting, and error messages.

Checked by: tests/coordination/locks/test_cli.py
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import wraps
from typing import Final

import click

from ropewalk.cli_toolkit.client import NoService, NotDone, WrongService, another_at, client_options, print_result
from ropewalk.cli_toolkit.options import stacked
from ropewalk.cli_toolkit.terminal import command_error
from ropewalk.coordination.locks.client import Coordination, SessionLost, connected
from ropewalk.coordination.locks.requests import Change
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.http.problems import Problem
from ropewalk.net.resilience.outcomes import ForeignAnswer, Unreachable


def named(_: click.Context, __: click.Parameter, name: str) -> str:
    """Reject an empty name. The service does all other validation."""
    if not name:
        raise click.BadParameter("The name is empty. Use one like jobs/report.")
    return name


naming: Final = click.argument("name", callback=named)
"""Add the argument NAME."""

watching: Final = stacked(
    client_options,
    click.option("--count", type=click.IntRange(1), help="Stop after this many lines; else Ctrl-C stops it."),
    naming,
)
"""Add the arguments of a watch command: NAME, `--count`, `--url` and `--json`."""


def with_coordination(command: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a coroutine as a command, with a client of the service as its first argument instead of `url`."""

    @wraps(command)
    def run(*, url: str, **given: object) -> None:
        coordinated(url, lambda coordination: command(coordination, **given))

    return run


def coordinated(url: str, work: Callable[[Coordination], Awaitable[None]]) -> None:
    """Connect to the service at `url`, and run `work`.

    Raises ClickException if the service refuses, and NotDone if the request was not accepted or its outcome is
    unknown.
    """

    async def main() -> None:
        async with connected(url) as coordination:
            await work(coordination)

    try:
        asyncio.run(main())
    except RopewalkError as error:
        raise _failure(error, url) from error


def _failure(error: RopewalkError, url: str) -> click.ClickException:
    match error:
        case NotAccepted() if isinstance(error.__cause__, Unreachable):
            return NoService(str(error))
        case NotAccepted() | SessionLost():
            return NotDone(str(error), "not_accepted")
        case ForeignAnswer():
            return NoService(str(error))
        case OutcomeUnknown():
            return NotDone(str(error), "unknown")
        case Problem() if "unknown_path" in error.more:
            return WrongService(f"{error} {another_at(url)}")
        case _:
            return command_error(error)


async def tell_changes(
    changes: AsyncGenerator[Change], words: Callable[[Change], str], *, count: int | None, as_json: bool
) -> None:
    """Print each change, and stop after `count` of them if it is given."""
    printed = 0
    async with aclosing(changes):
        async for change in changes:
            print_result(change, words(change), as_json=as_json)
            printed += 1
            if printed == count:
                return
