"""Runs generated apps and histories: `python -m tests.generated --seeds 200`, or `--seed 7` with its trace."""

import gc
import sys
from collections import Counter
from time import process_time

import click

from tests.generated.checks import violations
from tests.generated.histories import GeneratedHistory


@click.command(help=__doc__)
@click.option("--seeds", "count", default=20, help="How many histories to run.")
@click.option("--first", default=0, help="The first seed.")
@click.option("--seed", "only", type=int, help="Run only this history, and print its app and its trace.")
def main(count: int, first: int, only: int | None) -> None:
    seeds = range(first, first + count) if only is None else [only]
    failed, totals = Counter[str](), Counter[str]()
    gc.freeze()
    for seed in seeds:
        found = violations(history := GeneratedHistory(seed))
        if only is not None:
            click.echo(f"{history.shape}\n{history.limits}, skew up to {history.skew_max_ns} ns")
            click.echo("\n".join(history.trace))
        for check, violation in found.items():
            click.echo(f"--seed {seed}: {check}: {violation}")
        failed.update(found.keys())
        totals.update(history.totals())
        if (done := seeds.index(seed) + 1) % 20 == 0:
            click.echo(f"{done} of {len(seeds)} histories", err=True)
    counts = ", ".join(f"{count:,} {name}" for name, count in totals.items())
    click.echo(f"{len(seeds)} histories in {process_time():.0f} s of processor time: {counts}.")
    click.echo(f"Histories that fail each check: {dict(failed)}" if failed else "All checks hold.")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
