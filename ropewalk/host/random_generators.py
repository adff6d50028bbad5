"""New seeds for the random generators that a forked process has copied. Python reseeds only `random.random`.

Checked by: tests/host/test_random_generators.py
"""

import gc
import sys
from random import Random
from typing import Any


def random_generators() -> list[Any]:
    """Return this process's generators of the module `random` and of NumPy. It unfreezes the garbage collector."""
    gc.unfreeze()
    kinds = Random, getattr(sys.modules.get("numpy.random"), "BitGenerator", Random)
    return [each for each in gc.get_objects() if issubclass(type(each), kinds)]


def reseed(generators: list[Any]) -> None:
    """Give each generator a seed from the operating system."""
    for each in generators:
        if isinstance(each, Random):
            each.seed()
        else:
            each.state = type(each)().state
