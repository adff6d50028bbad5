"""Runs generated deploys and rollbacks: `python -m tests.deploys --seeds 200`, or `--seed 7` with its trace."""

import gc
import logging
import sys
from collections import Counter
from time import process_time

import click

from tests.deploys.histories import DeployHistory


@click.command(help=__doc__)
@click.option("--seeds", "count", default=20, help="How many histories to run.")
@click.option("--first", default=0, help="The first seed.")
@click.option("--seed", "only", type=int, help="Run only this history, and print its releases and its trace.")
def main(count, first, only):
    logging.disable(logging.ERROR if only is None else logging.NOTSET)
    gc.freeze()
    gc.set_threshold(100_000)
    failed, totals = [], Counter()
    for done, seed in enumerate(range(first, first + count) if only is None else [only], 1):
        history = DeployHistory(seed)
        violations = ["It has raised an exception."]
        try:
            violations = history.run()
        finally:
            if only is not None:
                click.echo("\n".join(map(str, history.releases + history.trace)))
            if violations:
                failed.append(seed)
                click.echo(f"--seed {seed}: {violations[0]}")
        totals += history.totals
        if done % 20 == 0:
            click.echo(f"{done} of {count} histories", err=True)
    click.echo(f"In {process_time():.0f} s: {', '.join(f'{n:,} {name}' for name, n in sorted(totals.items()))}.")
    click.echo(f"These seeds fail: {failed}" if failed else "Every value was right, or was refused.")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
