"""Renamed fields in JSON without a stamp, such as an HTTP caller's. A rename is safe to repeat, unlike an upgrade.

Checked by: tests/app/state_machine/deploys/test_deploys.py, tests/app/database/evolution/test_callers.py
"""

from contextlib import suppress
from typing import Any

from ropewalk.app.database.evolution.stamps import AppCode, former_names
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.database.rows.arguments.layouts import layout_of, rewritten
from ropewalk.app.database.rows.codec import MARK
from ropewalk.core.json_layouts import LayoutNode


class Renames:
    """The former names in a type's classes, outside unions. `root` is as for `layout_of`."""

    def __init__(self, root: Any, code: AppCode) -> None:
        self.by_node: dict[int, dict[str, str]] = {}
        if not (code.chain.entries or any(each.renamed for each in code.tables.values())):
            return
        members: list[Any] = []
        self._layout = layout_of(root, members)
        for node, types in zip(self._layout, members, strict=True):
            match [each for each in types or () if each is not type(None)]:
                case [type() as cls] if node.fields:
                    names = former_names(code, cls).items()
                    if kept := {old: new for old, new in names if old not in node.fields}:
                        self.by_node[id(node)] = kept

    def applied(self, json: bytes, *, backwards: bool = False) -> bytes:
        """Return JSON with the fields' new names. Invalid JSON is left for validation to refuse."""
        return self._renamed(json, backwards=backwards) if self.by_node else json

    def _renamed(self, json: bytes, *, backwards: bool) -> bytes:
        def rename(data: Any, node: LayoutNode) -> Any:
            if type(data) is not dict or (names := self.by_node.get(id(node))) is None:
                return data
            names = {new: old for old, new in names.items()} if backwards else names
            return {name if names.get(name) in data else names.get(name, name): each for name, each in data.items()}

        olds = (old for names in self.by_node.values() for old in names)
        if backwards or b"\\u" in json or any(b'"%b"' % old.encode() in json for old in olds):
            with suppress(*INVALID):
                return rewritten(json, self._layout, rename) + MARK * json.endswith(MARK)
        return json
