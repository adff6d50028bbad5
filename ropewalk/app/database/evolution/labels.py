"""The first step of a conversion: naming the objects, enum members and positions in JSON by its writer's types.

Where the stamp has no type, the reader's stands in, under the names that it had before the missed migrations.

Checked by: tests/app/database/evolution/test_matrix.py
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.evolution.chain import Migration, Unconvertible, inverse_renames, name_after
from ropewalk.app.database.evolution.parts import Entries, Items, Member, Part, Record, Scalar, Tagged
from ropewalk.app.database.evolution.shapes import ANY, Catalog, Kind, Shape, Shapes, name_of, names_within
from ropewalk.app.database.evolution.stamps import Stamp
from ropewalk.app.database.rows.models.forms import TAG, VALUE, tag_of, untagged
from ropewalk.app.database.rows.serialization.encodings import ENCODED_TAGS, is_encoded
from ropewalk.app.database.rows.serialization.records import class_of_tag
from ropewalk.core.json_layouts import decode_exactly

UNSET: Final = "$unset"
VALIDATED: Final = "$validated"
"""The member of an object of arguments that has values in their stored form: see `calls.arguments`."""

_SCALAR_TAGS: Final = ("text", "zoned", "base64", "present", *ENCODED_TAGS)
_JSON_KINDS: Final = {str: "str", int: "int", bool: "bool", float: "float", msgspec.Raw: "float"}

_STEPS_A_BYTE: Final = 50
_STEPS_LEAST: Final = 20_000
"""The bound on the work for one value. A caller's stamp may have defaults that expand without end."""


