"""The seeds that catch canaries. A search tries its own first, and the others only if changed code has moved the bug.

`pytest -rP` prints the seeds that a test tried. Add its last one here if they are many.
"""

import os
import sys

KNOWN_SEEDS = {}


def known_first(seeds):
    """Yield all these seeds, starting with the one that is known for the running test."""
    known = KNOWN_SEEDS.get(os.environ["PYTEST_CURRENT_TEST"].partition("::")[2].removesuffix(" (call)"))
    for seed in sorted(seeds, key=lambda seed: seed != known):
        sys.stdout.write(f"Trying seed {seed}\n")
        yield seed
