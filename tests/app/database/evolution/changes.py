"""Seeded changes of a nested row's classes, as the source of two releases. Some of them are mistakes."""

import linecache
import sys
from copy import deepcopy
from types import ModuleType

from tests.deploys.releases import HEADS

VALUES = {
    "int": ["0", "1", "-7", "2**70"],
    "str": ["''", "'OPEN'", "'007'", "'é'"],
    "bool": ["True", "False"],
    "float": ["1.0", "0.1", "1e22"],
    "Decimal": ["Decimal('1.50')", "Decimal('1E+3')", "Decimal(0)"],
    "State": ["State(1)", "State(2)"],
    "Literal['a', 'b']": ["'a'", "'b'"],
    "datetime": ["datetime(2027, 1, 1, tzinfo=UTC)", "datetime(2027, 1, 1, 0, 0, 0, 5)"],
    "int | None": ["None", "3"],
    "Decimal | None": ["None", "Decimal('2.5')"],
    "tuple[int, State]": ["(1, State(2))"],
    "frozenset[str]": ["frozenset()", "frozenset('ba')"],
    "list[State]": ["[]", "[State(2), State(1)]"],
    "dict[int, Decimal]": ["{}", "{2: Decimal(1), 1: Decimal('0.10')}"],
    "str | Decimal": ["'5'", "Decimal(5)"],
    "Any": ["None", "Decimal(5)", "State(1)"],
}
KINDS = [*VALUES][:-2] * 4 + [*VALUES][-2:]
SCALARS = [*VALUES][:10]
NESTED = {"list[Line]": "[{}, {}]", "Line | None": "{}", "dict[str, Line]": "{{'b': {}, 'a': {}}}"}
CHANGES = ["add", "member", "rename", "drop", "convert", "convert", "convert", "convert"] * 3
CHANGES += ["swap", "retype", "bound", "renumber", "rename member", "forget", "collide", "hook"]
PRELUDE = """
import re
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Annotated, Any, Literal
from zlib import crc32
from msgspec import Meta, Struct
from pydantic import BaseModel, Field
from ropewalk.app import App, Migration

# Each library has its own class for UTC.
alike = partial(re.compile(r"TzInfo\\(\\w+\\)").sub, "datetime.timezone.utc")

def pick(given, *values):
    return values[crc32(repr(given).encode()) % len(values)]
"""


class Types:
    """One release. `fields` has each class's fields, with their types and defaults."""

    def __init__(self, random):
        self.library = random.choice([*HEADS])
        self.members = {"OPEN": 1, "PAID": 2}
        self.fields = {cls: {name: (random.choice(KINDS), "") for name in "abc"} for cls in ("Line", "Order")}
        self.fields["Order"] |= {"n": ("int", ""), "lines": (random.choice([*NESTED]), "")}
        self.entries = []
        self.functions = ""
        self.has_hook = False

    def changed(self, random):
        new = deepcopy(self)
        for step in range(random.choice([1, 1, 2, 3])):
            new._change(random, random.choice(["Line", "Order", "Order"]), f"new_{step}")
        return new

    def _change(self, random, cls, fresh):
        fields = self.fields[cls]
        name, other = random.choices([*fields], k=2)
        kind = random.choice(SCALARS)
        match change := random.choice(CHANGES):
            case "add":
                fields[fresh] = kind, f" = {random.choice(VALUES[kind])}"
            case "member":
                self.members[fresh] = len(self.members) + 1
            case "rename" | "collide":
                target = fresh if change == "rename" else other
                fields[target] = fields.pop(name)
                self.entries.append(f"{cls!r}, renamed={{{name!r}: {target!r}}}")
            case "drop" | "forget":
                del fields[name]
                self.entries.append(f"{cls!r}, dropped={[name] if change == 'drop' else []}")
            case "swap":
                fields[name], fields[other] = fields[other], fields[name]
                self.entries.append(f"{cls!r}, renamed={ {name: other, other: name} }")
            case "retype":
                fields[name] = kind, ""
            case "bound":
                bound = "Field" if self.library == "pydantic" else "Meta"
                self.fields["Order"]["n"] = f"Annotated[int, {bound}(ge=0)]", ""
            case "renumber":
                self.members = dict(zip(self.members, reversed(self.members.values()), strict=True))
                self.entries.append("'State'")
            case "rename member":
                self.members[fresh] = self.members.pop(member := min(self.members))
                self.entries.append(f"'State', renamed={{{member!r}: {fresh!r}}}")
            case "hook":
                self.has_hook = True
            case _:
                self._add_function(random, cls, name, random.choice([fresh, name, other]))

    def _add_function(self, random, cls, read, written):
        fields, function = self.fields[cls], f"function_{len(self.entries)}"
        hint = fields[read][0]
        kind = random.choice([random.choice(KINDS), fields.get(written, [hint])[0]])
        values = VALUES.get(kind, ["None"]) + random.choice([[]] * 5 + [["1", "'PAID'", "'2.50'"]])
        is_dropped = read != written and random.random() < 0.4
        changes = random.choice([[written]] * 6 + [None, []])
        value = read if kind == hint and random.random() < 0.5 else f"pick({read}, {', '.join(values)})"
        self.functions += f"def {function}({read}: {hint}):\n    return {{{written!r}: {value}}}\n"
        self.entries.append(f"{cls!r}, convert={function}, dropped={[read] * is_dropped}, changes={changes}")
        fields[written] = kind, ""
        if is_dropped:
            del fields[read]

    def instance(self, random, cls, given=""):
        """Return the source of a random object."""
        for name, (kind, _) in self.fields[cls].items():
            if kind in NESTED:
                value = NESTED[kind].format(self.instance(random, "Line"), self.instance(random, "Line"))
            else:
                value = random.choice(VALUES[kind])
            given += f"{name}={value}, "
        return f"{cls}({given})"

    @property
    def source(self):
        text = f"{PRELUDE}\nState = Enum('State', {self.members})\n"
        for cls, fields in self.fields.items():
            text += f"{HEADS[self.library].format(cls)}\n    {'id: int' if cls == 'Order' else 'pass'}\n"
            for name, (kind, default) in sorted(fields.items(), key=lambda each: bool(each[1][1])):
                text += f"    {name}: {kind}{default}\n"
        derived = ["n"] if self.has_hook and self.fields["Order"].get("n") == ("int", "") else []
        if derived:
            hook = "model_post_init" if self.library == "pydantic" else "__post_init__"
            text += f"    def {hook}(self, *_):\n        self.n = 99\n"
        entries = ", ".join(f"Migration({number}, {each})" for number, each in enumerate(self.entries, 1))
        text += f"{self.functions}app = App('shop', migrations=[{entries}])\n"
        text += f"orders = app.table(Order, derived={derived})\n"
        for name, (kind, _) in self.fields["Order"].items():
            shown = "sorted" if "set" in kind else ""
            text += f"orders.index(name='by_{name}', key=lambda row: hash(alike(repr({shown}(row.{name})))))\n"
        return text

    def imported(self):
        source, module = self.source, ModuleType("changed_shop")
        file = f"changed_shop_{hash(source)}.py"
        linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
        sys.modules[module.__name__] = module
        exec(compile(source, file, "exec"), vars(module))
        return module