class Labeller(msgspec.Struct, dict=True):
    """Labels one value of `size` bytes. `recorded` tells whether the stamp's shape holds for a reader's class.

    `clear` decodes the encoded fields of an object that has today's names.
    """

    stamp: Stamp
    reader: Catalog
    function: str
    missed: Sequence[Migration]
    size: int
    recorded: Callable[[str], bool] = lambda _: True
    clear: Callable[[Any], Any] = lambda data: data
    arguments: object = None
    """The value's data, if that is an object of arguments."""

    def __post_init__(self) -> None:
        self._steps_left = _STEPS_LEAST + _STEPS_A_BYTE * self.size
        self._inverse = inverse_renames(self.missed)

    def label(
        self, data: Any, declared: Kind, actual: Kind, hint: Kind, *, stored: bool, hidden: bool = False
    ) -> Part:
        """Label JSON data with the writer's `declared` and `actual` types, for which the reader has the type `hint`.

        It is in its `stored` form, or else public JSON, which is `hidden` if a serializer may have changed it.
        """
        shapes = self.stamp.shapes
        options, hints = (
            members_of(declared if actual in (None, ANY) else actual, shapes),
            members_of(hint, self.reader.shapes),
        )
        self._steps_left -= 1 + len(options)
        if self._steps_left < 0:
            raise Unconvertible("Its stamp is invalid: it is too complex.")
        if data is None:
            return Scalar(None)
        tag = tag_of(data)
        if type(tag) is str and (stored or tag in shapes or tag in self.reader.shapes) and tag != "pairs":
            return self._tagged(data, declared, hint, stored=stored)
        kind, rivals = _chosen(data, options, shapes, is_exact=True)
        guess, guessed_rivals = _chosen(data, hints, self.reader.shapes, is_exact=False)
        if type(data) is dict and self.missed and not stored:
            # A dict may have exactly the keys of a class in its union.
            if len(options) > 1 and (mapping := collection_among(options, is_dict=True, length=0)):
                kind, rivals = (mapping, set()) if actual == ANY else (kind, rivals | {ANY})
            guessed_rivals |= {ANY} if collection_among(hints, is_dict=True, length=0) else set()
        overrides: Mapping[str, Kind] = {}
        if type(kind) is list and kind[0] == "object":
            _, kind, overrides = kind
        part: Part | None
        if type(kind) is str and kind in shapes:
            names = [name_of(kind) or self.function, *shapes[kind].bases]
            own = self.reader.shapes.get(name_after(kind, self.missed), Shape())
            inner = self._rewound([name_after(each, self.missed) for each in names], own)[1].fields
            part = self._instance(data, names, shapes[kind], overrides, inner, stored=stored, hidden=hidden)
        elif type(guess) is str and guess in self.reader.shapes and _may_be_instance(kind, hints):
            names, shape = self._guessed(guess)
            untyped = replace(shape, fields=dict.fromkeys(shape.fields), defaults={})
            part = self._instance(data, names, untyped, overrides, shape.fields, stored=stored, hidden=hidden)
            kind, rivals = None, {name_after(each, self._inverse) for each in guessed_rivals}
        else:
            # The items that an actual type doesn't name are plain data.
            rest = ANY if actual == ANY or overrides else None
            part = self._collection(data, (declared, kind, guess), overrides, rest, stored=stored, hidden=hidden)
        part = part or Scalar(data, names_within(declared, shapes) if hidden else None)
        part.kind, part.declared = kind, declared
        if isinstance(part, Record):
            part.rivals = rivals
        return part

    def _tagged(self, data: dict[str, Any], declared: Kind, hint: Kind, *, stored: bool) -> Part:
        if (tag := data[TAG]) in _SCALAR_TAGS:
            return Scalar(data)
        module, _, path = tag.rpartition(":")
        name = name_of(path.rpartition(".")[2])
        actual: Kind = None
        options = members_of(declared, self.stamp.shapes)
        if alike := [each for each in options if type(each) is str and name_of(each) == name]:
            actual = alike[-1 if "#" in tag else 0]
        elif name in self.stamp.shapes:
            actual = name
        elif (today := name_after(name, self.missed)) in self.reader.shapes:
            declared, hint = None, today
        elif module:
            cls = class_of_tag(tag.removesuffix(name) + today) or class_of_tag(tag)
            declared, hint = None, self.reader.of_class(cls) if cls else None
        elif tag in (ANY, "other"):
            declared = hint = None
        elif collections := [each for each in options if type(each) is list and each[0] == name]:
            actual = ["union", *collections]
        other = {key: each for key, each in data.items() if key not in (TAG, VALUE)} if VALUE in data else {}
        return Tagged(tag, self.label(untagged(data), declared, actual, hint, stored=stored), other)

    def _collection(
        self,
        data: Any,
        kinds: Sequence[Kind],
        overrides: Mapping[str, Kind],
        rest: Kind,
        *,
        stored: bool,
        hidden: bool,
    ) -> Part | None:
        def label(item: Any, at: int, actual: Kind = None, *, is_key: bool = False) -> Part:
            declared, own, hint = (inner_kind(each, at) for each in kinds)
            actual = actual or (rest if type(item) in (dict, list) else None) or own
            return self.label(item, declared or own, actual, hint, stored=stored, hidden=hidden and not is_key)

        def label_key(key: str) -> Part:
            part = label(key, 0, is_key=True)
            is_number = key.removeprefix("-").isdecimal() and not isinstance(part, Member)
            return member if is_number and isinstance(member := label(int(key), 0), Member) else part

        if type(data) is list:
            return Items([label(each, at) for at, each in enumerate(data)])
        if stored and tag_of(data) == "pairs":
            return Entries([(label(key, 0), label(each, 1)) for key, each in data[VALUE]], as_pairs=True)
        if type(data) is dict:
            return Entries([(label_key(key), label(each, 1, overrides.get(key))) for key, each in data.items()])
        return None

    def _instance(
        self,
        data: Any,
        names: list[str],
        shape: Shape,
        overrides: Mapping[str, Kind],
        hints: Mapping[str, Kind],
        *,
        stored: bool,
        hidden: bool,
    ) -> Part | None:
        is_arguments = data is self.arguments
        if shape.layout in ("enum", "flag"):
            return None if (members := _members(data, shape)) is None else Member(names[0], shape, members, data)
        if shape.layout == "root":
            data = {"root": data}
        elif shape.layout == "array" and type(data) is list and len(data) <= len(shape.head) + len(shape.fields):
            data = dict(zip([*shape.head, *shape.fields], data, strict=False))
        elif type(data) is not dict:
            return Scalar(data, {*names})
        record = Record(names, shape, {}, has_head=shape.head.keys() <= data.keys())
        record.spelled = {new: old for old, new in shape.aliases.items() if old in data and new not in data}
        fields = {old: new for new, old in record.spelled.items()}
        data = {fields.get(key, key): each for key, each in data.items() if key not in shape.head}
        if stored:
            record.unset = {*data.pop(UNSET, ())}
            data = self._cleared(data, names) if any(map(is_encoded, data.values())) else data
        elif is_arguments and VALIDATED in data:
            record.stored = {*data[VALIDATED]}
            data |= {name: each for name, each in data.pop(VALIDATED).items() if each is not None}
        record.omitted = shape.defaults.keys() - data.keys()
        data |= {name: decode_exactly(each) for name, each in shape.defaults.items() if name in record.omitted}
        for name, each in data.items():
            is_stored = stored or name in record.stored
            kinds = shape.fields.get(name), overrides.get(name), hints.get(name)
            is_hidden = not is_stored and (hidden or name in shape.serialized)
            record.fields[name] = self.label(each, *kinds, stored=is_stored, hidden=is_hidden)
        return record

    def _cleared(self, data: dict[str, Any], names: list[str]) -> dict[str, Any]:
        today = {key: key for key in data}
        for each in self.missed:
            if each.target in names:
                today = {key: each.renamed.get(name, name) for key, name in today.items()}
                names = [name_after(name, [each]) for name in names]
        aliases = self.reader.shapes.get(names[0], Shape()).aliases
        today = {key: aliases.get(name, name) for key, name in today.items()}
        clear = self.clear(msgspec.json.decode(msgspec.json.encode({today[key]: each for key, each in data.items()})))
        return {key: clear[today[key]] if is_encoded(each) else each for key, each in data.items()}

    def _guessed(self, key: str) -> tuple[list[str], Shape]:
        """Return the former names and shape of a reader's class, as far as they are known."""
        shape = self.reader.shapes[key]
        names, shape = self._rewound([name_of(key) or self.function, *shape.bases], shape)
        if (known := self.stamp.shapes.get(key) or self.stamp.shapes.get(names[0])) and self.recorded(key):
            order = known.fields if known.layout == shape.layout == "array" else shape.fields
            fields = {name: shape.fields.get(name) for name in order}
            shape = replace(
                shape, fields=fields, members=known.members or shape.members, aliases=shape.aliases | known.aliases
            )
        return names, shape

    def _rewound(self, names: list[str], shape: Shape) -> tuple[list[str], Shape]:
        for each in self._inverse:
            if each.target in names:
                names, shape = [name_after(name, [each]) for name in names], renamed_shape(shape, each.renamed)
        return names, shape


