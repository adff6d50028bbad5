"""The import of compiled modules: a C extension runs in place of the source that it was built from.

    core/lsm/sstable.py         the source, which also runs as it is
    core/lsm/sstable.pxd        its C types
    _compiled/PLATFORM/         the extensions, and a manifest with the digest of each source (tools/compile.py)

Python doesn't look in that folder, so an extension runs only after the check here. Extensions use each other's C
structs, so either all of them run or none. `ROPEWALK_COMPILED=0` runs the source, and `1` refuses to.

Promise:    no extension runs if any file that the build read has changed. `__file__` is the source either way.
Not given:  frames. A compiled function is in tracebacks, but not on the stack that `sys._getframe` and profilers see.
Checked by: tests/package/test_extensions.py
"""

import os
import sys
from collections.abc import Sequence
from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import source_hash
from types import ModuleType
from typing import Final

SWITCH: Final = "ROPEWALK_COMPILED"
FOLDER: Final = f"ropewalk/_compiled/{EXTENSION_SUFFIXES[0].split('.')[1]}"
MANIFEST: Final = "manifest.txt"
"""Lines of `source PATH DIGEST` and `module NAME FILE`."""

_CHECKED_AT: Final = "ropewalk.core"
"""The package whose import enforces `ROPEWALK_COMPILED=1`. Every program imports it, but the build doesn't."""

_ROOT: Final = os.path.dirname(os.path.dirname(__file__))

OWN_FILES: Final = (f"{os.path.dirname(__file__)}/", "ropewalk/")
"""The prefixes of Ropewalk's file names in a traceback. Those of compiled modules are relative."""


def install_extensions() -> None:
    """Let imports find the extensions."""
    if not any(isinstance(finder, _ExtensionFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _ExtensionFinder())


def wants_compiled() -> bool | None:
    """Return the choice in `ROPEWALK_COMPILED`, or None if the variable is not set."""
    value = os.environ.get(SWITCH, "")
    if value not in ("", "0", "1"):
        raise ImportError(f"Invalid {SWITCH}={value!r}. Use 0 for plain Python, or 1 for compiled modules.")
    return value == "1" if value else None


@cache
def why_uncompiled() -> str:
    """Return the reason why this process runs the source, or "" if it runs the extensions."""
    if wants_compiled() is False:
        return f"{SWITCH}=0"
    if not _manifest()["module"]:
        return "no modules were compiled for this Python"
    try:
        for path, digest in _manifest()["source"].items():
            with open(os.path.join(_ROOT, path), "rb") as file:
                if source_digest(file.read()) != digest:
                    return f"{path} has changed since it was compiled"
        # Once one extension has run, it is too late to fall back. So link them all now, which runs none.
        for name in _manifest()["module"]:
            _link(name)
    except (OSError, ImportError) as error:
        return f"the compiled modules can't be loaded ({error})"
    return ""


def is_compiled(module: str) -> bool:
    """Return True if this process runs a module's extension."""
    return module in _manifest()["module"] and not why_uncompiled()


def source_digest(source: bytes) -> str:
    """Return the digest of a source file, as Python's own checked bytecode has it (PEP 552)."""
    return source_hash(source).hex()


class CompiledLoader(SourceFileLoader):
    """A loader of a source file that runs its extension instead, if there is a valid one."""

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Return the extension's empty module, or None for an ordinary one."""
        if self.name == _CHECKED_AT and wants_compiled() and (reason := why_uncompiled()):
            raise ImportError(f"{SWITCH}=1, but {reason}. Reinstall with a C compiler, or run `make compile`.")
        if not is_compiled(self.name):
            return None
        module = _link(self.name)
        vars(module).update(__file__=spec.origin, __loader__=self)
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Run the module's body."""
        if is_compiled(self.name):
            _extension_loader(self.name).exec_module(module)
        else:
            super().exec_module(module)


class _ExtensionFinder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        needs_loader = fullname == _CHECKED_AT or is_compiled(fullname)
        if needs_loader and (spec := PathFinder.find_spec(fullname, path, target)) and spec.origin:
            spec.loader = CompiledLoader(fullname, spec.origin)
            return spec
        return None


@cache
def _manifest() -> dict[str, dict[str, str]]:
    tables: dict[str, dict[str, str]] = {"source": {}, "module": {}}
    try:
        with open(os.path.join(_ROOT, FOLDER, MANIFEST), encoding="utf-8") as file:
            for kind, name, value in map(str.split, file):
                tables[kind][name] = value
    except OSError, ValueError, KeyError:
        tables["module"].clear()
    return tables


def _link(name: str) -> ModuleType:
    loader = _extension_loader(name)
    return loader.create_module(ModuleSpec(name, loader, origin=loader.path))


def _extension_loader(name: str) -> ExtensionFileLoader:
    return ExtensionFileLoader(name, os.path.join(_ROOT, FOLDER, _manifest()["module"][name]))
