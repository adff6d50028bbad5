"""The reference of the command line, from the commands themselves.

Checked by: tests/style/test_promises.py
"""

import inspect
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

import click

from ropewalk.cli.main import main as ropewalk
from ropewalk.cli_toolkit.groups import Group

_COMMON_MIN: Final = 3
"""An option that this many commands have in the same words is explained once, at the top."""

_Option = tuple[str, str]
"""An option's flags, and its help with its default."""


def command_line_page() -> str:
    """Return the page with every command and option."""
    commands = dict(_commands("ropewalk", ropewalk))
    counts = Counter(option for command in commands.values() for option in _options(command))
    # Where a flag has several meanings, the most frequent is the common one.
    common = dict(reversed([option for option, count in counts.most_common() if count >= _COMMON_MIN]))
    listed = "".join(f"- {flags}: {text}\n" for flags, text in sorted(common.items()))
    parts = ["# Command line\n", "## Common options\n", listed]
    return "\n".join([*parts, *(_command(name, command, common.items()) for name, command in commands.items())])


def _commands(name: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    yield name, command
    if isinstance(command, Group):
        for child, below in command.members():
            yield from _commands(f"{name} {child}", below)


def _command(name: str, command: click.Command, common: Collection[_Option]) -> str:
    pieces = command.collect_usage_pieces(click.Context(command, info_name=name))
    arguments = [] if isinstance(command, Group) else [each for each in pieces if each != "[OPTIONS]"]
    options = _options(command)
    usage = " ".join([*arguments, *(f"[{each[0].strip('`')}]" for each in options if each in common)])
    own = "".join(f"- {flags}: {text}\n" for flags, text in options if (flags, text) not in common)
    parts = [
        f"{'##' if name.count(' ') < 2 else '###'} {name}",
        usage and f"`{usage.replace('`, `', '|')}`",
        inspect.cleandoc(command.help or "").replace("\b\n", ""),
        own.rstrip(),
    ]
    return "\n\n".join(filter(None, parts)) + "\n"


def _options(command: click.Command) -> list[_Option]:
    return [
        (", ".join(f"`{name}`" for name in (*each.opts, *each.secondary_opts)), f"{each.help or ''}{_default(each)}")
        for each in command.params
        if isinstance(each, click.Option) and not each.hidden
    ]


def _default(option: click.Option) -> str:
    if option.required:
        return " Required."
    has_default = isinstance(option.default, str | int | float | Path) and option.default != "" and not option.is_flag
    return f" Default: `{option.default}`." if has_default else ""
