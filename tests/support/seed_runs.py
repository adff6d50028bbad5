"""The command line of a simulation whose histories have `run()`, `totals` and a `trace`."""

import gc
import logging
import sys
from collections import Counter
from time import process_time

import click


def seeds_command(history_of, help_, verdict, lines_of=lambda history: history.trace):
    """Return the command. Options that are added to it become keywords of `history_of`."""

    @click.command(help=help_)
    @click.option("--seeds", "count", default=20, help="How many histories to run.")
    @click.option("--first", default=0, help="The first seed.")
    @click.option("--seed", "only", type=int, help="Run only this history, and print its trace.")
    def main(count, first, only, **options):
        logging.disable(logging.ERROR if only is None else logging.NOTSET)
        gc.freeze()
        gc.set_threshold(100_000)
        failed, totals = [], Counter()
        for done, seed in enumerate(range(first, first + count) if only is None else [only], 1):
            history = history_of(seed, **options)
            violations = ["It has raised an exception."]
            try:
                violations = history.run()
            finally:
                if only is not None:
                    click.echo("\n".join(map(str, lines_of(history))))
                if violations:
                    failed.append(seed)
                    click.echo(f"--seed {seed}: {violations[0]}")
            totals += history.totals
            if done % 20 == 0:
                click.echo(f"{done} of {count} histories", err=True)
        click.echo(f"In {process_time():.0f} s: {', '.join(f'{n:,} {name}' for name, n in sorted(totals.items()))}.")
        click.echo(f"These seeds fail: {failed}" if failed else verdict)
        sys.exit(bool(failed))

    return main
