"""Compares replies and stored rows with those of release 0.9.0: `python -m tests.differential --seeds 200`."""

import logging
import sys

import click

from tests.differential.comparison import first_difference, released_histories
from tests.differential.histories import history


@click.command(help=__doc__)
@click.option("--seeds", "count", default=20, help="How many histories to run.")
@click.option("--first", default=0, help="The first seed.")
@click.option("--calls", default=200, help="The length of a history.")
def main(count: int, first: int, calls: int) -> None:
    logging.disable()
    seeds, failures, lines = range(first, first + count), 0, 0
    for seed, released in zip(seeds, released_histories(seeds, calls), strict=True):
        lines += len(released)
        if difference := first_difference(released, history(seed, calls)):
            failures += 1
            click.echo(f"--first {seed} --seeds 1 --calls {calls}: {difference}")
        if (done := seed - first + 1) % 20 == 0:
            click.echo(f"{done} of {count} histories", err=True)
    click.echo(f"{failures} of {count} histories differ. They have {lines:,} replies and stored values.")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
