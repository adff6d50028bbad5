"""The coordination service's plug-in entry point, which registers it with the command line."""

from ropewalk.plugins import System

SYSTEM = System(
    "Locks, elections, semaphores, counters, configuration.",
    up="ropewalk.cli.launch.coordination_up:coordination",
    commands="ropewalk.coordination.locks.cli:coordination",
    simulations="ropewalk.cli.proving.prove_workloads:COORDINATION",
    nodes="ropewalk.cli.proving.chaos.systems:coordination_on_nodes",
    repartition="ropewalk.cli.data.coordination_split:program",
)
