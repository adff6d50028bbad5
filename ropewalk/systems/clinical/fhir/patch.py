"""Resource patches: JSON Patch (RFC 6902) and JSON Merge Patch (RFC 7396).

    [{"op": "replace", "path": "/birthDate", "value": "1980-02-03"}]
    {"birthDate": "1980-02-03", "gender": null}                             null removes an element

The caller must validate the result like any submitted resource.

Promise:    time and memory are in proportion to the sizes of the resource and the patch. A copy that would make the
            result too large is refused before it is made.
Checked by: tests/systems/clinical/fhir/test_patch.py
"""

import re
from typing import Any, Final

from ropewalk.systems.clinical.fhir.codec import Resource, depth_of, write
from ropewalk.systems.clinical.fhir.limits import DEPTH_MAX, PATCH_BYTES_MAX, PATCH_GROWTH_BYTES_MAX, PATCH_STEPS_MAX

_INDEX: Final = re.compile("0|[1-9][0-9]{0,8}")
_END: Final = "-"
_VALUED: Final = frozenset(("add", "replace", "test"))


class Unpatchable(ValueError):
    """A patch that can't be applied to this resource."""


def patched(resource: Resource, patch: Any) -> Any:
    """Return a resource with a patch applied. Raises Unpatchable."""
    if type(patch) is dict:
        if patch.get("resourceType") == "Parameters":
            raise Unpatchable("FHIRPath Patch is not supported. Send a JSON Patch, as application/json-patch+json.")
        return _merged(resource, patch)
    if type(patch) is not list:
        raise Unpatchable("A patch is an array of steps, or an object with the changed elements.")
    if len(patch) > PATCH_STEPS_MAX:
        raise Unpatchable(f"This patch has {len(patch):,} steps; the limit is {PATCH_STEPS_MAX:,}.")
    root = {"": _copied(resource)}
    copier = _Copier(min(PATCH_BYTES_MAX, len(write(resource)) + len(write(patch)) + PATCH_GROWTH_BYTES_MAX))
    for number, step in enumerate(patch):
        try:
            _apply(root, step, copier)
        except Unpatchable as error:
            raise Unpatchable(f"Step {number + 1} of the patch: {error}") from error
    _check_depth(root)
    return root.get("")


class _Copier:
    """A copier that limits the total size of one patch's copies to `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._copied_bytes = 0

    def copy(self, value: Any) -> Any:
        """Return a copy of a value. Raises Unpatchable if it is too large or too deep."""
        _check_depth(value)
        self._copied_bytes += len(write(value))
        if self._copied_bytes > self._bytes_max:
            raise Unpatchable(
                f"The result would be too large: the patch copies {self._copied_bytes:,} bytes, and the limit for "
                f"this resource is {self._bytes_max:,} bytes. Send the whole resource with PUT."
            )
        return _copied(value)


def _merged(target: Any, patch: Any) -> Any:
    """Apply an RFC 7396 merge patch to a value. The recursion is bounded by a body's depth limit."""
    if type(patch) is not dict:
        return patch
    found = {**target} if type(target) is dict else {}
    for name, value in patch.items():
        if value is None:
            found.pop(name, None)
        else:
            found[name] = _merged(found.get(name), value)
    return found


def _apply(root: dict[str, Any], step: Any, copier: _Copier) -> None:
    """Apply one operation of a JSON Patch."""
    if type(step) is not dict:
        raise Unpatchable("A step is an object with op and path.")
    operation, path = str(step.get("op")), _path(step, "path")
    if operation in _VALUED and "value" not in step:
        raise Unpatchable(f"{operation} needs a value.")
    match operation:
        case "add":
            _add(root, path, _copied(step["value"]))
        case "replace":
            holder = _at(root, path[:-1])
            holder[_key_in(holder, path[-1], path)] = _copied(step["value"])
        case "remove":
            _take(root, path)
        case "test":
            if not _is_equal(_at(root, path), step["value"]):
                raise Unpatchable(f"{_shown(path)} has another value than the patch expects.")
        case "move" | "copy":
            source = _path(step, "from")
            if operation == "move" and path[: len(source)] == source and path != source:
                raise Unpatchable(f"{_shown(source)} can't be moved into itself.")
            value = _at(root, source)
            if operation == "move":
                _take(root, source)
            _add(root, path, value if operation == "move" else copier.copy(value))
        case _:
            raise Unpatchable(f"Unknown op {operation!r}. Use add, remove, replace, move, copy or test.")


def _path(step: dict[str, Any], name: str) -> list[str]:
    """Split a step's JSON Pointer (RFC 6901) into member names and array indexes, starting with the root."""
    given = step.get(name)
    if type(given) is not str or given[:1] not in ("", "/"):
        raise Unpatchable(f"Invalid {name} {given!r}. Use a JSON Pointer, as in /name/0/family.")
    return [each.replace("~1", "/").replace("~0", "~") for each in given.split("/")]


def _at(root: dict[str, Any], path: list[str]) -> Any:
    value: Any = root
    for part in path:
        value = value[_key_in(value, part, path)]
    return value


def _key_in(holder: Any, part: str, path: list[str]) -> Any:
    """Resolve one pointer segment to an existing key or index. Raises Unpatchable if there is none."""
    if type(holder) is dict and part in holder:
        return part
    if type(holder) is list and _INDEX.fullmatch(part) and int(part) < len(holder):
        return int(part)
    raise Unpatchable(f"There is no {_shown(path)}.")


def _take(root: dict[str, Any], path: list[str]) -> None:
    holder = _at(root, path[:-1])
    del holder[_key_in(holder, path[-1], path)]


def _add(root: dict[str, Any], path: list[str], value: Any) -> None:
    *before, last = path
    holder = _at(root, before)
    if type(holder) is dict:
        holder[last] = value
    elif type(holder) is list and (last == _END or (_INDEX.fullmatch(last) and int(last) <= len(holder))):
        holder.insert(len(holder) if last == _END else int(last), value)
    else:
        raise Unpatchable(f"Nothing can be added at {_shown(path)}.")


def _check_depth(value: Any) -> None:
    if depth_of(value) > DEPTH_MAX:
        raise Unpatchable(f"Objects and arrays would be nested more than {DEPTH_MAX} deep.")


def _is_equal(one: Any, other: Any) -> bool:
    """Compare JSON values: numbers by value, and booleans never equal to numbers."""
    if type(one) is dict and type(other) is dict:
        return one.keys() == other.keys() and all(_is_equal(one[name], other[name]) for name in one)
    if type(one) is list and type(other) is list:
        return len(one) == len(other) and all(map(_is_equal, one, other))
    return (type(one) is bool) == (type(other) is bool) and bool(one == other)


def _copied(value: Any) -> Any:
    if type(value) is dict:
        return {name: _copied(inner) for name, inner in value.items()}
    return [*map(_copied, value)] if type(value) is list else value


def _shown(path: list[str]) -> str:
    return "/".join(path) or "the whole resource"
