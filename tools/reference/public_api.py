"""The packages and modules that make up the public API."""

from pathlib import Path
from typing import Final

from ropewalk import errors
from ropewalk.exports import export_sources

PACKAGE: Final = Path(errors.__file__).parent

PUBLIC_MODULES: Final = (
    "ropewalk.errors",
    "ropewalk.plugins",
    *(f"ropewalk.systems.{path.parent.name}.client" for path in sorted(PACKAGE.glob("systems/*/client.py"))),
)
"""The modules that are public as a whole."""


def public_packages() -> dict[str, Path]:
    """Return the `__init__.py` of each package with an `__all__` of public names, by the package's name."""
    inits = [init for init in PACKAGE.rglob("__init__.py") if "lazy_exports(__name__)" in init.read_text()]
    return dict(sorted((".".join(init.parent.relative_to(PACKAGE.parent).parts), init) for init in inits))


def exporting_modules() -> set[str]:
    """Return the names of the modules that define a public name."""
    return {source for init in public_packages().values() for source in export_sources(str(init)).values()}
