"""Plug-ins: systems and engines that installed packages register as entry points.

    [project.entry-points."ropewalk.systems"]
    library = "library.plugin:SYSTEM"

`ropewalk --help` loads every `System`, so a `System` refers to its parts as `module:attribute`, and each part is
imported on first use. For the same reason this module reads `entry_points.txt` itself, without the slow import of
`importlib.metadata`.

Promise:    a plug-in that can't be loaded raises Rejected, with its name and the cause.
Not given:  packages in zip files, or that only a custom import hook can find.
Checked by: tests/package/test_plugins.py
"""

import os
import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any, Final, NamedTuple

from ropewalk.errors import Rejected

SYSTEMS_GROUP: Final = "ropewalk.systems"
ENGINES_GROUP: Final = "ropewalk.engines"


class Demo(NamedTuple):
    """A demonstration, which `ropewalk demo NAME` runs.

    - `run` refers to a function that takes a `ropewalk.cli.DemoRun`, and the value of each option by keyword.
    - `about` continues the sentence "`ropewalk demo NAME`" in the help.
    - `can_stay` is false if `run` always exits when it is done.
    - `options` refer to its own `click.Option` objects.
    - `on_nodes` refers to the function to run with `--nodes 3`. It is `run` if that is distributed already.
    """

    run: str
    about: str
    can_stay: bool = True
    options: tuple[str, ...] = ()
    on_nodes: str | None = None


class System(NamedTuple):
    """The object that a system registers. Its parts are optional, and referred to as `module:attribute`.

    - `summary` is its line in the help.
    - `service` is a `Service`, which includes its console panel. `up`, `prove`, `split` and `restore` treat it as
      they treat MODULE:SERVICE, unless the system has a part of its own for that command.
    - `up` is the click command for `ropewalk up NAME`, and `commands` the click group for `ropewalk NAME`.
    - `demos` are its demonstrations by name.
    - `simulations` is the `ropewalk.testing.Simulations` for `ropewalk prove NAME`.
    - `nodes` is a function that returns the `ropewalk.cli.ChaosTarget` for `prove NAME --nodes 3`. A system that runs
      at several sites has `sites` instead: a subclass of `ropewalk.testing.SiteProcesses`.
    - `repartition` is a function from each service's current partition count and the wanted count to a
      `ropewalk.cli.Program`. `repartition_note` is a sentence to print afterwards.
    - `tables` is the `ropewalk.runtime.SystemTables` for `ropewalk sql` and `mirror`. The system's main service must
      have the plug-in's name. Without tables, `no_tables_note` is a sentence that says what to use instead.
    - `sizing_note` names a limit that more nodes don't raise. `ropewalk advise` prints it.
    """

    summary: str
    service: str | None = None
    up: str | None = None
    commands: str | None = None
    demos: Mapping[str, Demo] = {}
    simulations: str | None = None
    nodes: str | None = None
    sites: str | None = None
    repartition: str | None = None
    repartition_note: str = ""
    tables: str | None = None
    no_tables_note: str = ""
    sizing_note: str = ""


def entry_points(group: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the `module:attribute` of each entry point in a group, in the order of `sys.path`.

    The format is that of https://packaging.python.org/specifications/entry-points/.
    """
    header = f"[{group}]"
    for text in _entry_point_files():
        is_in_group = False
        for line in map(str.strip, text.splitlines() if header in text else ()):
            if line.startswith("["):
                is_in_group = line == header
            elif is_in_group and "=" in line and not line.startswith(("#", ";")):
                name, _, value = line.partition("=")
                yield name.strip(), "".join(value.partition("[")[0].split())


def _entry_point_files() -> Iterator[str]:
    """Yield each installed package's `entry_points.txt`. If one is installed twice, the first wins."""
    seen: set[str] = set()
    for folder in sys.path:
        try:
            names = sorted(name for name in os.listdir(folder or ".") if name.endswith((".dist-info", ".egg-info")))
        except OSError:
            continue
        for name in names:
            package = name.rpartition(".")[0].partition("-")[0].lower().replace(".", "_")
            if package in seen:
                continue
            seen.add(package)
            try:
                with open(os.path.join(folder, name, "entry_points.txt"), "rb") as file:
                    content = file.read()
            except OSError:
                continue
            yield content.decode(errors="replace")


def load(plugin: str, reference: str, kind: type | None = None) -> Any:
    """Import a plug-in's `module:attribute`: an instance of `kind`, or by default a function.

    Raises Rejected if the import fails, or gives something else.
    """
    try:
        module, _, attributes = reference.partition(":")
        value: Any = import_module(module)
        for attribute in filter(None, attributes.split(".")):
            value = getattr(value, attribute)
        if not (callable(value) if kind is None else isinstance(value, kind)):
            raise TypeError(f"expected {kind.__name__ if kind else 'a function'}, got {type(value).__name__}")
    except (Exception, SystemExit) as error:
        # Imported here: a start without errors does not need it.
        from ropewalk.extras import missing_extra

        raise Rejected(
            missing_extra(error)
            or f"The plug-in {plugin} can't load {reference} ({type(error).__name__}: {error}). "
            "Repair or uninstall its package."
        ) from error
    return value