def renamed_shape(shape: Shape, renamed: Mapping[str, str], dropped: Collection[str] = ()) -> Shape:
    """Return a shape after a migration of its fields or members."""

    def moved(by_name: Mapping[str, Any]) -> dict[str, Any]:
        return {renamed.get(name, name): each for name, each in by_name.items() if name not in dropped}

    fields = moved(shape.fields)
    return replace(
        shape,
        fields=fields,
        defaults=moved(shape.defaults),
        members=moved(shape.members),
        aliases={old: renamed.get(new, new) for old, new in shape.aliases.items() if old not in fields},
        serialized=[renamed.get(name, name) for name in shape.serialized],
    )


def members_of(kind: Kind, shapes: Shapes) -> list[Kind]:
    """Return the alternatives of a type, without aliases."""
    members, pending, seen = [], [kind], set()
    while pending:
        if type(each := pending.pop()) is list and each[0] == "union":
            pending += each[:0:-1]
        elif type(each) is not str or each not in shapes or shapes[each].layout != "alias":
            members.append(each)
        elif each not in seen:
            seen.add(each)
            pending.append(shapes[each].fields["root"])
    return members


def inner_kind(kind: Kind, at: int) -> Kind:
    """Return the type of a collection's item. A dict has its keys at 0, and its values at 1."""
    match kind:
        case ["list" | "set", item]:
            return item
        case ["tuple" | "dict", *items] if at < len(items):
            return items[at]
    return None


