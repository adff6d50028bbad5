"""Options and value parsers shared by many commands: the acting user, seconds, and dollar amounts.

Checked by: tests/cli/test_options.py
"""

import getpass
import math
import os
import re
import sys
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

import click

from ropewalk.core.timestamps import EPOCH

F = TypeVar("F", bound=Callable[..., object])

_DOLLARS: Final = re.compile(r"([0-9]{1,10})(?:\.([0-9]{1,2}))?")
"""A dollar amount, limited to the number of digits that fit in a card message."""


_UNITS_MAX: Final = 2**128 - 1
_DIGITS_MAX: Final = len(str(_UNITS_MAX))


class Seconds(click.FloatRange):
    """A duration within a range. It also rejects NaN and infinity, which a range check can let through."""

    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if not math.isfinite(seconds := float(super().convert(value, param, ctx))):
            self.fail(f"{value!r} is not a number of seconds. Use one like 2.5.", param, ctx)
        return seconds


def stacked(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Return one decorator that applies several in turn. Help lists the last one first."""

    def add(command: F) -> F:
        for decorator in decorators:
            command = decorator(command)
        return command

    return add


def signed(where: str) -> Callable[[F], F]:
    """Return a decorator that adds `--who`, which defaults to the current user.

    `where` says, for the help text, where the name is recorded.
    """
    help_ = f"Who acts, for {where}, or set ROPEWALK_WHO. Default: your user name."
    return click.option("--who", default=_user, envvar="ROPEWALK_WHO", help=help_)


def actor_options(where: str = "the record", *, must_say_why: bool = False) -> Callable[[F], F]:
    """Return a decorator that adds `--who` and `--why`. `where` says where they are recorded."""
    given: dict[str, Any] = {"required": True} if must_say_why else {"default": ""}
    return stacked(click.option("--why", help=f"Reason, for {where}.", **given), signed(where))


def _user() -> str:
    """Return the user's name. Raises UsageError if the user has only a number, as some containers do."""
    try:
        return getpass.getuser()
    except KeyError, OSError:
        if os.environ.get("ROPEWALK_API_KEY") or os.environ.get("ROPEWALK_CLIENT_CERT"):
            # The node records the verified name instead.
            return f"uid {os.getuid()}"
        raise click.UsageError("Your user has no name on this machine. Use --who, or set ROPEWALK_WHO.") from None


def as_region(_: click.Context, __: click.Parameter, text: str) -> str:
    """Validate and return a region name."""
    from ropewalk.core.placement import REGION_PATTERN

    if text and not re.fullmatch(REGION_PATTERN, text):
        raise click.BadParameter(f"{text!r} is not a region. Use letters, digits, and . _ - as in eu-west-1.")
    return text


def as_units(_: click.Context, __: click.Parameter, text: str) -> str:
    """Validate and return a ledger amount in minor units: decimal digits, up to 128 bits."""
    if not (text.isascii() and text.isdigit() and int(text[:_DIGITS_MAX]) <= _UNITS_MAX and len(text) <= _DIGITS_MAX):
        raise click.BadParameter(f"{text!r} is not an amount. Use a whole number, like 1250 for 12.50 dollars.")
    return text


def as_time_ns(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    """Parse an ISO 8601 time with a zone."""
    if text is None:
        return None
    try:
        time = datetime.fromisoformat(text)
        if time.tzinfo is not None:
            return (time.astimezone(EPOCH.tzinfo) - EPOCH) // timedelta(microseconds=1) * 1_000
        problem = "has no time zone"
    except ValueError, OverflowError:
        problem = "is not a time"
    raise click.BadParameter(f"{text!r} {problem}. Write 2027-01-05T14:04:00Z or 2027-01-05T15:04:00+01:00.")


def as_cents(_: click.Context, __: click.Parameter, text: str) -> int:
    """Parse a dollar amount into cents."""
    written = _DOLLARS.fullmatch(text)
    if written is None:
        raise click.BadParameter(f"{text!r} is not an amount. Use dollars, like 12.50.")
    dollars, cents = written.groups(default="")
    return int(dollars + cents.ljust(2, "0"))


class SecretText(click.types.StringParamType):
    """The type of a repeatable option that may hold passwords. Children get it in its `envvar`, one value a line."""

    def split_envvar_value(self, rv: str) -> list[str]:
        """Return the variable's lines that are not blank."""
        return [line.strip() for line in rv.splitlines() if line.strip()]


samples_option = click.option(
    "--samples/--no-samples",
    "with_samples",
    default=None,
    callback=lambda _, __, given: sys.stdout.isatty() if given is None else given,
    help="Show some migrated values. By default only a terminal gets them, so that they stay out of logs.",
)
