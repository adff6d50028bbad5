"""Runs generated deploys and rollbacks: `python -m tests.deploys --seeds 200`, or `--seed 7` with its trace."""

from tests.deploys.histories import DeployHistory
from tests.support.seed_runs import seeds_command

if __name__ == "__main__":
    verdict = "Every value was right, or was refused."
    seeds_command(DeployHistory, __doc__, verdict, lambda history: history.releases + history.trace)()
