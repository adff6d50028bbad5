"""The packages and modules that make up the public API, and the names that its reference lists.

Checked by: tests/style/test_promises.py
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

from ropewalk import errors
from tools.exports import export_sources, public_packages

PACKAGE: Final = Path(errors.__file__).parent

PUBLIC_MODULES: Final = (
    "ropewalk.errors",
    "ropewalk.plugins",
    *(f"ropewalk.systems.{path.parent.name}.client" for path in sorted(PACKAGE.glob("systems/*/client.py"))),
)
"""The modules that are public as a whole."""

_Name = tuple[str, str]
"""A module, and a name in it."""

_IMPORT: Final = re.compile(r"from (ropewalk[\w.]*) import (\([^)]*\)|[\w, ]+)")
_DOTTED: Final = re.compile(r"\b(ropewalk(?:\.\w+)*)\.(\w+)")
_MENTION: Final = re.compile(r"`@?([A-Z]\w*(?=[`(.\[])|[a-z]+_\w+(?=[`(])|[a-z]+(?=\())")
"""Matches a name that begins a code span. A plain word such as `header` counts only as a call."""


def exporting_modules() -> set[str]:
    """Return the names of the modules that define a public name."""
    return {source for init in public_packages().values() for source in export_sources(init).values()}


def listed_names() -> dict[str, set[str]]:
    """Return each package's names that the manual or an example shows, and those that their signatures need."""
    sources = {package: export_sources(init) for package, init in public_packages().items()}
    exports: dict[_Name, list[_Name]] = defaultdict(list)
    for package, names in sources.items():
        for name, source in names.items():
            exports[package, name].append((package, name))
            exports[source, name].append((package, name))
    shown = _shown_names()
    waiting = [
        (package, name)
        for package, names in sources.items()
        for name in names
        if (package, name) in shown or ("", name) in shown
    ]
    listed: dict[str, set[str]] = defaultdict(set)
    while waiting:
        package, name = waiting.pop()
        if name not in listed[package]:
            listed[package].add(name)
            waiting += [each for needed in _needed_by(sources[package][name], name) for each in exports[needed]]
    return dict(listed)


def _shown_names() -> set[_Name]:
    """Return the names in the manual and the examples. One that a sentence has without its package has none here."""
    root = PACKAGE.parent
    # The page of limits names constants that a user meets, but doesn't import.
    pages = [root / "README.md", *(path for path in (root / "docs").rglob("*.md") if path.name != "limits.md")]
    manual = "\n".join(path.read_text() for path in pages)
    text = "\n".join([manual, *(path.read_text() for path in (root / "examples").rglob("*.py"))])
    imported = {(package, name) for package, names in _IMPORT.findall(text) for name in re.findall(r"\w+", names)}
    return imported | set(_DOTTED.findall(text)) | {("", name) for name in _MENTION.findall(manual)}


def _needed_by(module: str, name: str) -> Iterator[_Name]:
    """Yield the names in the signatures of a module's function, class or type alias."""
    tree = _tree_of(module)
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    origins = {alias.name: node.module or "" for node in imports for alias in node.names}
    for node in tree.body:
        if _name_of(node) == name:
            for word in re.findall(r"\w+", " ".join(ast.unparse(each) for each in _annotations(node) if each)):
                yield origins.get(word, module), word


@cache
def _tree_of(module: str) -> ast.Module:
    path = PACKAGE.parent.joinpath(*module.split("."))
    return ast.parse((path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text())


def _name_of(node: ast.stmt) -> str:
    match node:
        case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
            return name
        case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
            return name
        case _:
            return ""


def _annotations(node: ast.stmt) -> Iterator[ast.expr | None]:
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            yield from (each.annotation for each in ast.walk(node.args) if isinstance(each, ast.arg))
            yield node.returns
        case ast.ClassDef():
            yield from node.bases
            for member in node.body:
                if _name_of(member) == "__init__" or not _name_of(member).startswith("_"):
                    yield from _annotations(member)
        case ast.AnnAssign():
            yield node.annotation
        case ast.Assign():
            yield node.value
