"""The public names of Ropewalk's packages. A package's `__init__.py` imports each with `lazy from`.

So importing one module of a package doesn't load all others, and the command line starts quickly.

Checked by: tests/package/test_public_api.py
"""

import ast
from functools import cache
from pathlib import Path
from typing import Final

_PACKAGE: Final = Path(__file__).parents[1] / "ropewalk"


def public_packages() -> dict[str, Path]:
    """Return the `__init__.py` of each package with public names, by the package's name."""
    inits = [init for init in _PACKAGE.rglob("__init__.py") if export_sources(init)]
    return dict(sorted((".".join(init.parent.relative_to(_PACKAGE.parent).parts), init) for init in inits))


@cache
def export_sources(init: Path) -> dict[str, str]:
    """Return the module from which a package's `__init__.py` imports each public name."""
    imports = [
        each for each in ast.parse(init.read_bytes()).body if isinstance(each, ast.ImportFrom) and each.is_lazy
    ]
    return {name.name: each.module for each in imports for name in each.names if each.module}
