"""The flags of a node, made from the declarations in `ropewalk.startup.options`.

Checked by: tests/startup/test_options.py, tests/cli/test_placement_options.py
"""

import re
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Final, TypeVar

import click
from click.core import ParameterSource

from ropewalk.app.assembly.hooks import LINK_OFF
from ropewalk.cli_toolkit.options import Seconds, SecretText, as_region, stacked
from ropewalk.cli_toolkit.terminal import reporting
from ropewalk.errors import Rejected
from ropewalk.startup.option_types import Databases, Duration, OneOf, Option, Period, Switch, WholeNumber, WordList
from ropewalk.startup.options import OPTIONS
from ropewalk.startup.variables import app_addresses, variable_of
from ropewalk.storage.urls import is_shared

F = TypeVar("F", bound=Callable[..., object])

OF_ALL_COMMANDS: Final = [name for name, option in OPTIONS.items() if option.flag and option.commands == "all"]
OF_SERVE: Final = [name for name, option in OPTIONS.items() if option.flag and option.commands == "serve"]


class _VariableFlag(click.Option):
    """A flag whose variable is read as an embedded app reads it."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        option = next(each for each in OPTIONS.values() if each.variable == self.envvar)
        # Flags that are given are parsed before those that are not.
        with reporting():
            return variable_of(option, no_access=ctx.params.get("no_access") is True) or None


def node_flags(*names: str) -> Callable[[F], F]:
    """Return a decorator that adds the flags of these options to a command."""
    return stacked(*[click.option(OPTIONS[name].flag, **_settings_of(name)) for name in reversed(names)])


def pop_flags(names: Iterable[str], parameters: dict[str, Any], engine: str) -> dict[str, Any]:
    """Remove these options' flags from a command's parameters, and return their values by Python keyword.

    Raises UsageError for a flag that would have no effect.
    """
    source_of = click.get_current_context().get_parameter_source
    parsed = {name: parameters.pop(_parameter_of(OPTIONS[name])) for name in names}
    values = {}
    for name, value in parsed.items():
        option = OPTIONS[name]
        is_given = source_of(_parameter_of(option)) is ParameterSource.COMMANDLINE
        if is_given and option.needs_cluster and not is_shared(engine):
            raise click.UsageError(
                f"{option.flag} needs a cluster. Use --nodes, or --engine nats:// or postgresql://."
            )
        if not option.needs or parsed[option.needs] is not None:
            values[name] = _python_value(option, value)
        elif is_given:
            raise click.UsageError(f"{option.flag} needs {OPTIONS[option.needs].flag}.")
    return values


def _parameter_of(option: Option) -> str:
    return option.flag.partition("/")[0].removeprefix("--").replace("-", "_")


def _settings_of(name: str) -> dict[str, Any]:
    """Return the keywords of `click.option`. Parsed values stay printable, since `--nodes` passes them on."""
    option = OPTIONS[name]
    settings: dict[str, Any] = {"help": option.description, "metavar": option.metavar}
    if option.variable:
        settings |= {
            "cls": _VariableFlag,
            "envvar": option.variable,
            "help": f"{option.description} Or set {option.variable}.",
        }
    if isinstance(option.values, Switch):
        return settings | {"is_flag": True, "default": option.default and "/" in option.flag}
    if option.default is not None:
        settings["default"] = option.default
    if option.default:
        settings["show_default"] = True
    match option.values:
        case WholeNumber(least, most):
            settings["type"] = click.IntRange(least, most)
        case Duration(least, most):
            settings["type"] = Seconds(least, most)
        case OneOf(words):
            settings["type"] = click.Choice(words)
        case Period():
            settings |= {"default": f"{option.default.days}d", "callback": _as_period}
        case Databases():
            settings |= {"type": SecretText(), "multiple": True, "callback": _as_databases}
        case WordList():
            settings["multiple"] = True
        case _:
            settings["callback"] = {"access": _as_access, "region": as_region}.get(name)
    return settings


def _python_value(option: Option, parsed: Any) -> object:
    match option.values:
        case Switch():
            return parsed if "/" in option.flag else parsed != option.default
        case Period():
            return _period(parsed)
        case Databases():
            return app_addresses(parsed)
        case WordList():
            return tuple(" ".join(parsed).replace(",", " ").split())
        case _:
            return parsed


def _as_access(_: click.Context, __: click.Parameter, folder: str | None) -> str:
    # An unset shell variable must not switch access control off.
    if folder == "":
        raise click.BadParameter("The folder is empty. Use the one that `ropewalk access init` has created.")
    return folder or ""


def _period(text: str) -> timedelta:
    if match := re.fullmatch(r"([1-9][0-9]{0,4})([smhd])", text):
        return timedelta(seconds=int(match[1]) * {"s": 1, "m": 60, "h": 3_600, "d": 86_400}[match[2]])
    raise click.BadParameter(f"{text!r} is not a period. Use one like 30d, 12h or 90m.")


def _as_period(_: click.Context, __: click.Parameter, text: str) -> str:
    _period(text)
    return text


def _as_databases(_: click.Context, option: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    """Check addresses before `--nodes` or `--reload` start any process."""
    for _app, address in app_addresses(texts):
        from ropewalk.app.data_tools.sql.addresses import checked_address, checked_link

        if (option.name, address) == ("link", LINK_OFF):
            continue
        try:
            (checked_link if option.name == "link" else checked_address)(address)
        except Rejected as error:
            raise click.BadParameter(str(error)) from None
    return texts
