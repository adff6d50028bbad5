"""Every command that there is, for tests of what all have in common."""

from collections.abc import Iterator

import click

from ropewalk.cli.main import main
from ropewalk.cli_toolkit.groups import Group


def every_command(group: Group = main, *, within: str = "") -> Iterator[tuple[str, click.Command]]:
    """Commands and groups by their words behind `ropewalk`."""
    for name, command in group.members():
        words = f"{within}{name}"
        yield words, command
        if isinstance(command, Group):
            yield from every_command(command, within=f"{words} ")
