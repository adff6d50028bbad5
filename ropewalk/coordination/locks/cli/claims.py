"""The `ropewalk coordination` commands `lock`, `semaphore`, `election` and `lease`.

They run a command under a claim, or take a lease. The command gets its fencing token in the environment variable
ROPEWALK_TOKEN. If the session is lost, the command and its children get SIGTERM, and are killed if they don't exit.

Promise:    the exit code is the command's, unless something kept it from running or finishing; that has its own code.
Checked by: tests/coordination/locks/test_cli.py
"""

import os
import sys
from collections.abc import Callable, Sequence
from functools import wraps
from inspect import getdoc
from typing import Any, Final

import click
import msgspec

from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN, client_options, print_result
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.options import Seconds, stacked
from ropewalk.cli_toolkit.terminal import say
from ropewalk.coordination.locks.cli.child_process import run_command
from ropewalk.coordination.locks.cli.connection import coordinated, naming, tell_changes, watching, with_coordination
from ropewalk.coordination.locks.client import Coordination
from ropewalk.coordination.locks.client_session import TTL_S, Wanted
from ropewalk.coordination.locks.limits import PERMITS_MAX, TTL_MAX_MS, TTL_MIN_MS
from ropewalk.coordination.locks.requests import Change
from ropewalk.host.signals import cancelled_by, ending

TOKEN: Final = "ROPEWALK_TOKEN"

_NO_COMMAND: Final = 127
"""The exit code that shells use for a command that is not found."""
_CODES: Final = (
    f"Exits as COMMAND does. Other exit codes: {NO_SERVICE} if the service does not answer or refuses, {TRY_AGAIN} "
    f"if NAME was not free or was lost while COMMAND ran, {_NO_COMMAND} if COMMAND can't be run."
)


_GROUP: Final = (
    "What COMMAND starts is part of it: it gets the same signals, and ends with it. Only what is started with setsid "
    "runs on."
)

_TTL: Final = Seconds(TTL_MIN_MS / 1_000, TTL_MAX_MS / 1_000)


class _NotRun(click.ClickException):
    """The user's command can't be started."""

    exit_code = _NO_COMMAND


class HeldNow(msgspec.Struct, frozen=True):
    """The line that `--json` prints once the claim is held. It goes to stderr; stdout is the command's."""

    name: str
    token: int


class Leased(msgspec.Struct, frozen=True):
    """The line that `ropewalk coordination lease --json` prints."""

    name: str
    token: int
    session: str
    left_s: float


class Terms(msgspec.Struct, frozen=True):
    """The arguments shared by all commands that run a program under a claim."""

    name: str
    command: tuple[str, ...]
    wait_s: float | None
    ttl_s: float
    url: str
    as_json: bool


claiming: Final = stacked(
    naming,
    click.option(
        "--wait",
        "wait_s",
        type=Seconds(0),
        help="Seconds to wait until it is free; 0 doesn't wait. Without this option it waits for ever.",
    ),
    client_options,
)
"""Add the arguments of a command that acquires a claim: NAME, `--wait`, `--url` and `--json`."""


def holding(run: Callable[..., None]) -> Callable[..., None]:
    """Add the options for running a program under a claim, and pass them to `run` as one `Terms`."""

    @wraps(run)
    def with_terms(**given: Any) -> None:
        terms = Terms(**{field: given.pop(field) for field in Terms.__struct_fields__})
        run(terms, **given)

    with_terms.__doc__ = f"{getdoc(run)}\n\n{_GROUP}\n\n{_CODES}"
    return stacked(
        click.argument("command", nargs=-1, metavar="-- COMMAND..."),
        click.option(
            "--ttl",
            "ttl_s",
            type=_TTL,
            default=TTL_S,
            show_default=True,
            help="Seconds without contact to the service after which it is free for others.",
        ),
        claiming,
    )(with_terms)


@click.command()
@holding
def lock(terms: Terms) -> None:
    """Run COMMAND while holding the lock NAME.

    No other program holds the lock meanwhile. COMMAND finds its fencing token in the environment variable
    ROPEWALK_TOKEN.
    """
    _run(terms, Wanted(terms.name))


