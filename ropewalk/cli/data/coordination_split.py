"""Repartitioning of the coordination service, for `ropewalk split` and `restore --partitions`.

Checked by: tests/cli/test_split.py, test_backup.py
"""

from collections.abc import Mapping

from ropewalk.cli.data.repartition import Program
from ropewalk.coordination.locks.service import coordination_of


def program(held: Mapping[str, int], _: int) -> Program:
    """Return the service to repartition. `held` has each service's current partition count."""
    return Program(coordination_of(held.get("coordination", 1)))
