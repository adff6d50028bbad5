"""A parser of TOML workload files. Its errors name the line, the key and the allowed values.

Checked by: tests/advice/test_workload_file.py
"""

import json
import re
import tomllib
from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, Final

import msgspec

# It keeps a document's layout, but takes longer to load than all else here.
lazy import tomlkit
lazy from tomlkit.exceptions import TOMLKitError
lazy from tomlkit.items import AoT, Table

from ropewalk.advice.quantities import parse_quantity
from ropewalk.advice.workload import HARMS, NEEDS, NUMBERS, Number, Operation, Workload, with_dependent_defaults
from ropewalk.errors import Rejected
from ropewalk.plugins import SYSTEMS_GROUP, entry_points

Path = tuple[str | int, ...]
"""A location in a document, as a sequence of keys and list indexes."""

BYTES_MAX: Final = 1_000_000
"""The maximum size of a workload file, checked before parsing. No real workload needs this much."""

RELAXED_S: Final = 3_600
"""The pause and the loss that are assumed if no operation checks a value or can do serious harm."""

_FLAGS: Final = ("checks", "merges", "follows", "own")
_KEYS: Final = ("name", *NUMBERS, "needs", "system", "operations")
_OPERATION_KEYS: Final = ("name", *_FLAGS, "harm")
_SHOWN_MAX: Final = 60
_MARK: Final = "here-it-is"
_ASSIGNED: Final = re.compile(r"\b(\w+)[\"']?[ \t]*=")
_BEGUN: Final = re.compile(r"^[ \t]*\[{0,2}[ \t]*[\"']?(\w+)", re.MULTILINE)
"""Matches the key or table name at the start of a line."""


class BadWorkload(Rejected):
    """An invalid workload file. The message gives the location and the allowed values."""


class WrongAnswer(Rejected):
    """An invalid answer, with its path in the workload document."""

    def __init__(self, path: Path, message: str) -> None:
        super().__init__(message)
        self.path = path


def read_workload(content: bytes, *, name: str, overrides: Mapping[str, float] | None = None) -> Workload:
    """Parse a workload file. Raises BadWorkload if it is invalid.

    `name` is used if the file has no name. `overrides` replace the file's values.
    """
    if len(content) > BYTES_MAX:
        raise BadWorkload(f"The file has {len(content):,} bytes. Use at most {BYTES_MAX:,}.")
    try:
        text = content.decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise BadWorkload(f"line {line}: This is not UTF-8 text. Save the file as UTF-8.") from error
    try:
        document = tomllib.loads(text)
    except (tomllib.TOMLDecodeError, RecursionError, ValueError) as error:
        raise BadWorkload(_not_toml(text, error)) from error
    try:
        return workload_of({**document, **(overrides or {})}, name=name)
    except WrongAnswer as wrong:
        # What is missing belongs behind the last line.
        line = _line_of(text, wrong.path) or text.count("\n") + 1
        raise BadWorkload(f"line {line}: {wrong}") from None


def _not_toml(text: str, error: Exception) -> str:
    """Describe a TOML syntax error, with its line and the allowed values of the key involved."""
    place = _failed_at(error)
    if place is None:
        return f"This is not valid TOML: {error}."
    if repeated := _repeated(text, place):
        number = text.count("\n", 0, repeated.start(1)) + 1
        allowed = "one list, or [[operations]] above each" if repeated[1] == "operations" else "each key once"
        return f"line {number}: {repeated[1]} is given a second time. Use {allowed}."
    begin = text.rfind("\n", 0, place) + 1
    line, column = text[begin:].partition("\n")[0], place - begin
    before = line[:column]
    keys = [*_ASSIGNED.finditer(before)]
    hint = ""
    if line[column : column + 1] == "\u00a0":
        hint = " There is a no-break space at that place. Replace it with an ordinary space."
    elif keys and (column < len(line) or not before[keys[-1].end() :].strip()):
        # A value that ends with its line is right by itself.
        hint = _allowed(keys[-1][1])
    number = text.count("\n", 0, place) + 1
    return f"line {number}: {_shortened(line.strip()) or 'This'} is not valid TOML: {error}.{hint}"


