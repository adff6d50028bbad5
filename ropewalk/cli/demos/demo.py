"""`ropewalk demo`: finds and runs the demonstrations of the installed systems.

Checked by: tests/cli/test_demo.py, tests/package/test_plugins.py
"""

import os
from typing import Any, Final, NamedTuple

import click

from ropewalk.cli.demos.demo_output import DemoRun
from ropewalk.cli.launch.processes import check_room, without_proxies
from ropewalk.cli.launch.serve import PORTS
from ropewalk.cli_toolkit.environment import without_access
from ropewalk.cli_toolkit.registry import BUILT_IN, INSTALLED, load_part, warn
from ropewalk.cli_toolkit.terminal import open_console, reporting
from ropewalk.errors import Rejected
from ropewalk.http.server import PORT
from ropewalk.net.listener import open_listener
from ropewalk.plugins import Demo

_DEFAULT: Final = "payments"
_FIRST: Final = (_DEFAULT, "story")
"""The demonstrations that the help lists first. The others follow alphabetically."""

_COMMON: Final = frozenset({"what", "once", "port", "as_json", "--once", "--port", "--json", "--help", "-h"})
"""Option names and flags that are reserved, so a demonstration can't use them for its own options."""


class _Offered(NamedTuple):
    system: str
    demo: Demo
    options: list[click.Option]


def _offered() -> dict[str, _Offered]:
    """Return the demonstrations in help order. Broken ones are skipped with a warning."""
    offered: dict[str, _Offered] = {}
    for system in sorted(INSTALLED, key=lambda name: name not in BUILT_IN):
        for name, each in INSTALLED[system].demos.items():
            try:
                options = [load_part(system, reference, click.Option) for reference in each.options]
            except click.ClickException as error:
                warn(error.message)
                continue
            others = [option for other in offered.values() for option in other.options if option not in options]
            if name in offered or _names_of(options) & (_names_of(others) | _COMMON):
                warn(f"The demonstration {name} of {system} is ignored: its name or an option is taken. Rename it.")
            else:
                offered[name] = _Offered(system, each, options)
    return {name: offered[name] for name in (*_FIRST, *sorted(offered)) if name in offered}


def _names_of(options: list[click.Option]) -> set[str]:
    return {name for option in options for name in (option.name or "", *option.opts)}


_OFFERED: Final = _offered()

_HELP: Final = "\n\n".join(
    [
        "See the systems work, each in about a minute.",
        *(
            f"`ropewalk demo {name}`{', which is the default,' if name == _DEFAULT else ''} {each.demo.about}"
            for name, each in _OFFERED.items()
        ),
        "All data is deleted at the end.",
    ]
)


_NODES: Final = click.Option(
    ["--nodes", "node_count"],
    type=click.Choice(["1", "3"]),
    help="With 3, the system runs on replicated logs, and you can kill its nodes by a click. "
    "It needs the extra nats.",
)


class _DemoCommand(click.Command):
    """A command whose `--nodes` gives way to an option of that name that the chosen demonstration has."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Note which `--nodes` applies, and parse the arguments."""
        own = [option for word in args if word in _OFFERED for option in _OFFERED[word].options]
        ctx.meta[__name__] = next((option for option in own if "--nodes" in option.opts), _NODES)
        return super().parse_args(ctx, args)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the parameters, with only one `--nodes`."""
        nodes = ctx.meta.get(__name__, _NODES)
        params = [each for each in self.params if each is nodes or "--nodes" not in each.opts]
        help_option = self.get_help_option(ctx)
        return [*params, help_option] if help_option else params


@click.command(cls=_DemoCommand, help=_HELP)
@click.argument("what", type=click.Choice(list(_OFFERED)), default=_DEFAULT, metavar="[NAME]")
@click.option("--once", is_flag=True, help="Exit when done instead of staying up. CI=true does the same.")
@click.option(
    "--port",
    type=PORTS,
    help=f"Port of its page; 0 picks a free one. [default: {PORT} if it stays up and that is free]",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per result, and exit when done.")
def demo(
    *, what: str, once: bool, port: int | None, as_json: bool, node_count: str | None = None, **values: Any
) -> None:
    """Check that there is disk space and a port, and run a demonstration."""
    click.get_current_context().with_resource(without_proxies())
    click.get_current_context().with_resource(without_access(opens_consoles=True))
    system, chosen, options = _OFFERED[what]
    run = chosen.run
    if node_count == "3":
        if chosen.on_nodes is None:
            others = ", ".join(name for name, each in _OFFERED.items() if each.demo.on_nodes)
            raise click.UsageError(f"The demonstration {what} can't run with --nodes 3. These can: {others}.")
        run = chosen.on_nodes
    elif node_count == "1" and chosen.on_nodes == run:
        raise click.UsageError(f"The demonstration {what} always has several nodes. Leave out --nodes.")
    can_stay = chosen.can_stay or run != chosen.run
    stays = can_stay and not (once or as_json) and os.environ.get("CI") != "true"
    if port is None:
        port = PORT if stays and _is_free(PORT) else 0
    own = {option.name: values[option.name] for option in options if option.name in values}
    with reporting():
        # Before a minute is spent for nothing.
        check_room()
        open_listener("127.0.0.1", port).close()
        load_part(system, run)(DemoRun(open_console(markup=True, quiet=as_json), port, stays, as_json), **own)


def _is_free(port: int) -> bool:
    try:
        open_listener("127.0.0.1", port).close()
    except Rejected:
        return False
    return True


# The demonstrations' own options come before --json.
demo.params[-1:-1] = [_NODES, *dict.fromkeys(option for each in _OFFERED.values() for option in each.options)]
