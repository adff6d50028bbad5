"""Fields that the user's code encodes for storage, such as encrypted ones. A tag says how a value is stored.

    {"$ropewalk": "encoded", "$value": "Z0FB…"}       declared with `Encoded`: its bytes, in Base64
    {"$ropewalk": "serialized", "$value": "enc:…"}    undeclared: a serializer hides it, and a validator restores it

A table stores a serializer's output if that differs at each call, or if its schema says so: see
`deploys.serialized_fields`. Any other output that hides its value needs a declaration.

An encoding may differ at each call, so rows are compared in the clear, and encoded only on their way to the store.

Promise:    only a value with a tag is decoded, and one that can't be decoded is an error. These forms are stored.
Checked by: tests/app/database/rows/test_encoded.py
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from functools import lru_cache
from typing import Annotated, Any, Final, get_args, get_origin
from uuid import UUID

import msgspec

from ropewalk.app.database.rows.models.classes import has_fields, hints_of, parts
from ropewalk.app.database.rows.models.forms import TAG, VALUE, same, tag_of
from ropewalk.app.database.rows.models.origins import Values, all_rows, copied
from ropewalk.app.database.rows.models.rules import Rules
from ropewalk.app.database.rows.models.serializers import Serializers, has_probe, with_probe

ENCODED: Final = "encoded"
SERIALIZED: Final = "serialized"
ENCODED_TAGS: Final = (ENCODED, SERIALIZED)

_SAMPLES: Final = (with_probe(""), "123456789", 1_234, Decimal("12.34"), date(2027, 1, 2), UUID(int=7**45))

IS_STORING: Final = ContextVar("ropewalk_encodes_fields", default=False)
"""True while a row is dumped for the store."""


class SecretUse:
    """Whether a running call has used an `Encoded` field or a sealed value: see `calls.secret_copies`."""

    __slots__ = ("is_used",)

    def __init__(self, is_used: bool = False) -> None:
        self.is_used = is_used


SECRET_USE: Final[ContextVar[SecretUse | None]] = ContextVar("ropewalk_secret_use", default=None)


def note_secret() -> None:
    """Note that the running call has used a secret."""
    if (use := SECRET_USE.get()) is not None:
        use.is_used = True


class Encoded:
    """A field's encoding wherever it is stored, as in `diagnosis: Annotated[str, Encoded(box.encrypt, box.decrypt)]`.

    Both functions take and return bytes. `encode` gets the field's JSON, and `decode` must give it back. With
    `encode=None`, the field is migrated to its plain form.
    """

    def __init__(self, encode: Callable[[bytes], bytes] | None, decode: Callable[[bytes], bytes]) -> None:
        if not callable(decode) or not (encode is None or callable(encode)):
            raise TypeError("Encoded takes two functions from bytes to bytes, as in Encoded(encrypt, decrypt).")
        self.encode, self.decode = encode, decode

    def __deepcopy__(self, _: object) -> Encoded:
        # Pydantic copies annotations, and a cipher may not allow that.
        return self


class EncodingError(ValueError):
    """A field can't be encoded or decoded. The message has its name, and never its value."""


