"""Which releases of Ropewalk may run together: the nodes, workers and routers of a cluster are at most one apart.

A process that is older would ignore fields and options that it doesn't know. Each process reports `RELEASE`, and both
ends of a connection apply the rule, so it holds whichever of them starts first.

Pure:       no I/O, clock or randomness.
Checked by: tests/core/test_release_skew.py
"""

import re
from typing import Final

RELEASE: Final = "0.13"
"""The release that this source is, or will become. It is raised right after a release, long before the package's
version. Patch releases share it."""

PREVIOUS_RELEASE: Final = "0.12"

UNREPORTED_RELEASE: Final = "0.9 or earlier"
"""What is known of a process that reports no release."""

_NUMBERS: Final = re.compile(r"([0-9]{1,6})\.([0-9]{1,6})")


def is_too_old(release: str) -> bool:
    """Return True if a release precedes the previous one, or is no release at all."""
    return _numbers(release) < _numbers(PREVIOUS_RELEASE)


def skew_problem(release: str, other: str, own: str) -> str:
    """Return why the process `other`, of a release, can't run beside this one, with the remedy, or an empty text.

    `own` names this process. A later major release is left to judge for itself, since only it knows its predecessor.
    """
    (major, minor), (own_major, own_minor) = _numbers(release), _numbers(RELEASE)
    if is_too_old(release):
        remedy = f"Upgrade {other} to {PREVIOUS_RELEASE} first, or stop all processes and upgrade them together."
    elif major == own_major and minor > own_minor + 1:
        remedy = f"Upgrade {own} to {major}.{minor}."
    else:
        return ""
    skew = f"{other} runs {release}, and {own} runs {RELEASE}"
    return f"Ropewalk's releases must be at most one apart, but {skew}. {remedy}"


def _numbers(release: str) -> tuple[int, int]:
    match = _NUMBERS.match(release)
    return (int(match[1]), int(match[2])) if match else (0, 0)
