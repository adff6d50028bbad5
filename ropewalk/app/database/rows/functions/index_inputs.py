"""The fields that an index's `key` or `where` reads, by its bytecode. A change of other fields needn't call it.

Promise:    a function that does anything with its row but read fields, directly or in properties, has unknown inputs.
Checked by: tests/app/database/rows/test_plan.py
"""

import dis
import inspect
from collections.abc import Collection
from itertools import pairwise
from operator import attrgetter
from types import FunctionType
from typing import Final

from ropewalk.host.lazy_imports import variable_of

_VARIABLE_OPCODES: Final = frozenset((*dis.haslocal, *dis.hasfree))
_REFLECTION: Final = frozenset(("locals", "vars", "eval", "exec", "super", "f_locals", "_getframe", "currentframe"))
"""Names through which code reaches a parameter without loading it."""

_DEPTH_MAX: Final = 4


def fields_read(
    function: object, row_type: type, fields: Collection[str], depth: int = 0, *, follows_calls: bool = False
) -> set[str] | None:
    """Return the fields on which a function of a row depends, or None if they are unknown.

    If it `follows_calls`, it also looks into the row's methods, and the functions that get only the row.
    """
    if depth > _DEPTH_MAX or (uses := _uses_of_row(function, follows_calls=follows_calls)) is None:
        return None
    attributes, callees = uses
    found = attributes.intersection(fields)
    for name in attributes - found:
        member = inspect.getattr_static(row_type, name, None)
        if type(member) is not property and not (follows_calls and type(member) is FunctionType):
            return None
        callees.append(member.fget if type(member) is property else member)
    for callee in callees:
        if (inner := fields_read(callee, row_type, fields, depth + 1, follows_calls=follows_calls)) is None:
            return None
        found |= inner
    return found


def _uses_of_row(function: object, *, follows_calls: bool) -> tuple[set[str], list[object]] | None:
    """Return the attributes that a function loads from its first parameter, and the functions that it passes that to.

    Return None if the parameter has any other use.
    """
    if follows_calls and type(function) is attrgetter:
        return {each.partition(".")[0] for each in function.__reduce__()[1]}, []
    if type(function) is not FunctionType or not (code := function.__code__).co_argcount:
        return None
    row, attributes, callees = code.co_varnames[0], set[str](), list[object]()
    if row in code.co_cellvars or not _REFLECTION.isdisjoint(code.co_names):
        return None
    # Where branches meet, as after `(f if … else g)`, the instruction before doesn't tell which function is called.
    instructions = [each for each in dis.get_instructions(code) if each.opname != "PUSH_NULL" or each.is_jump_target]
    for at, (instruction, following) in enumerate(pairwise(instructions)):
        # One instruction may have two variables.
        variables = instruction.argval if type(instruction.argval) is tuple else (instruction.argval,)
        if instruction.opcode not in _VARIABLE_OPCODES or row not in variables:
            continue
        if row in variables[:-1] or "LOAD_FAST" not in instruction.opname:
            return None
        is_only_argument = following.opname == "CALL" and following.arg == len(variables) == 1
        if following.opname == "LOAD_ATTR":
            attributes.add(following.argval)
        elif follows_calls and is_only_argument and not instruction.is_jump_target:
            callees.append(_loaded_by(instructions[at - 1], function))
        else:
            return None
    return attributes, callees


def _loaded_by(instruction: dis.Instruction, function: FunctionType) -> object:
    """Return the global or enclosed variable that an instruction loads, or else None."""
    if instruction.opname == "LOAD_GLOBAL":
        return variable_of(function.__globals__, instruction.argval)
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    is_enclosed = instruction.opname == "LOAD_DEREF" and instruction.argval in cells
    return cells[instruction.argval].cell_contents if is_enclosed else None
