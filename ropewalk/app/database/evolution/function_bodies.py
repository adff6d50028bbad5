"""The checksum of a function's statements, by which a deploy notices an edited migration.

Promise:    it is stored, and is the same in each version of Python. It ignores formatting, comments, docstrings,
            annotations, the names of the function and its local variables, and the names and modules of classes.
Not given:  noticing a change in a helper or a constant, which other code may share.
Checked by: tests/app/database/evolution/test_edited_migrations.py
"""

import ast
import inspect
from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from types import FunctionType, ModuleType
from typing import Any, Final

from ropewalk.core.codec import checksum
from ropewalk.host.lazy_imports import variable_of

_IGNORED: Final = frozenset(("ctx", "kind", "type_comment", "annotation", "returns", "simple"))


class FunctionBody:
    """A function's statements. They are read at once, since a deploy may replace the file under a running process."""

    def __init__(self, function: Callable[..., object]) -> None:
        while isinstance(function, partial):
            function = function.func
        routine = function if inspect.isroutine(function) else type(function).__call__
        self._function = inspect.unwrap(getattr(routine, "__func__", routine))
        self._statements = _statements_of(self._function) if isinstance(self._function, FunctionType) else []
        nodes = [node for each in self._statements for node in ast.walk(each)]
        assigned = [each.id for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store)]
        self._locals = [*dict.fromkeys(assigned)]

    @cached_property
    def checksum(self) -> str:
        """The checksum, or an empty text if the function has no source."""
        return checksum(ascii(self._described(self._statements)).encode()).hex() if self._statements else ""

    def _described(self, node: Any) -> object:
        match node:
            case list():
                return [self._described(each) for each in node]
            case ast.Constant():
                return ascii(node.value)
            case ast.Name() if node.id in self._locals:
                return self._locals.index(node.id)
            case ast.Name() | ast.Attribute() if isinstance(self._global(node), type):
                return "class"
            case ast.Name():
                return node.id
            case ast.Attribute() if isinstance(self._global(node.value), ModuleType):
                return node.attr
            case ast.AnnAssign():
                return self._described(ast.Assign([node.target], node.value or ast.Constant(None)))
            case ast.JoinedStr():
                # Some versions of Python add empty parts.
                return ["f", *(self._described(each) for each in node.values if getattr(each, "value", None) != "")]
            case ast.AST():
                fields = [(name, each) for name, each in sorted(ast.iter_fields(node)) if name not in _IGNORED]
                parts = [(name, self._described(each)) for name, each in fields if each not in (None, [])]
                return type(node).__name__, parts
        return node

    def _global(self, node: ast.expr) -> object:
        """Return the value of a global name, or of an attribute of a module, or else None."""
        if isinstance(node, ast.Attribute) and isinstance(module := self._global(node.value), ModuleType):
            return getattr(module, node.attr, None)
        return variable_of(self._function.__globals__, node.id) if isinstance(node, ast.Name) else None


def _statements_of(function: FunctionType) -> list[ast.stmt]:
    """Return a function's statements, or none if its source is missing, or is one of several lambdas in a line."""
    try:
        definitions = _definitions_in("".join(inspect.findsource(function)[0]))
    except OSError, SyntaxError:
        return []
    match definitions.get((function.__code__.co_firstlineno, function.__code__.co_name)):
        case [ast.Lambda() as node]:
            return [ast.Return(node.body)]
        case [ast.FunctionDef() as node]:
            return node.body if ast.get_docstring(node) is None else node.body[1:]
    return []


@lru_cache(1)
def _definitions_in(source: str) -> dict[tuple[int, str], list[ast.AST]]:
    """Return a file's functions, by their first line and name."""
    definitions: dict[tuple[int, str], list[ast.AST]] = {}
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Lambda):
            definitions.setdefault((node.lineno, "<lambda>"), []).append(node)
        elif isinstance(node, ast.FunctionDef):
            first_line = node.decorator_list[0].lineno if node.decorator_list else node.lineno
            definitions[first_line, node.name] = [node]
    return definitions
