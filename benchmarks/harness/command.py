"""The command: run the rows one after the other, print the table, write the JSON file and the picture.

A row that misses what it must is shown so and fails nothing; a row that can't be measured makes the command exit 1.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import click
import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from benchmarks.harness import commits
from benchmarks.harness.children import Failure, bounded_for, run_row
from benchmarks.harness.comparison import compare, ratio_table
from benchmarks.harness.environment import Environment, look_around
from benchmarks.harness.methods import SUBJECTS
from benchmarks.harness.picture import draw
from benchmarks.harness.report import Report, resumed, to_checkpoint, to_json
from benchmarks.harness.table import table
from benchmarks.measures import FULL, QUICK, Result, Scale
from benchmarks.rows import MAIN_ROWS, PUBLISHED_ROWS, ROWS

_ROOT = Path(__file__).parents[2]
_FILE_COLUMNS = 180
RESULTS = _ROOT / "benchmarks" / "results.json"
PICTURE = _ROOT / "docs" / "images" / "throughput.png"
CHECKPOINT = _ROOT / "build" / "bench.checkpoint"
_POSITIVE = click.FloatRange(0, min_open=True)


def _row_names(context: click.Context, option: click.Parameter, values: Sequence[str]) -> tuple[str, ...]:
    names = (name for value in values for name in value.split(","))
    return tuple(click.Choice(list(ROWS)).convert(name, option, context) for name in names)


@click.command(epilog=f"Rows: {', '.join(ROWS)}.")
@click.option(
    "--only", multiple=True, metavar="ROW,...", callback=_row_names, help="Run these rows; may be repeated."
)
@click.option("--against", metavar="COMMIT", help="Compare the main rows, or those of --only, with this commit.")
@click.option("--runs", type=click.IntRange(1), help="With --against: start each side so often.  [default: 1]")
@click.option("--rounds", type=click.IntRange(1), help=f"Measured rounds of a row.  [default: {FULL.rounds}]")
@click.option("--seconds", type=_POSITIVE, help=f"The length of a timed round.  [default: {FULL.seconds:g}]")
@click.option("--share", type=_POSITIVE, help="Multiply the size of states and of counted rounds.  [default: 1]")
@click.option("--quick", is_flag=True, help="One short round, small states: shows that it works, not how fast.")
@click.option("--resume", is_flag=True, help="Continue the last whole run with the rows that it did not measure.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON and nothing else.")
@click.option(
    "--folder",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=Path("/var/tmp"),
    show_default=True,
    help="Where to keep what is measured: on a disk, and not in memory.",
)
def main(
    *,
    only: tuple[str, ...],
    against: str | None,
    runs: int | None,
    quick: bool,
    resume: bool,
    as_json: bool,
    folder: Path,
    **sizes: float | None,
) -> None:
    """Measure Ropewalk on this machine, beside PostgreSQL and the raw disk.

    Without --only, it runs the rows that the manual publishes, and writes benchmarks/results.json and
    docs/images/throughput.png.
    """
    changed = {name: value for name, value in sizes.items() if value is not None}
    scale = msgspec.structs.replace(QUICK if quick else FULL, **changed)
    is_full = scale.share == FULL.share and scale.rounds >= FULL.rounds and scale.seconds >= FULL.seconds
    if against is not None and resume:
        raise click.UsageError("A comparison can't be resumed: use --json to keep its figures")
    if runs and against is None:
        raise click.UsageError("--runs needs --against")
    is_whole = not only and is_full
    if resume and not is_whole:
        raise click.UsageError("--resume continues a whole run: leave out --only and --quick")
    # Progress goes to stderr, so that what is on stdout can be read by a program.
    console = Console(stderr=as_json)
    if not console.is_terminal:
        console.width = _FILE_COLUMNS
    environment = look_around(folder)
    console.print(environment.line(), highlight=False)
    for subject in SUBJECTS:
        if set(only).intersection(subject.rows.split()):
            console.print(f"{subject.title}. {subject.method}", highlight=False, markup=False)
    if against is not None:
        compared = _compare(against, only or MAIN_ROWS, scale, runs=runs or 1, folder=folder, console=console)
        if as_json:
            click.echo(msgspec.json.format(msgspec.json.encode({"environment": environment, **compared})))
        sys.exit(1 if compared["failures"] else 0)
    began, commit = time.monotonic(), commits.current()
    report = _resumed(environment) if resume else Report(environment)
    names = only or [name for name in PUBLISHED_ROWS if name not in report.rows]
    for name, tell in _with_progress(names, console):
        row_began = time.monotonic()
        result = run_row(bounded_for(ROWS[name], scale), scale, folder=folder, tell=tell)
        _print(console, name, result)
        report = report.with_row(name, result, commit=commit, took_s=time.monotonic() - row_began)
        if is_whole:
            CHECKPOINT.parent.mkdir(exist_ok=True)
            CHECKPOINT.write_bytes(to_checkpoint(report))
    console.print(table(report))
    console.print(f"{time.monotonic() - began:.0f} s in all")
    if is_whole:
        RESULTS.write_bytes(to_json(report))
        draw(report.points, PICTURE)
        console.print(f"wrote {RESULTS.relative_to(_ROOT)} and {PICTURE.relative_to(_ROOT)}")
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


def _compare(
    against: str, names: Sequence[str], scale: Scale, *, runs: int, folder: Path, console: Console
) -> dict[str, object]:
    """Print each row's ratios when it ends, and return all of them."""
    try:
        before, after = commits.resolve(against), commits.current()
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--against") from None
    commits.compile_tree(_ROOT)
    rows, notes, failures = {}, {}, {}
    for name, tell in _with_progress(names, console):
        row = bounded_for(ROWS[name], scale)
        tree, note = commits.tree_for(before, row.module)
        figures = compare(row, scale, tree, _ROOT, runs=runs, folder=folder, tell=tell)
        if isinstance(figures, Failure):
            failures[name] = figures.reason
            _print(console, name, figures)
        else:
            rows[name] = figures
            console.print(ratio_table(name, figures, before, after))
        if note:
            notes[name] = note
            console.print(note, highlight=False)
    return {"before": before, "after": after, "scale": scale, "rows": rows, "notes": notes, "failures": failures}


def _with_progress(names: Sequence[str], console: Console) -> Iterator[tuple[str, Callable[[str], None]]]:
    """Yield each row's name, and a function that shows its progress."""
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console, transient=True) as progress:
        rows = progress.add_task("", total=len(names))
        for name in names:
            progress.update(rows, description=name)

            def tell(what: str, row: str = name) -> None:
                progress.update(rows, description=f"{row}: {what}")

            began = time.monotonic()
            yield name, tell
            console.print(f"[dim]{name} took {time.monotonic() - began:.0f} s", highlight=False)
            progress.advance(rows)


def _print(console: Console, name: str, result: Result | Failure) -> None:
    match result:
        case Failure(reason):
            console.print(f"[red]{name}: not measured: {reason}")
        case Result(measures):
            for measure in measures:
                console.print(f"{measure.name}: {measure.value:,.4g} {measure.unit}", highlight=False)
