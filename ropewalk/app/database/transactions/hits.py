"""The result of a ranked search. It has a module of its own, so that importing it doesn't load NumPy."""

from dataclasses import dataclass
from typing import Generic, TypeVar

R = TypeVar("R")


@dataclass(frozen=True)
class Hit(Generic[R]):
    """A `row` that `ranked` or `nearest` has found. A higher `score` is better."""

    row: R
    score: float
