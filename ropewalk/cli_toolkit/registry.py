"""The command line's registry of installed systems (plug-ins).

Promise:    a broken system fails only the commands that name it. Listings skip it with a warning.
Checked by: tests/package/test_plugins.py
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from typing import Any, Final, TypeVar

import click

from ropewalk.errors import Rejected
from ropewalk.plugins import SYSTEMS_GROUP, Demo, System, entry_points, load

T = TypeVar("T")

BUILT_IN: Final = {
    "clinical": "ropewalk.systems.clinical.plugin:SYSTEM",
    "commerce": "ropewalk.systems.commerce.plugin:SYSTEM",
    "coordination": "ropewalk.coordination.locks.plugin:SYSTEM",
    "logistics": "ropewalk.systems.logistics.plugin:SYSTEM",
    "media": "ropewalk.systems.media.plugin:SYSTEM",
    "payments": "ropewalk.systems.payments.plugin:SYSTEM",
}
"""A copy of pyproject.toml's entry points, for a checkout whose installation is missing or outdated."""

_ROOT: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))


class LazyTable(Mapping[str, T]):
    """A mapping whose values come from plug-ins, and are loaded on access.

    `lookup` returns None for a name without a value, and raises ClickException if its plug-in is broken. Iteration
    skips both, and warns of a broken one.
    """

    def __init__(self, names: Callable[[], Iterable[str]], lookup: Callable[[str], T | None]) -> None:
        self._names = names
        self._lookup = lookup

    def __getitem__(self, name: str) -> T:
        value = self._lookup(name)
        if value is None:
            raise KeyError(name)
        return value

    def __iter__(self) -> Iterator[str]:
        return self.working(warn)

    def working(self, on_broken: Callable[[str], None] = lambda _: None) -> Iterator[str]:
        """Yield the sorted names that have a value. Pass each broken plug-in's error to `on_broken`."""
        for name in sorted(set(self._names())):
            try:
                if name in self:
                    yield name
            except click.ClickException as error:
                on_broken(error.message)

    def __len__(self) -> int:
        return sum(1 for _ in self)


@cache
def _references() -> Mapping[str, str]:
    """Map each system's name to its `module:attribute`. If two share a name, the first wins."""
    references = dict(BUILT_IN)
    for name, reference in entry_points(SYSTEMS_GROUP):
        if references.setdefault(name, reference) != reference:
            warn(f"The plug-in {reference} is ignored, because {references[name]} has the name {name}. Rename it.")
    return {name: reference for name, reference in references.items() if not _is_deleted(reference)}


def _is_deleted(reference: str) -> bool:
    """Return True for a built-in system whose folder has been deleted."""
    path = reference.partition(":")[0].split(".")
    return path[0] == "ropewalk" and not os.path.exists(os.path.join(_ROOT, *path[:-1], "__init__.py"))


def _system(name: str) -> System | None:
    if name not in _references():
        return None
    system: System = load_part(name, _references()[name], System)
    has_demos = isinstance(system.demos, Mapping) and all(isinstance(each, Demo) for each in system.demos.values())
    if not (has_demos and all(isinstance(part, str | None) for part in system._replace(demos=None))):  # type: ignore[arg-type]
        raise click.ClickException(
            f"The plug-in {name} has an invalid System. Give its parts as 'module:attribute', and demos as "
            "{name: Demo}."
        )
    return system


INSTALLED: Final = LazyTable(_references, _system)
"""The installed systems by name."""


def parts[T](select: Callable[[str, System], T | None]) -> LazyTable[T]:
    """Return a lazy mapping from each installed system's name to `select(name, system)`."""
    return LazyTable(_references, lambda name: select(name, INSTALLED[name]) if name in INSTALLED else None)


def load_part(system: str, reference: str, kind: type | None = None) -> Any:
    """Import a plug-in's `module:attribute` with `ropewalk.plugins.load`, or raise ClickException."""
    try:
        return load(system, reference, kind)
    except Rejected as error:
        raise click.ClickException(str(error)) from error


@cache
def warn(message: str) -> None:
    """Print a warning about a plug-in, once."""
    from ropewalk.cli_toolkit.terminal import say

    say(f"Warning: {message}", err=True)