def _failed_at(error: Exception) -> int | None:
    """Return the offset at which parsing failed, or None if it is unknown."""
    return error.pos if isinstance(error, tomllib.TOMLDecodeError) else None


def _repeated(text: str, place: int) -> re.Match[str] | None:
    """Return the duplicate key that caused the parse error at offset `place`, or None.

    A key is a duplicate if the parser gets further after it is renamed.
    """
    for pattern in (_ASSIGNED, _BEGUN):
        *_, last = (None, *pattern.finditer(text, 0, place))
        if last is None:
            continue
        begin = last.start(1)
        renamed = f"{text[:begin]}{_MARK}{text[begin:]}"
        try:
            tomllib.loads(renamed)
        except (tomllib.TOMLDecodeError, RecursionError, ValueError) as error:
            failed_at = _failed_at(error)
            if failed_at is None or failed_at <= place + len(_MARK):
                continue
        return last
    return None


def _allowed(key: str) -> str:
    """Return a sentence that describes a key's valid values, or "" for an unknown key."""
    if key in NUMBERS and NUMBERS[key].unit != "flag":
        return f" Use {NUMBERS[key].allowed}. Put a value with commas or units in quotes."
    if key in (*_FLAGS, *NUMBERS):
        return " Use true or false."
    choices = {"harm": HARMS, "needs": NEEDS}.get(key)
    if choices:
        return f" Use {_either(choices)}."
    return ' Use text in quotes, like name = "Concert seats".' if key == "name" else ""


def workload_of(answers: Mapping[str, Any], *, name: str) -> Workload:
    """Build a workload from answers, with defaults for the missing ones.

    Raises WrongAnswer for the first invalid answer.
    """
    _check_keys(answers, _KEYS, ())
    given: dict[str, Any] = {"name": _text(answers.get("name", name), ("name",))}
    given |= {key: checked(NUMBERS[key], value) for key, value in answers.items() if key in NUMBERS}
    if "needs" in answers:
        given["needs"] = tuple(
            _choice(each, NEEDS, ("needs", index)) for index, each in enumerate(_list(answers["needs"], "needs"))
        )
    if "system" in answers:
        given["system"] = _choice(answers["system"], sorted(dict(entry_points(SYSTEMS_GROUP))), ("system",))
    operations = _list(answers.get("operations", []), "operations")
    if not operations:
        example = '{ name = "reserve a seat", checks = true, harm = "money" }'
        raise WrongAnswer(("operations",), f"operations: There are none. List at least one, like {example}.")
    given["operations"] = tuple(_operation(each, index) for index, each in enumerate(operations))
    assumed = [key for key in (*NUMBERS, "needs") if key not in answers]
    if any("harm" not in each for each in operations):
        assumed.append("harm")
    if "reads_per_s" not in given:
        given["reads_per_s"] = given.get("writes_per_s", Workload.__struct_defaults__[1])
    if not any(each.is_critical for each in given["operations"]):
        given = {"write_pause_s": RELAXED_S, "loss_s": RELAXED_S, **given}
    return with_dependent_defaults(Workload(**given, assumed=tuple(assumed)))


def _operation(stated: object, index: int) -> Operation:
    place = ("operations", index)
    if not isinstance(stated, Mapping):
        raise WrongAnswer(
            place, f'operations: {_shown(stated)} is no operation. Use a table like {{ name = "pay" }}.'
        )
    _check_keys(stated, _OPERATION_KEYS, place)
    if "name" not in stated:
        raise WrongAnswer(place, 'operations: An operation has no name. Add one, like name = "reserve a seat".')
    for flag in _FLAGS:
        if not isinstance(stated.get(flag, False), bool):
            raise WrongAnswer((*place, flag), f"{flag} is {_shown(stated[flag])}. Use true or false.")
    if "harm" in stated:
        _choice(stated["harm"], HARMS, (*place, "harm"))
    return Operation(**{**stated, "name": _text(stated["name"], (*place, "name"))})


