"""Lazy exports: a package imports one of its public names when it is first used.

    if TYPE_CHECKING:
        from ropewalk.core.chain import follow
    else:
        __getattr__, __dir__ = lazy_exports(__name__)

    __all__ = ["follow"]

The imports that type checkers read are also the table that is used at run time. So importing one module of a package
doesn't load all others, and the command line starts quickly.

Checked by: tests/test_public_api.py
"""

import re
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module

USE_WSL = "Ropewalk doesn't run on Windows itself, so use it in WSL: https://learn.microsoft.com/windows/wsl/install"


def lazy_exports(package: str) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return `__getattr__` and `__dir__` for a package, as PEP 562 describes them."""
    namespace = vars(sys.modules[package])

    def load(name: str) -> object:
        if name not in namespace["__all__"]:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        try:
            source = import_module(export_sources(namespace["__file__"])[name])
        except (ImportError, AttributeError) as error:
            if sys.platform == "win32":
                raise ImportError(f"Can't import {name}. {USE_WSL}") from error
            if isinstance(error, ImportError):
                raise
            # Python would take an AttributeError for a missing name, and hide it.
            raise ImportError(f"Can't import {name} from {package}: {error}") from error
        # A name that a package imports from itself is a submodule. `hasattr` would call this function again.
        is_submodule = source.__name__ == package or not hasattr(source, name)
        namespace[name] = import_module(f"{source.__name__}.{name}") if is_submodule else getattr(source, name)
        return namespace[name]

    return load, lambda: sorted({*namespace, *namespace["__all__"]})


@cache
def export_sources(init_file: str) -> dict[str, str]:
    """Return the module from which a package's `__init__.py` imports each name."""
    with open(init_file, encoding="utf-8") as file:
        imports = re.findall(r"^    from ([\w.]+) import (\([^)]*\)|.*)", file.read(), re.MULTILINE)
    # Not `ast.parse`, which is slower.
    return {name: module for module, names in imports for name in re.findall(r"\w+", names)}
