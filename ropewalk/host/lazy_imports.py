"""The variables of a user's module as its code will see them, also those of a `lazy import` that has not run yet.

Until its first use, such a variable holds a placeholder. A check of the code would then miss the helper, the setting
or the clock behind it, and a checksum would depend on which functions have already run.

Not given:  the variable of a plain `lazy import library`. No check looks into a library, which may be slow to import.
Checked by: tests/app/callables/test_lazy_imports.py
"""

import sys
from contextlib import suppress
from importlib.util import find_spec
from types import LazyImportType
from typing import Any


def variable_of(namespace: dict[str, Any], name: str) -> Any:
    """Return a module's variable or None, after its lazy import. It stays a `LazyImportType` if that doesn't run."""
    value = namespace.get(name)
    if type(value) is LazyImportType:
        # An import may raise anything. It does so again where the code uses the variable.
        with suppress(Exception):
            if not _is_library(value, namespace):
                value = namespace[name] = value.resolve()
    elif value is None and "__path__" in namespace and _is_lazy_module(f"{namespace.get('__name__')}.{name}"):
        with suppress(Exception):
            value = getattr(sys.modules[namespace["__name__"]], name)
    return value


def _is_library(placeholder: LazyImportType, namespace: dict[str, Any]) -> bool:
    """Return True if code that is not installed imports a whole package that is."""
    # Only this text has the name. With a dot, it may be that of a module's attribute.
    name = repr(placeholder).split("'")[1]
    if "." in name or _is_installed(namespace.get("__file__") or "") or (spec := find_spec(name)) is None:
        return False
    return all(map(_is_installed, spec.submodule_search_locations or [spec.origin or ""]))


def _is_installed(file: str) -> bool:
    return "/lib/python" in file and "-packages/" in file


def _is_lazy_module(name: str) -> bool:
    """Return True if a `lazy import` has named this module, or one inside it. Its package has no placeholder."""
    return any(f"{each}.".startswith(f"{name}.") for each in [*sys.lazy_modules])