def _check_keys(stated: Mapping[str, Any], allowed: Sequence[str], place: Path) -> None:
    for key in stated:
        if key not in allowed:
            near = get_close_matches(key, allowed, 1)
            meant = f" Did you mean {near[0]}?" if near else ""
            raise WrongAnswer((*place, key), f"There is no key {_shown(key)}.{meant} Allowed: {', '.join(allowed)}.")


def checked(asked: Number, value: object) -> float:
    """Validate and return the answer to a numeric question. Raises WrongAnswer if it is invalid."""
    kind = int if asked.is_whole else int | float
    number = parse_quantity(value, asked.unit) if isinstance(value, str) else value
    if (
        isinstance(number, kind)
        and isinstance(number, bool) == (asked.unit == "flag")
        and asked.least <= number <= asked.most
    ):
        return number
    raise WrongAnswer((asked.key,), f"{asked.key} is {_shown(value)}. Use {asked.allowed}.")


def _choice(value: object, allowed: Collection[str], place: Path) -> str:
    if not isinstance(value, str) or value not in allowed:
        raise WrongAnswer(place, f"{_key(place)} is {_shown(value)}. Use {_either(allowed)}.")
    return value


def _text(value: object, place: Path) -> str:
    if not isinstance(value, str) or not value.strip():
        raise WrongAnswer(place, f'name is {_shown(value)}. Use text, like name = "Concert seats".')
    return value


def _list(value: object, key: str) -> Sequence[Any]:
    if not isinstance(value, list):
        raise WrongAnswer((key,), f"{key} is {_shown(value)}. Use a list in square brackets.")
    return value


def _key(place: Path) -> str:
    return next(str(each) for each in reversed(place) if isinstance(each, str))


def _either(allowed: Collection[str]) -> str:
    *first, last = (f'"{each}"' for each in allowed)
    return f"{', '.join(first)} or {last}"


def _shown(value: object) -> str:
    """Format a value for an error message, truncated if it is long."""
    return _shortened(json.dumps(value, ensure_ascii=False, default=str))


def _shortened(text: str) -> str:
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}…"


def _line_of(text: str, place: Path) -> int | None:
    """Return the line number of a path in a TOML document, or None if the path is absent.

    It inserts a marker at the path, and searches the serialised document for it.
    """
    try:
        document: Any = tomlkit.parse(text)
        holder = document
        for part in place[:-1]:
            holder = holder[part]
        found = holder[place[-1]]
        inside = next(iter(found), None) if isinstance(found, Table) else 0
        if isinstance(found, AoT):
            found = found[0]
        if isinstance(found, Table):
            found.trivia.comment_ws, found.trivia.comment = " ", f"# {_MARK}"
        else:
            holder[place[-1]] = _MARK
        before, mark, _ = document.as_string().partition(_MARK)
    except TOMLKitError, LookupError:
        return None
    if not mark and isinstance(inside, str):
        # A table without a line of its own, as in `a.b = 1`.
        return _line_of(text, (*place, inside))
    return before.count("\n") + 1 if mark else None


def to_toml(answers: Mapping[str, Any]) -> str:
    """Format answers as a TOML workload file, with a comment that explains each number."""
    document = tomlkit.document()
    for key, value in msgspec.to_builtins(answers).items():
        if key == "operations":
            operations = tomlkit.array()
            for each in value:
                stated = tomlkit.inline_table()
                stated.update(each)
                operations.append(stated)
            document.add(key, operations.multiline(True))
        else:
            document.add(key, tomlkit.item(value))
            if key in NUMBERS:
                document[key].comment(NUMBERS[key].question)
    return document.as_string()
