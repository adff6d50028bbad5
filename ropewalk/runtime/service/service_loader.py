"""Finding where a service is defined, so that another process can rebuild it.

A service holds functions, which can't be sent. So the other process imports the module that has the service as a
global variable. A script that runs as `__main__` is loaded until it would start an event loop or cause a side effect.
A service that is created inside a function can't be rebuilt.

Promise:    a script is not run twice.
Not given:  what a program changes in its modules while it runs.
Checked by: tests/runtime/determinism/test_determinism_check.py
"""

import importlib
import logging
import os
import sys
from types import ModuleType
from typing import Final

import msgspec

from ropewalk.runtime.service.extensions import AT_SITE
from ropewalk.runtime.service.service import Service

LOG = logging.getLogger("ropewalk")

_ACTS: Final = ("socket.", "subprocess.", "shutil.", "os.", "sqlite3.", "tempfile.")
_LOOKS: Final = ("os.listdir", "os.scandir", "os.walk", "os.fwalk", "os.putenv", "os.unsetenv")
"""The `os` audit events that change nothing, and so don't stop the loading of a script."""

_WITHOUT_SERVICE: Final[dict[str, object]] = {}
"""The specs of fully imported modules that hold no service, by name. A reload replaces a module's spec.

A test suite has thousands of modules, and starts many nodes.
"""


class Origin(msgspec.Struct, frozen=True):
    """The module and the global variable that define a service.

    A script can't be imported by name, so it is identified by its `file`. `defined` names its functions and classes.
    With a `site`, the service is the one at that site.
    """

    module: str
    name: str
    file: str = ""
    package: str = ""
    defined: tuple[str, ...] = ()
    site: str = ""
    peers: tuple[str, ...] = ()


def origin_of(service: Service, *, rescans: bool = False) -> Origin | None:
    """Find the module and global variable that hold a service, or return None if there is none.

    Unless it `rescans`, a module that once had no service is skipped. Only its import could rebuild one.
    """
    # The newest module first: a module that only imports the service was there before the one that makes it.
    for module_name, module in reversed(list(sys.modules.items())):
        variables = getattr(module, "__dict__", {})
        spec = variables.get("__spec__")
        if spec is not None and _WITHOUT_SERVICE.get(module_name) is spec and not rescans:
            continue
        is_imported = module_name != "__main__" and not getattr(spec, "_initializing", False)
        services = {name: value for name, value in list(variables.items()) if issubclass(type(value), Service)}
        for name, value in services.items():
            if value is service:
                return _script(module, name) if module_name == "__main__" else Origin(module_name, name)
        if is_imported and not services:
            _WITHOUT_SERVICE[module_name] = spec
    return None


def _script(module: ModuleType, name: str) -> Origin | None:
    """Return the origin of a service in `__main__`, or None if that has no file, as in a notebook."""
    file = getattr(module, "__file__", None)
    if file is None or not os.path.isfile(file):
        return None
    defined = tuple(each for each, value in vars(module).items() if callable(value) and not each.startswith("__"))
    return Origin("__main__", name, os.path.abspath(file), str(module.__package__ or ""), defined)


def make_again(origin: Origin) -> Service | str:
    """Rebuild the service defined at `origin`, or return the reason why that fails."""
    try:
        module = _run_script(origin) if origin.file else importlib.import_module(origin.module)
    except Exception as error:
        # Whatever a module raises: report it to the caller.
        LOG.exception("Can't import %s a second time", origin.module)
        return f"{origin.module} can't be imported in another process: {type(error).__name__}: {error}"
    service = getattr(module, origin.name, None)
    if not isinstance(service, Service) or any(not hasattr(module, each) for each in origin.defined):
        return f"{origin.module} does something, such as opening a file, before all of {origin.name} is defined."
    if origin.site and (at_site := AT_SITE.of(service)) is not None:
        return at_site(origin.site, peers=origin.peers, secret=None, no_access=True)
    return service


class _Acts(BaseException):
    """Raised at a script's first side effect. Whatever it has defined until then is used."""


def _run_script(origin: Origin) -> ModuleType:
    """Run a script under a name other than `__main__`, until it ends or reaches its first side effect."""
    module = ModuleType("__ropewalk_script__")
    module.__file__, module.__package__ = origin.file, origin.package
    sys.modules[module.__name__] = module
    is_loading = True

    def stop(event: str, _: object) -> None:
        if is_loading and event.startswith(_ACTS) and event not in _LOOKS and not _is_importing():
            raise _Acts

    with open(origin.file, "rb") as source:
        code = compile(source.read(), origin.file, "exec")
    sys.addaudithook(stop)
    try:
        exec(code, vars(module))
    except _Acts:
        LOG.debug("%s is loaded up to its first action", origin.file)
    finally:
        is_loading = False
    return module


def _is_importing() -> bool:
    """Return True inside an import.

    A module's import side effects are allowed, since any importer has them.
    """
    frame = sys._getframe()
    while frame.f_back is not None:
        frame = frame.f_back
        if frame.f_code.co_filename.startswith("<frozen importlib"):
            return True
    return False
