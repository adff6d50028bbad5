"""Runs orders against a payment provider: `python -m tests.effects --seeds 200`, or `--seed 7` with its trace."""

from tests.effects.sharded_histories import history_of
from tests.support.seed_runs import seeds_command

if __name__ == "__main__":
    verdict = "Each order was paid once and shipped, fully refunded, or visibly stuck."
    seeds_command(history_of, __doc__, verdict)()
