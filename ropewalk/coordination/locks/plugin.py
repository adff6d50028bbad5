"""The coordination service's plug-in entry point, which registers it with the command line."""

from ropewalk.plugins import System

SYSTEM = System(
    "Locks, elections, semaphores, counters, configuration.",
    up="ropewalk.cli.coordination_up:coordination",
    commands="ropewalk.coordination.locks.cli:coordination",
    simulations="ropewalk.cli.prove_workloads:COORDINATION",
    nodes="ropewalk.cli.chaos.systems:coordination_on_nodes",
    repartition="ropewalk.cli.coordination_split:program",
)
