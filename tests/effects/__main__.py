"""Runs orders against a payment provider: `python -m tests.effects --seeds 200`, or `--seed 7` with its trace."""

from tests.effects.histories import OrderHistory
from tests.seed_runs import seeds_command

if __name__ == "__main__":
    verdict = "Each order was paid once and shipped, fully refunded, or visibly stuck."
    seeds_command(OrderHistory, __doc__, verdict)()
