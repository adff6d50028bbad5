"""The stored form of a row that an admin has edited as masked, plain JSON.

Promise:    a value that is sent back as it was shown stays exactly as it is stored. No mask is stored as a value.
Checked by: tests/console/test_rows.py
"""

from typing import Any

import msgspec

from ropewalk.app.database.rows.models.forms import VALUE, contents, tag_of, tagged, untagged, without_tags
from ropewalk.console.masking import TEXT_CHARS_MAX
from ropewalk.coordination.private_fields import HIDDEN


def unmasked(edited: Any, shown: Any, stored: Any, path: str = "") -> Any:
    """Return an `edited` value with the secrets and type tags that `shown` lacks. Raises ValueError."""
    if _json(edited) == _json(shown):
        return stored
    if type(edited) is not type(shown) or tag_of(edited) or shown == HIDDEN:
        return _new(edited, path)
    if (tag := tag_of(stored)) == "pairs":
        pairs = dict(zip(shown, stored[VALUE], strict=True))
        merged = _members(edited, shown, {name: value for name, (_, value) in pairs.items()}, path)
        return tagged(tag, [[pairs[name][0] if name in pairs else name, each] for name, each in merged.items()])
    if tag and VALUE in stored:
        return stored | {VALUE: unmasked(edited, shown, stored[VALUE], path)}
    if tag:
        return tagged(tag, unmasked(edited, shown, untagged(stored), path))
    if type(edited) is dict:
        return _members(edited, shown, stored, path)
    if type(edited) is list:
        return _items(edited, shown, stored, path)
    if shown == stored:
        return edited if HIDDEN in str(stored) else _new(edited, path)
    if shown.endswith("…") and "…" in edited:
        raise ValueError(f"`{path}` is too long to be shown whole. Leave it as it is, or replace all of it")
    return _new(edited, path)


def _members(edited: dict[str, Any], shown: dict[str, Any], stored: dict[str, Any], path: str) -> dict[str, Any]:
    members = {}
    for name, each in edited.items():
        inner = f"{path}.{name}".removeprefix(".")
        members[name] = unmasked(each, shown[name], stored[name], inner) if name in shown else _new(each, inner)
    return members


def _items(edited: list[Any], shown: list[Any], stored: list[Any], path: str) -> list[Any]:
    """Match items by their shown values, since they may have moved. A secret must not pass to another item."""
    texts, old_texts = [*map(_json, edited)], [*map(_json, shown)]
    places: dict[bytes, list[int]] = {}
    for at, text in enumerate(old_texts):
        places.setdefault(text, []).append(at)
    same_length = len(edited) == len(shown)
    if same_length and sum(new != old for new, old in zip(texts, old_texts, strict=True)) == 1:
        return [unmasked(*each, path) for each in zip(edited, shown, stored, strict=True)]
    known = {text: stored[ats[0]] for text, ats in places.items() if len({_json(stored[at]) for at in ats}) == 1}
    items = []
    for at, (each, text) in enumerate(zip(edited, texts, strict=True)):
        if text in known:
            items.append(known[text])
        elif same_length and without_tags(stored[at]) == shown[at]:
            items.append(unmasked(each, shown[at], stored[at], path))
        else:
            items.append(_new(each, path))
    return items


def _new(value: Any, path: str) -> Any:
    """Return a value that the admin has typed or moved, unless it has a mask."""
    for each in contents(value) or ():
        _new(each, path)
    if type(value) is str and (HIDDEN in value or (len(value) > TEXT_CHARS_MAX // 2 and value.endswith("…"))):
        raise ValueError(f"`{path}` has a masked or shortened part. Leave it as it is, or give its whole value")
    return value


def _json(value: Any) -> bytes:
    return msgspec.json.encode(value, order="sorted")