class FieldEncodings:
    """The encodings of one class's fields. Raises TypeError."""

    def __init__(self, rules: Rules, hints: Mapping[str, Any], *, in_table: bool) -> None:
        self._rules, self._in_table, self._keys = rules, in_table, rules.row_class.stored_names
        self.serializers = Serializers(rules, hints)
        self.declared: dict[str, Encoded] = {}
        for name, hint in hints.items():
            for each in _declarations(hint, []):
                if vars(self.declared.setdefault(name, each)) != vars(each):
                    raise TypeError(f"{self._shown(name)} is encoded as a whole, so it takes only one `Encoded`")
        self._hints, self.undeclared = hints, self.serializers.paired.difference(self.declared)
        self.may_encode = bool(self.declared or self.serializers.paired)
        self._samples: dict[str, list[tuple[str, str, bool]]] = {}
        self._asked: set[str] = set()
        self._has_tag: dict[str, bool] = {}

    def follow_schema(self, name: str, has_tag: bool | None) -> None:
        """Take a field's entry in `TableSchema.serialized`. If partitions differ, the ciphertext wins."""
        self._asked.add(name)
        if has_tag is not None:
            self._has_tag[name] = has_tag or self._has_tag.get(name, False)

    def encode(self, row: Any, data: dict[str, Any]) -> None:
        """Replace the encoded fields in a row's JSON data. Raises EncodingError."""
        if self.undeclared:
            data |= self._serialized(self._rules.row_class.values(row), data)
        for name, encoding in self.declared.items():
            if encoding.encode is None or data.get(key := self._keys[name]) is None:
                continue
            note_secret()
            try:
                stored = encoding.encode(json := msgspec.json.encode(data[key]))
                data[key], restored = {TAG: ENCODED, VALUE: b64encode(stored).decode()}, encoding.decode(stored)
            except Exception as error:
                reason = f"({type(error).__name__}). Both functions of `Encoded` take and return bytes"
                raise EncodingError(f"{self._shown(name)} can't be encoded {reason}") from error
            if restored != json:
                raise EncodingError(f"The `decode` of {self._shown(name)} doesn't give back the bytes of `encode`")

    def decode(self, name: str, data: dict[str, Any]) -> Any:
        """Return the JSON data of a field with the tag `ENCODED`. Raises EncodingError."""
        if name not in self.declared:
            raise EncodingError(f"{self._shown(name)} is stored encoded. To undo that, use Encoded(None, decode)")
        note_secret()
        try:
            return msgspec.json.decode(self.declared[name].decode(b64decode(data[VALUE])))
        except Exception as error:
            raise self.undecodable(name, type(error).__name__) from error

    def deserialize(self, values: Values, stored: Mapping[str, Any]) -> Values:
        """Return the values of serialized fields, in a row with these other `values`. Raises EncodingError."""
        restored = {}
        for name, data in stored.items():
            if name not in self.serializers.paired:
                raise self.undecodable(name, "its serializer or validator is gone")
            value = data
            with suppress(Exception):
                value = self._rules.parse(name, data)
            try:
                if same(value, data):
                    # A hook decodes it, or a validator that needs other fields.
                    value = getattr(self._rules.run(copied({**values, **stored}), {name: []}), name)
            except Exception as error:
                raise self.undecodable(name, type(error).__name__) from error
            if same(value, data):
                raise self.undecodable(name, "no validator undoes its serializer")
            restored[name] = value
        return restored

    def undecodable(self, name: str, reason: str) -> EncodingError:
        """Return the error for a stored value that the code can't decode."""
        return EncodingError(f"{self._shown(name)} can't be decoded ({reason}). Use the key and code that stored it")

    def _serialized(self, values: Values, data: dict[str, Any]) -> dict[str, Any]:
        """Return the stored form of the fields that a serializer hides, and that a validator restores."""
        stored, hidden = {}, self.serializers.hidden(values, data)
        for name, has_tag in self._has_tag.items():
            if has_tag and name not in hidden and values.get(name) is not None:
                with suppress(ValueError):
                    hidden[name] = self.serializers.fields(values).get(name, ...)
        for name in sorted(hidden.keys() & self.undeclared):
            is_open = name in self._asked and name not in self._has_tag
            is_open = is_open and not self.serializers.varies(name, values, hidden[name])
            if is_open and name in self.serializers.formats:
                continue
            restored = self._restored(name, values, hidden)
            if same(restored, values[name]):
                if is_open:
                    raise EncodingError(
                        f"The serializer of {self._shown(name)} hides its value, so it may encrypt it or only format "
                        'it. If it encrypts, declare the field with `Encoded`. Otherwise give it when_used="json"'
                    )
                stored[name] = {TAG: SERIALIZED, VALUE: hidden[name]}
            elif self._in_table and self.is_reversible(name, values, hidden[name]):
                raise EncodingError(
                    f"A serializer encodes {self._shown(name)}, but its validators don't restore this value. "
                    "Declare the field with `Encoded`"
                )
        return stored

    def _restored(self, name: str, values: Values, hidden: Mapping[str, Any]) -> Any:
        with suppress(EncodingError):
            if hidden[name] is not ...:
                return self.deserialize({**values, **hidden}, {name: hidden[name]})[name]
        return ...

    def is_reversible(self, name: str, values: Values, serialized: Any) -> bool:
        """Return True if the library decodes a hidden field, which it can't do with a mask or a digest."""
        with suppress(Exception):
            if has_probe(self.serializers.round_trip(values | {name: with_probe(values[name])})[name]):
                return True
        with suppress(Exception):
            once, again = (self.serializers.round_trip(values)[name] for _ in range(2))
            if serialized is not ...:
                is_random = self.serializers.fields(values)[name] != serialized
                return same(once, again if is_random else values[name])
        return False

    def is_encrypted(self, name: str) -> bool:
        """Return True if a field's serializer surely encrypts: each output is new, and validators restore it."""
        for sample in (with_probe(""), 1_234) if name in self.undeclared else ():
            with suppress(Exception):
                first, second = (self.serializers.fields({name: sample})[name] for _ in range(2))
                others = dict.fromkeys(self._keys)
                if first != second and same(self.deserialize(others, {name: first})[name], sample):
                    return True
        return False

    def sample_of(self, name: str) -> tuple[str, str] | None:
        """Return a value as text and its output as JSON, if a field's serializer gives one that can be restored."""
        return next((each[:2] for each in self._probed(name)), None)

    def may_be_cipher(self, name: str) -> bool:
        """Return True if a field's serializer hides a sample, as a cipher and a public form both do."""
        return name not in self.serializers.formats and any(each[2] for each in self._probed(name))

    def restores(self, name: str, value: str, output: str) -> bool:
        """Return True if today's validators turn a result of `sample_of` back into its value."""
        stored = {name: msgspec.json.decode(output)}
        return str(self._restored(name, dict.fromkeys(self._keys), stored)) == value

    def _probed(self, name: str) -> list[tuple[str, str, bool]]:
        """Return the samples that come back from a constant output, each with whether that hides it."""
        if name not in self._samples:
            types, self._samples[name] = [*parts(self._hints[name], [])], []
            for sample in [each for each in _SAMPLES if type(each) in types]:
                with suppress(Exception):
                    data = self.serializers.fields(values := {name: sample})[name]
                    pair = str(sample), msgspec.json.encode(data).decode()
                    if not self.serializers.varies(name, values, data) and self.restores(name, *pair):
                        self._samples[name].append((*pair, name in self.serializers.hidden(values, {})))
        return self._samples[name]

    def _shown(self, name: str) -> str:
        return f"`{name}` of {self._rules.row_class.cls.__name__}"


