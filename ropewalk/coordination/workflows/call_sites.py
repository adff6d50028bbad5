"""The place of a step in its workflow's source, among the calls that run the same function without a key.

A journal alone can't tell a reworded mail from one that a deploy has removed, so that the next takes its entry. So a
step's first entry records its call site, and later code compares that with its own.

Promise:    the bytes of a call site are stored. Without the source, or in a helper or a task, a step has none.
Checked by: tests/app/callables/workflows/test_edited_workflows.py
"""

import ast
import inspect
import linecache
from collections import defaultdict
from collections.abc import Iterator, Mapping
from enum import IntEnum
from functools import lru_cache
from tokenize import TokenError
from types import CodeType
from typing import Final, NamedTuple

from ropewalk.core.codec import checksum

_TEXT_BYTES: Final = 4

_CALLS_MAX: Final = 32
"""Each entry lists all calls of its function, so a function with more calls has no call sites."""


class Nesting(IntEnum):
    """What decides whether a call is made. A call in a nested function counts as one in a loop."""

    NONE = 0
    BRANCH = 1
    LOOP = 2


_NESTINGS: Final[Mapping[type[ast.AST], Nesting]] = {
    **dict.fromkeys((ast.If, ast.IfExp, ast.BoolOp, ast.Match, ast.ExceptHandler), Nesting.BRANCH),
    **dict.fromkeys((ast.For, ast.AsyncFor, ast.While, ast.AsyncFunctionDef), Nesting.LOOP),
    **dict.fromkeys((ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp), Nesting.LOOP),
}


class CallSite(NamedTuple):
    """One call of a function, at its `place` among the `calls`, which are checksums of their texts."""

    place: int
    nesting: Nesting
    calls: tuple[bytes, ...]

    @classmethod
    def decoded(cls, stored: bytes) -> CallSite:
        """Return the call site in a journal entry."""
        calls = tuple(stored[at : at + _TEXT_BYTES] for at in range(2, len(stored), _TEXT_BYTES))
        return cls(stored[0], Nesting(stored[1]), calls)

    def encoded(self) -> bytes:
        """Return the form for a journal entry."""
        return bytes([self.place, self.nesting]) + b"".join(self.calls)

    @property
    def text(self) -> bytes:
        """The checksum of this call's own text."""
        return self.calls[self.place]

    def is_same_call(self, earlier: CallSite) -> bool:
        """Return True if this is an earlier release's call, perhaps edited: no call was added, removed or moved."""
        has_same_place = (self.place, len(self.calls)) == (earlier.place, len(earlier.calls))
        return has_same_place and not self.is_other_call(earlier)

    def is_other_call(self, earlier: CallSite) -> bool:
        """Return True if an earlier release's call is still there, elsewhere, or if that release had this one too."""
        is_still_there = self.calls.count(earlier.text) >= earlier.calls.count(earlier.text)
        was_there = self.calls.count(self.text) <= earlier.calls.count(self.text)
        return self.text != earlier.text and (is_still_there or was_there)


@lru_cache(1_024)
def call_sites_of(workflow: CodeType) -> Mapping[int, bytes]:
    """Return the encoded call site for each value of `f_lasti` at which a workflow's own frame awaits a step."""
    skipped = workflow.co_firstlineno - 1
    try:
        source = "".join(inspect.getblock(linecache.getlines(workflow.co_filename)[skipped:]))
        # The block lets a nested function keep its columns.
        tree = ast.parse("if True:\n" + source if source[:1].isspace() else "\n" + source)
    except SyntaxError, TokenError:
        return {}
    function = next((node for node in ast.walk(tree) if isinstance(node, ast.AsyncFunctionDef)), None)
    if function is None or function.name != workflow.co_name:
        return {}
    ast.increment_lineno(function, skipped - 1)
    calls = defaultdict[str, list[tuple[ast.AST, ast.Call, Nesting]]](list)
    for parent, call, nesting in _calls_in(function, Nesting.NONE):
        if step := _keyless_step(call):
            calls[step].append((parent, call, nesting))
    sites: dict[tuple[int | None, ...], bytes] = {}
    for own in calls.values():
        texts = tuple(checksum(ast.unparse(call).encode())[:_TEXT_BYTES] for _, call, _ in own)
        for place, (parent, _, nesting) in enumerate(own):
            if isinstance(parent, ast.Await) and len(own) <= _CALLS_MAX:
                position = parent.lineno, parent.end_lineno, parent.col_offset, parent.end_col_offset
                sites[position] = CallSite(place, nesting, texts).encoded()
    # Each position stands for two bytes of code.
    return {2 * at: sites[position] for at, position in enumerate(workflow.co_positions()) if position in sites}


def _calls_in(parent: ast.AST, nesting: Nesting) -> Iterator[tuple[ast.AST, ast.Call, Nesting]]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.Call):
            yield parent, node, nesting
        yield from _calls_in(node, max(nesting, _NESTINGS.get(type(node), Nesting.NONE)))


def _keyless_step(call: ast.Call) -> str:
    """Return `sleep`, or `do` with the text of its function, for such a call without a key. Else an empty string."""
    if not isinstance(call.func, ast.Attribute) or any(each.arg == "key" for each in call.keywords):
        return ""
    if call.func.attr == "do" and call.args:
        return f"do {ast.unparse(call.args[0])}"
    return "sleep" if call.func.attr == "sleep" else ""
