"""Advice for a command-line argument that should be MODULE:NAME, but is a path or lacks the name.

The module's source is parsed and never run, because the argument may name a script with side effects. So only names
that are recognizable in the source are suggested.

Checked by: tests/host/test_code_references.py, tests/cli/test_serve.py
"""

import ast
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Literal

Form = Literal["MODULE:SERVICE", "MODULE:APP", "MODULE:FUNCTION"]

_CLASSES: Final = {"MODULE:SERVICE": {"App", "Service"}, "MODULE:APP": {"App"}}
_SUGGESTIONS_MAX: Final = 5


def reference_mistake(text: str, form: Form) -> str | None:
    """Return an error message with a suggested correction, or None if `text` has the form MODULE:NAME."""
    module, _, name = text.partition(":")
    if module and name and not _is_path(module):
        return None
    noun = form.partition(":")[2].lower()
    mistake = f"{module!r} is a path, not a module." if _is_path(module) else f"{text!r} names no {noun}."
    source = _source_of(module)
    if source is None and not name and not _is_path(module):
        # A dot may stand for the colon.
        module, _, name = module.rpartition(".")
        source = _source_of(module)
    if source is None and not (name and _is_path(module)):
        example = "make" if form == "MODULE:FUNCTION" else "app"
        missing = f"There is no Python file {module!r}." if _is_path(module) else mistake
        return f"{missing} Use {form}, such as library:{example} for `{example}` in library.py."
    folder, module = _import_path(source or Path(module))
    advice = f"Run the command in {folder}, and use" if folder else "Use"
    names = [name] if name or source is None else list(dict.fromkeys(_names_in(source, form)))
    if not names:
        return f"{mistake} {advice} {module}:NAME, where NAME is the {noun}'s name in that module."
    return f"{mistake} {advice} {' or '.join(f'{module}:{each}' for each in names[:_SUGGESTIONS_MAX])}."


def is_local_code(text: str) -> bool:
    """Return True if `text` is a path, or begins with the name of a module in the current folder."""
    return _is_path(text) or any(_source_of(each) for each in (text, text.rpartition(".")[0]))


def _is_path(module: str) -> bool:
    return module.endswith(".py") or "/" in module or module.startswith(".")


def _source_of(module: str) -> Path | None:
    """Return the source file of a path, or of a module in the current folder, if it exists."""
    if not module:
        return None
    stem = module.removesuffix(".py") if _is_path(module) else module.replace(".", "/")
    return next((Path(each) for each in (f"{stem}.py", f"{stem}/__init__.py") if os.path.isfile(each)), None)


def _import_path(source: Path) -> tuple[Path | None, str]:
    """Return the folder to import a file from, or None for the current one, and the file's module name."""
    path = Path(os.path.abspath(source))
    path = path.parent if path.name == "__init__.py" else path
    if Path.cwd() not in path.parents or any("." in part for part in path.parent.relative_to(Path.cwd()).parts):
        return path.parent, path.name.removesuffix(".py")
    return None, ".".join(path.relative_to(Path.cwd()).parts).removesuffix(".py").lstrip(".")


def _names_in(source: Path, form: Form) -> Iterator[str]:
    """Yield the public top-level names of a source file that fit `form`. A file with an error has none."""
    try:
        statements = ast.parse(source.read_bytes()).body
    except OSError, SyntaxError, ValueError:
        return
    functions = [each for each in statements if isinstance(each, ast.FunctionDef)]
    if form == "MODULE:FUNCTION":
        yield from (each.name for each in functions if not each.name.startswith("_"))
        return
    classes = _CLASSES[form]
    factories = classes | {each.name for each in functions if _mentions(each.returns, classes)}
    for statement in statements:
        match statement:
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=ast.Call(func=called))
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.Call(func=called))
            ) if not name.startswith("_") and _mentions(called, factories):
                yield name


def _mentions(expression: ast.expr | None, names: set[str]) -> bool:
    """Return True if one of `names` is a part of a dotted name, as `Service` is of `ropewalk.Service.keyed`."""
    return expression is not None and not names.isdisjoint(ast.unparse(expression).split("."))