def is_encoded(data: Any) -> bool:
    """Return True for the stored form of an encoded field."""
    return tag_of(data) in ENCODED_TAGS and VALUE in data


def encodings_of(classes: Iterable[type]) -> list[Encoded]:
    """Return the distinct encodings that the fields of these classes declare."""
    declared = [each for cls in classes for each in _by_field(cls).values()]
    return [each for at, each in enumerate(declared) if vars(each) not in map(vars, declared[:at])]


def secret_fields(cls: Any) -> list[str]:
    """Return the names of a class's fields that must not be stored in plain text."""
    return [name for name, each in _by_field(cls).items() if each.encode is not None]


def holders_of(hint: Any, name: str) -> tuple[type, ...]:
    """Return a class for each `Encoded` that a type has outside the fields of classes, as `list[Secret]` has.

    Sealed values name their encodings by classes, so such an annotation needs one that stands for it.
    """
    declared = [*_declarations(hint, [], in_generics=True)]
    return tuple(
        make_dataclass(f"{name}{at or ''}", [("value", Annotated[Any, each])], module="<annotation>")
        for at, each in enumerate(declared)
    )


def with_holders(classes: Iterable[type], holders: Iterable[type]) -> tuple[type, ...]:
    """Return the classes, and then each holder whose encoding they lack."""
    known = encodings_of(classes := tuple(classes))
    for holder in holders:
        if vars(encoding := _by_field(holder)["value"]) not in map(vars, known):
            classes, known = (*classes, holder), [*known, encoding]
    return classes


def encoding_classes(value: object) -> list[type]:
    """Return the classes of the objects in a value that have a field which must not be stored in plain text."""
    classes = {
        type(row): None
        for row in all_rows(value)
        for name in secret_fields(type(row))
        if getattr(row, name, None) is not None
    }
    return [*classes]


def _find_encodings(cls: type) -> dict[str, Encoded]:
    # A class whose annotations can't be resolved is in no table.
    with suppress(TypeError, NameError):
        fields = getattr(cls, "model_fields", None)
        hints = (
            hints_of(cls) if fields is None else {name: each.rebuild_annotation() for name, each in fields.items()}
        )
        return {name: each for name, hint in hints.items() for each in _declarations(hint, [])}
    return {}


_by_field: Final[Callable[[type], dict[str, Encoded]]] = lru_cache(4_096)(_find_encodings)


def _declarations(hint: Any, seen: list[Any], *, in_generics: bool = False) -> Iterator[Encoded]:
    """Yield each `Encoded` in a field's type, except those of nested classes, which encode their own fields."""
    if hint is Encoded:
        raise TypeError("`Encoded` needs its functions, as in Annotated[str, Encoded(encrypt, decrypt)]")
    if isinstance(hint, Encoded):
        yield hint
    elif not has_fields(cls := get_origin(hint) or hint) and not any(hint is each for each in seen):
        seen.append(hint)
        inner = [*get_args(hint), getattr(cls, "__value__", None), getattr(cls, "__supertype__", None)]
        if isinstance(cls, type) and (hasattr(cls, "__required_keys__") or hasattr(cls, "_make")):
            inner += hints_of(cls).values()
        for each in inner:
            yield from _declarations(each, seen, in_generics=in_generics)
    elif in_generics and has_fields(cls):
        for each in get_args(hint):
            yield from _declarations(each, seen, in_generics=True)
