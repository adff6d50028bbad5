"""The command: run the rows one after the other, print the table, write the JSON file and the picture.

A row that misses what it must is shown so and fails nothing; a row that can't be measured makes the command exit 1.
"""

import sys
import time
from collections.abc import Iterable
from pathlib import Path

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from benchmarks.children import Failure, run_row
from benchmarks.environment import Environment, look_around
from benchmarks.measures import FULL, QUICK, Result, Scale
from benchmarks.picture import draw
from benchmarks.report import Report, merged, resumed, to_checkpoint, to_json
from benchmarks.rows import ROWS
from benchmarks.table import table

_ROOT = Path(__file__).parents[1]
_FILE_COLUMNS = 180
RESULTS = _ROOT / "benchmarks" / "results.json"
PICTURE = _ROOT / "docs" / "images" / "throughput.png"
CHECKPOINT = _ROOT / "build" / "bench.checkpoint"


@click.command()
@click.option("--only", "only", multiple=True, type=click.Choice(list(ROWS)), help="Run this row; may be repeated.")
@click.option("--quick", is_flag=True, help="One short round, small states: shows that it works, not how fast.")
@click.option("--save", is_flag=True, help="With --only: put these rows into benchmarks/results.json.")
@click.option("--resume", is_flag=True, help="Continue the last whole run with the rows that it did not measure.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON and nothing else.")
@click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=Path("/var/tmp"),
    show_default=True,
    help="Where to keep what is measured: on a disk, and not in memory.",
)
def main(only: tuple[str, ...], quick: bool, save: bool, resume: bool, as_json: bool, folder: Path) -> None:
    """Measure Ropewalk on this machine, beside PostgreSQL and the raw disk.

    The whole run writes benchmarks/results.json and docs/images/throughput.png.
    """
    if save and quick:
        raise click.UsageError("--quick gives no figures worth saving: leave out --quick or --save")
    is_whole = not only and not quick
    if resume and not is_whole:
        raise click.UsageError("--resume continues a whole run: leave out --only and --quick")
    # Progress goes to stderr, so that what is on stdout can be read by a program.
    console = Console(stderr=as_json)
    if not console.is_terminal:
        console.width = _FILE_COLUMNS
    environment = look_around(folder)
    console.print(environment.line(), highlight=False)
    began = time.monotonic()
    report = _resumed(environment) if resume else Report(environment)
    names = only or [name for name in ROWS if name not in report.rows]
    for name, result in _run(names, QUICK if quick else FULL, folder=folder, console=console):
        report = report.with_row(name, result)
        if is_whole:
            CHECKPOINT.parent.mkdir(exist_ok=True)
            CHECKPOINT.write_bytes(to_checkpoint(report))
    console.print(table(report))
    console.print(f"{time.monotonic() - began:.0f} s in all")
    if is_whole:
        RESULTS.write_bytes(to_json(report))
        draw(report.points, PICTURE)
        console.print(f"wrote {RESULTS.relative_to(_ROOT)} and {PICTURE.relative_to(_ROOT)}")
    elif save:
        RESULTS.write_bytes(merged(RESULTS.read_bytes(), report))
        console.print(f"updated {RESULTS.relative_to(_ROOT)}")
    if as_json:
        sys.stdout.buffer.write(to_json(report))
    sys.exit(1 if report.failures else 0)


def _resumed(environment: Environment) -> Report:
    try:
        return resumed(CHECKPOINT.read_bytes(), environment)
    except FileNotFoundError:
        raise click.UsageError("There is no run to resume: leave out --resume") from None
    except ValueError as error:
        raise click.UsageError(f"{CHECKPOINT} can't be resumed. {error}") from None


def _run(
    names: Iterable[str], scale: Scale, *, folder: Path, console: Console
) -> Iterable[tuple[str, Result | Failure]]:
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console, transient=True) as progress:
        rows = progress.add_task("", total=len(tuple(names)))
        for name in names:
            progress.update(rows, description=name)

            def tell(what: str, row: str = name) -> None:
                progress.update(rows, description=f"{row}: {what}")

            began = time.monotonic()
            result = run_row(ROWS[name], scale, folder=folder, tell=tell)
            _print(console, name, result)
            console.print(f"[dim]{name} took {time.monotonic() - began:.0f} s", highlight=False)
            progress.advance(rows)
            yield name, result


def _print(console: Console, name: str, result: Result | Failure) -> None:
    match result:
        case Failure(reason):
            console.print(f"[red]{name}: not measured: {reason}")
        case Result(measures):
            for measure in measures:
                console.print(f"{measure.name}: {measure.value:,.4g} {measure.unit}", highlight=False)
