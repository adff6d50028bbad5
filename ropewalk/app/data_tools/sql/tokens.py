"""SQLite's definitions of tables and triggers as trees of tokens, to find the parts that users have added.

Checked by: tests/app/data_tools/sql/test_guest.py
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

_TOKEN: Final = re.compile(
    r"""(?P<comment>--[^\n]*|/\*.*?(?:\*/|\Z))
    |(?P<quoted>(?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*])
    |(?P<word>[\w$\x80-\U0010ffff]+|\S)""",
    re.DOTALL | re.VERBOSE,
)


@dataclass
class SqlToken:
    """A token, or a group in parentheses. `value` is unquoted, and in lower case."""

    kind: str
    value: str
    start: int
    end: int
    inner: list[SqlToken] = field(default_factory=list)

    @property
    def word(self) -> str:
        """The keyword, bare name or symbol, or else an empty text."""
        return self.value if self.kind == "word" else ""


def parse(statement: str) -> list[SqlToken]:
    """Return the outermost tokens of a statement."""
    stack = [SqlToken("statement", "", 0, len(statement))]
    for match in _TOKEN.finditer(statement):
        kind, text = str(match.lastgroup), match[0]
        if kind == "quoted":
            text = text[1:-1].replace(2 * text[-1], text[-1])
        token = SqlToken(kind, text.lower(), *match.span())
        if token.word == ")" and len(stack) > 1:
            stack.pop().end = token.end
        elif kind != "comment":
            stack[-1].inner.append(token)
        if token.word == "(":
            token.kind = "group"
            stack.append(token)
    return stack[0].inner


def items(tokens: Sequence[SqlToken]) -> list[Sequence[SqlToken]]:
    """Split a list at its commas."""
    commas = [at for at, token in enumerate(tokens) if token.word == ","]
    return [tokens[start + 1 : end] for start, end in zip([-1, *commas], [*commas, len(tokens)], strict=True)]
