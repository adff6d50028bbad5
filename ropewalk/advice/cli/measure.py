"""`ropewalk measure`: benchmarks this machine and saves a profile for `ropewalk advise`.

Checked by: tests/advice/test_measurement.py
"""

import re
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from ropewalk.advice.measurement.host import parse_peer
from ropewalk.advice.measurement.measure import STEPS, Wanted, measure
from ropewalk.advice.measurement.postgresql import parameters_of
from ropewalk.advice.profile import TYPICAL_NAME, Profile
from ropewalk.advice.profile_store import keep
from ropewalk.advice.sizing import app_code_ms, partition_writes_per_s
from ropewalk.cli_toolkit.environment import without_access
from ropewalk.cli_toolkit.tables import print_table
from ropewalk.cli_toolkit.terminal import error_console, say
from ropewalk.errors import Rejected, RopewalkError, reason_of

_NAME: Final = re.compile(r"\w[\w.-]{0,99}", re.ASCII)


def _as_name(_: click.Context, __: click.Parameter, name: str) -> str:
    if not _NAME.fullmatch(name) or name == TYPICAL_NAME:
        raise click.BadParameter(f"{name!r} can't be a name. Use letters, digits, points and hyphens, not 'typical'.")
    return name


def _checked(read: Callable[[str], object]) -> Callable[..., Any]:
    """Return a click callback that rejects any value for which `read` raises Rejected."""

    def check(_: click.Context, __: click.Parameter, value: Any) -> Any:
        try:
            for each in (value,) if isinstance(value, str) else value or ():
                read(each)
        except Rejected as error:
            raise click.BadParameter(str(error)) from error
        return value

    return check


def _own_name() -> str:
    return re.sub(r"[^\w.-]", "-", socket.gethostname(), flags=re.ASCII).strip("-.")[:100] or "here"


@click.command("measure")
@click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="HOST:PORT",
    callback=_checked(parse_peer),
    help="Measure the way to this machine too; repeat it for others.",
)
@click.option(
    "--postgres",
    metavar="URL",
    callback=_checked(parameters_of),
    help="Measure this PostgreSQL instead of one that is started for it.",
)
@click.option(
    "--profile", default=_own_name, callback=_as_name, help="Name of the profile. Default: this machine's name."
)
@click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default="/var/tmp",
    show_default=True,
    help="A folder on the disk to measure. It needs 1 GB of room.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the profile as JSON.")
def measure_command(
    *, peers: tuple[str, ...], postgres: str | None, profile: str, folder: Path, as_json: bool
) -> None:
    """Measure what this machine can do, for `ropewalk advise`.

    It takes about a minute, and leaves nothing behind but the profile. Stop other work first. It contacts only
    what you name. In a PostgreSQL that you name, it uses a schema of its own and removes it.
    """
    # What ends this program otherwise removes what it has made too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    click.get_current_context().with_resource(without_access())
    wanted = Wanted(folder, profile, peers, postgres)
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), TimeElapsedColumn())
    try:
        with Progress(*columns, console=error_console(), transient=True) as progress:
            bar = progress.add_task("", total=STEPS)
            measured = measure(wanted, lambda step: progress.update(bar, description=step, advance=1))
        kept = keep(measured)
    except (RopewalkError, OSError) as error:
        raise click.ClickException(reason_of(error)) from error
    if as_json:
        say(msgspec.json.format(msgspec.json.encode(measured)).decode())
    else:
        _show(measured, kept)


def _show(profile: Profile, kept: Path) -> None:
    if profile.is_busy:
        say("The machine was busy with other work, so these numbers are too low. Measure again when it is idle.\n")
    titles = {
        "engine": "engine",
        "callers": "callers",
        "writes_per_s": "writes/s",
        "p50_ms": "median ms",
        "p99_ms": "p99 ms",
    }
    print_table(titles, [_rounded(each) for each in profile.ceilings])
    for what, why in profile.left_out.items():
        say(f"Not measured: {what}. {why}")
    planned = partition_writes_per_s(profile, 1, app_code_ms(profile))
    say(f"\nPlan with at most {planned:,.0f} writes/s for each partition of an app.")
    for name, took in profile.round_trips_ms.items():
        say(f"Round trip to {name}: {took:.3g} ms")
    say(f"\nKept as profile {profile.name} in {kept}. `ropewalk advise` uses it from now on.")


def _rounded(row: msgspec.Struct) -> dict[str, object]:
    """Return a row as a dict, with its floats rounded for display."""
    fields = msgspec.to_builtins(row).items()
    return {name: _short(value) if isinstance(value, float) else value for name, value in fields}


def _short(number: float) -> float:
    return round(number) if number >= 100 else round(number, 2)
