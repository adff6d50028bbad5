"""`ropewalk coordination`: the commands for the coordination service."""

from typing import Final

from ropewalk.cli_toolkit.groups import CommandTable, LazyGroup

COMMANDS: Final[CommandTable] = {
    "claims": ("ropewalk.coordination.locks.cli.holders:claims", "Show who holds a lock, permits or leadership."),
    "config": ("ropewalk.coordination.locks.cli.config:config", "Read and change configuration that programs share."),
    "counter": ("ropewalk.coordination.locks.cli.counter:counter", "Read and change counters that programs share."),
    "election": (
        "ropewalk.coordination.locks.cli.claims:election",
        "Run a command while leading, or show who leads.",
    ),
    "lease": ("ropewalk.coordination.locks.cli.claims:lease", "Take a lock for a limited time."),
    "limit": ("ropewalk.coordination.locks.cli.limit:limit", "Change how many permits a semaphore has."),
    "lock": ("ropewalk.coordination.locks.cli.claims:lock", "Run a command while holding a lock."),
    "semaphore": ("ropewalk.coordination.locks.cli.claims:semaphore", "Run a command while holding permits."),
}

coordination = LazyGroup(
    "coordination",
    COMMANDS,
    help="Use a running coordination service.\n\n`ropewalk up coordination` starts one.",
)