def collection_among(options: Sequence[Kind], *, is_dict: bool, length: int) -> Kind:
    """Return the type of an array or a dict among some alternatives. Several count as one with a union inside."""
    heads = ("dict",) if is_dict else ("list", "set", "tuple")
    kinds = [each for each in options if type(each) is list and each[0] in heads]
    kinds = [each for each in kinds if each[0] != "tuple" or len(each) == length + 1]
    if len(kinds) < 2:
        return kinds[0] if kinds else None
    unions = [["union", *(inner_kind(each, at) for each in kinds)] for at in range(2 if is_dict else length)]
    return [heads[-1], *unions]


def _may_be_instance(kind: Kind, hints: Sequence[Kind]) -> bool:
    """Return True if the writer had no type for some data, or a dict where the reader has none."""
    return kind in (None, ANY) or (kind[0] == "dict" and not collection_among(hints, is_dict=True, length=0))


def _chosen(data: Any, options: list[Kind], shapes: Shapes, *, is_exact: bool) -> tuple[Kind, set[str]]:
    """Return the member of a union that untagged data has, and the names of the others that it may have."""
    if len(options) == 1:
        return options[0], set()
    if (native := _JSON_KINDS.get(type(data))) in options:
        return native, set()
    keys = [each[1] if type(each) is list and each[0] == "object" else each for each in options]
    classes = [each for each in keys if type(each) is str and each in shapes]
    distances = {key: far for key in classes if (far := _distance(data, shapes[key], is_exact=is_exact)) is not None}
    if native is None:
        other = collection_among(options, is_dict=type(data) is dict, length=len(data))
    else:
        other = next(
            (each for each in keys if each not in classes and (type(each) is str) and each not in ("int", "bool")),
            None,
        )
    if not distances or (other and is_exact and min(distances.values())):
        return other, set()
    best = min(distances, key=distances.__getitem__)
    is_sure = is_exact or not distances[best]
    rivals = {name_of(key) for key in distances if not is_sure or distances[key] == distances[best]}
    return best, rivals - {name_of(best)} | ({ANY} if other and not is_sure else set())


def _distance(data: Any, shape: Shape, *, is_exact: bool) -> int | None:
    """Count the keys that don't fit a class, or return None if the data can't be an instance."""
    if shape.layout in ("enum", "flag"):
        return None if _members(data, shape) is None else 0
    if shape.layout == "root":
        return 0
    if type(data) is not (list if shape.layout else dict):
        return None
    pairs = zip([*shape.head, *shape.fields], data, strict=False) if isinstance(data, list) else data.items()
    given = {shape.aliases.get(key, key): each for key, each in pairs if key != UNSET}
    choices = {name: kind[1:] for name, kind in shape.fields.items() if type(kind) is list and kind[0] == "literal"}
    choices |= {name: [tag] for name, tag in shape.head.items()}
    if any(given.get(name) not in (None, *each) for name, each in choices.items()):
        return None
    missing = shape.fields.keys() - {*given, *shape.defaults, *shape.optional}
    return None if missing and is_exact else len(given.keys() - {*shape.fields, *shape.head}) + len(missing)


def _members(data: Any, shape: Shape) -> list[str] | None:
    """Return the name of an enum's member, or those of a flag's bits, or None if data is neither."""
    if shape.layout == "flag":
        with suppress(TypeError, ValueError):
            bits = {int(each): name for name, each in reversed(shape.members.items()) if int(each).bit_count() == 1}
            if not data & ~sum(bits):
                return [name for bit, name in sorted(bits.items()) if data & bit]
    spellings = msgspec.json.encode(data).decode(), data
    return next(([name] for text in spellings for name, each in shape.members.items() if each == text), None)
