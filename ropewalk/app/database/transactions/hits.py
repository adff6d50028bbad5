"""The result of a ranked search. It has a module of its own, so that importing it doesn't load NumPy."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Hit[R]:
    """A `row` that `ranked` or `nearest` has found. A higher `score` is better."""

    row: R
    score: float
