"""`ropewalk up SYSTEM`: serves an installed system over HTTP.

Checked by: tests/package/test_plugins.py
"""

from collections import ChainMap
from collections.abc import Callable

import click

from ropewalk.cli.launch.foreground import ServeOptions, run_services
from ropewalk.cli.launch.serve import serve_options
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.registry import load_part, parts
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.plugins import System
from ropewalk.runtime.service.service import Service


def partitions_option(text: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the `--partitions` option, with `text` as its help."""
    count = click.IntRange(1, PARTITIONS_MAX)
    return click.option("--partitions", type=count, default=1, show_default=True, help=text)


def _command_of(name: str, system: System) -> click.Command | None:
    """Return the system's own `up` command, or else one that runs its service."""
    if system.up is not None:
        command: click.Command = load_part(name, system.up, click.Command)
        return command
    if system.service is None:
        return None
    service = load_part(name, system.service, Service)

    @click.command(name, help=system.summary)
    @serve_options(engine=f"sqlite:{name}-data")
    def run(*, place: ServeOptions, as_json: bool) -> None:
        run_services([service], place, as_json=as_json)

    return run


up = Group("up", help="Run a system that comes with Ropewalk.")
# A ChainMap writes only to its first mapping.
up.commands = ChainMap({}, parts(_command_of))  # type: ignore[arg-type]