@click.command()
@click.option(
    "--permits",
    type=click.IntRange(1, PERMITS_MAX),
    required=True,
    help="Number of permits that the semaphore has. If others use it with another number, wait for them to end.",
)
@click.option("--takes", type=click.IntRange(1), default=1, show_default=True, help="Number of permits to take.")
@holding
def semaphore(terms: Terms, *, permits: int, takes: int) -> None:
    """Run COMMAND while holding permits of the semaphore NAME."""
    if takes > permits:
        raise click.UsageError(f"--takes {takes} is more than --permits {permits}.")
    _run(terms, Wanted(terms.name, "semaphore", takes, permits))


@click.command()
@claiming
@click.option("--ttl", "ttl_s", type=_TTL, default=TTL_S, show_default=True, help="Seconds that the lease lasts.")
@click.option("--renew", metavar="SESSION", help="Renew the lease of this session, instead of taking one.")
@click.option("--end", metavar="SESSION", help="End the lease of this session, instead of taking one.")
def lease(
    name: str,
    *,
    ttl_s: float,
    wait_s: float | None,
    renew: str | None,
    end: str | None,
    url: str,
    as_json: bool,
) -> None:
    """Take the lock NAME for a limited time.

    Prints the fencing token, and the session with which the lease is renewed or ended. It ends by itself after --ttl
    seconds.

    Exits with 1 if the service refuses, 69 if it does not answer, and 75 if NAME was not free.
    """
    if renew and end:
        raise click.UsageError("Use --renew or --end, not both.")

    async def work(coordination: Coordination) -> None:
        session = renew or end
        if session:
            taken = await coordination.renew(name, session)
        else:
            taken = await coordination.lease(name, ttl_s=ttl_s, wait_s=wait_s)
        if end:
            await taken.end()
            return
        told = Leased(name, taken.token, taken.session, round(taken.left_s, 3))
        print_result(told, f"token {told.token}, session {told.session}, for {told.left_s:g} s", as_json=as_json)

    coordinated(url, work)


election = Group("election", help="Run a command while leading, or show who leads.")


@election.command()
@click.option("--value", default="", help="Text about the leader that others see, for example its address.")
@holding
def lead(terms: Terms, *, value: str) -> None:
    """Run COMMAND while leading in the election NAME."""
    _run(terms, Wanted(terms.name, "election", value=value))


@election.command()
@naming
@client_options
@with_coordination
async def leader(coordination: Coordination, name: str, *, as_json: bool) -> None:
    """Print who leads.

    Exits with 1 if nobody does.
    """
    found = await coordination.leader(name)
    if found is None:
        raise click.ClickException(f"Nobody leads {name!r}.")
    print_result(found, f"{found.value or found.session} (token {found.token})", as_json=as_json)


@election.command()
@watching
@with_coordination
async def watch(coordination: Coordination, name: str, *, count: int | None, as_json: bool) -> None:
    """Print who leads, and then each change."""

    def words(change: Change) -> str:
        return f"{change.value or change.session} (token {change.version})" if change.value is not None else "nobody"

    await tell_changes(coordination.watch(name, "election"), words, count=count, as_json=as_json)


def _run(terms: Terms, wanted: Wanted) -> None:
    """Run a command under a claim, and exit with the command's exit code."""
    code = 0

    async def work(coordination: Coordination) -> None:
        nonlocal code
        with cancelled_by(ending()):
            async with coordination.holding(wanted, ttl_s=terms.ttl_s, wait_s=terms.wait_s) as token:
                if terms.as_json:
                    say(msgspec.json.encode(HeldNow(wanted.name, token)), err=True)
                code = await _exit_code(terms.command, token)

    if not terms.command:
        raise click.UsageError(
            "There is no command to run. Put it after --, as in `ropewalk coordination lock NAME -- COMMAND`."
        )
    try:
        coordinated(terms.url, work)
    except click.ClickException as error:
        say(f"Error: {error.format_message()}", err=True)
        # 1 may be what COMMAND says.
        code = NO_SERVICE if error.exit_code == 1 else error.exit_code
    sys.exit(code)


async def _exit_code(command: Sequence[str], token: int) -> int:
    try:
        return await run_command(command, {**os.environ, TOKEN: str(token)})
    except OSError as error:
        raise _NotRun(f"Can't run {command[0]}: {error.strerror}.") from error
