"""`ropewalk up coordination`: runs the coordination service.

Checked by: tests/coordination/locks/test_cli.py
"""

import click

from ropewalk.cli.launch.foreground import ServeOptions, run_services
from ropewalk.cli.launch.serve import serve_options
from ropewalk.cli.launch.up import partitions_option


@click.command()
@partitions_option("Number of partitions to spread names over. To change it later, restore a backup.")
@serve_options(engine="sqlite:coordination-data")
def coordination(*, partitions: int, place: ServeOptions, as_json: bool) -> None:
    """Run coordination: locks, elections, configuration and more.

    It provides locks, leases, elections, semaphores, counters and configuration.
    """
    from ropewalk.coordination.locks.service import coordination_of

    run_services([coordination_of(partitions)], place, as_json=as_json)
