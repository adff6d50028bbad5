"""A function's arguments as one JSON object, so that each value is validated once, whichever way it is sent.

The object has what an HTTP caller would send, and the process that runs the function validates that. Where this
would give another value, or a refusal, the member `$validated` has the value in the form of a stored row:

    {"user": {"password": "…"}, "$validated": {"user": null}}      a model whose validator hashes, in that form
    {"due": "2027-…", "$validated": {"due": "2027-…"}}             a job's FutureDatetime, which may be past by then

In a stored object, a value with an `Encoded` field is only in `$validated`. Its place has a checksum, by which
repeats are recognized, and the members without a secret, which may select a partition.

Promise:    no HTTP caller can send `$validated`; a model's unset fields stay unset if their default is a constant.
Checked by: tests/app/callables/test_arguments.py, test_equal_calls.py
"""

import inspect
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec import Raw

from ropewalk.app.callables.calls.argument_code import ArgumentParser, parser_of
from ropewalk.app.callables.calls.member_order import ORDER, restored_order
from ropewalk.app.callables.calls.misspellings import ignores_extras, misspelt_fields, resembling, slip_for
from ropewalk.app.callables.json_types import types_of, with_zones
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import TIMER, Converted, Loader, convert
from ropewalk.app.database.evolution.labels import VALIDATED
from ropewalk.app.database.evolution.missed_changes import Deploy
from ropewalk.app.database.evolution.renames import Renames
from ropewalk.app.database.evolution.resolver import Reading
from ropewalk.app.database.evolution.secret_defaults import may_be_secret
from ropewalk.app.database.evolution.shapes import ANY, ARGUMENTS, Catalog, Shape, actual_type
from ropewalk.app.database.evolution.stamps import AppCode, Declared, Stamp
from ropewalk.app.database.limits import NESTING_MAX
from ropewalk.app.database.rows.arguments.codecs import (
    INVALID,
    Codec,
    is_invalid_model,
    reason_of,
    to_json,
)
from ropewalk.app.database.rows.arguments.layouts import NO_DEFAULT, DeclaredField, default_json, layout_of, rewritten
from ropewalk.app.database.rows.arguments.stored import is_stored_row
from ropewalk.app.database.rows.arguments.unset_fields import is_derived, without_unset
from ropewalk.app.database.rows.codec import TAG_BYTES
from ropewalk.app.database.rows.models.forms import (
    INTEGER_LENGTH_MAX,
    check_limits,
    differences,
    has_named_zone,
    same,
)
from ropewalk.app.database.rows.models.origins import all_rows, marks_of
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import EncodingError, encoding_classes
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed, sealed_json
from ropewalk.app.errors import AppUsageError, Refuse
from ropewalk.core.codec import checksum
from ropewalk.core.json_layouts import ROOT, Layout, LayoutNode, are_equal, canonical, decode_exactly
from ropewalk.core.old_marks import has_argument_marks

_OBJECT: Final = msgspec.json.Decoder(dict[str, Raw])
_SORTED: Final = msgspec.json.Encoder(order="sorted")
_TYPES: Final = "$types"
"""The member in which a connected app describes what JSON changes: see `json_types`."""

_CHECKSUM: Final = "$checksum"
_BOUNDED: Final = b'"%b":"bounded"' % TAG_BYTES
_IN_PLACE: Final = Raw(b"null")
_GIVEN_NULLS: Final = b" "
_LONE_SURROGATE: Final = re.compile(rb"(?i)\\ud[89ab][\da-f]{2}(?!\\ud[c-f])|(?<!\\ud[89ab]..)\\ud[c-f][\da-f]{2}")
"""In JSON without escaped backslashes. msgspec may report one as truncated input."""
_LONG_NUMBER: Final = re.compile(rb"[:,[]\s*-?[\d.]{17}")
"""A JSON number that may have more digits than a float keeps."""

_MISSPELLINGS_MAX: Final = 4
"""Each suspect costs a validation of the whole object."""

_AGING_ERRORS: Final = ("value_error", "assertion_error", "date_future", "datetime_future")


class Arguments:
    """The parameters of one function. Methods raise Refuse, with status 422 and the name of the argument."""

    def __init__(
        self, function_name: str, signature: inspect.Signature, codecs: Mapping[str, Codec], code: AppCode
    ) -> None:
        self._code, self._has_classes = code, any(codecs[name].classes for name in signature.parameters)
        self._function_name, self._parameters = function_name, signature.parameters
        self._codecs = {name: codecs[name] for name in signature.parameters}
        self._required = {name for name, each in self._parameters.items() if each.default is each.empty}
        self._has_decimals = any(each.has_decimals for each in self._codecs.values())
        self.has_code = any(each.has_code and each.classes for each in self._codecs.values())
        self.has_stored_form = self.has_code or any(each.encodings or each.has_any for each in self._codecs.values())
        """False if `with_stored_rows` changes no object."""
        self.has_factories = any(each.has_factories for each in self._codecs.values())
        self.restored = [name for name, each in self._codecs.items() if is_stored_row(each.type)]
        """The parameters of type `Stored[…]`."""
        self.has_private = any(
            getattr(cls, "__private_attributes__", None) for each in self._codecs.values() for cls in each.classes
        )
        self._unstable = [name for name, each in self._codecs.items() if each.has_code or each.has_factories]
        self.encrypting = [name for name in self._unstable if self._codecs[name].may_encrypt]
        """The parameters whose serializers may encrypt."""
        self.is_plain = not self._unstable
        """True if validating the same JSON again gives equal values."""
        self._has_only_data = not self._has_classes and all(each.is_plain for each in self._codecs.values())
        self._ambiguous = [name for name, each in self._codecs.items() if each.is_ambiguous]
        self._with_encodings = [name for name, each in self._codecs.items() if each.encoding_classes]
        self.secrets = tuple(cls for each in self._codecs.values() for cls in each.secrets)
        """The `Codec.secrets` of all parameters."""
        self._with_any = [name for name, each in self._codecs.items() if each.has_any]
        types = [each.type if each.type in (str, int, bool) else None for each in self._codecs.values()]
        self._exact_types = [*self._codecs, *types]
        """The parameters' names, and then each one's type if all its values are valid and JSON gives them back."""

    @cached_property
    def parse_usual(self) -> ArgumentParser:
        """A faster `accept`, which returns None if validators, renamed fields or mistakes are involved."""
        if self.is_plain and not (self._has_classes and self.renames.by_node):
            return parser_of(self._codecs, self._required)
        return lambda *_: None

    @cached_property
    def layout(self) -> Layout:
        """The layout of the object, by which equal calls are recognized."""
        return layout_of(self._fields)

    @property
    def _fields(self) -> dict[str, DeclaredField]:
        defaults = {name: each.default for name, each in self._parameters.items() if name not in self._required}
        return {name: DeclaredField(each.type, defaults.get(name, NO_DEFAULT)) for name, each in self._codecs.items()}

    @cached_property
    def _ignoring_nodes(self) -> set[int]:
        """The nodes of the `layout` whose classes are declared to ignore unknown fields."""
        types: list[Any] = []
        layout_of(self._fields, types)
        return {number for number, members in enumerate(types) if any(map(ignores_extras, members or ()))}

    @cached_property
    def stored_layout(self) -> Layout:
        """The `layout` without the defaults that may be secrets."""
        root = self.layout[ROOT]
        defaults = {
            name: each for name, each in root.defaults.items() if _stored_default(self._parameters[name].default)
        }
        return (*self.layout[:ROOT], msgspec.structs.replace(root, defaults=defaults), *self.layout[ROOT + 1 :])

    @cached_property
    def renames(self) -> Renames:
        """The former names that the classes in the object accept."""
        fields = {name: DeclaredField(each.type) for name, each in self._codecs.items()}
        return Renames({**fields, VALIDATED: DeclaredField(fields)}, self._code)

    @cached_property
    def declared(self) -> Declared:
        """The type of the object."""

        def describe(catalog: Catalog) -> str:
            optional = {
                name: _stored_default(each.default)
                for name, each in self._parameters.items()
                if name not in self._required
            }
            catalog.shapes[ARGUMENTS] = Shape(
                {name: catalog.of_codec(each) for name, each in self._codecs.items()},
                defaults={name: each.decode() for name, each in optional.items() if each},
                optional=[name for name, each in optional.items() if not each],
            )
            return ARGUMENTS

        return Declared(self._code, describe, self._function_name)

    @cached_property
    def loader(self) -> Loader:
        """The functions with which a conversion tries its result."""

        def load(json: bytes) -> dict[str, Any]:
            try:
                return self.decode(json)
            except Refuse as refusal:
                raise Unconvertible(refusal.detail) from None

        return Loader(load, load, lambda: [each.exact for each in self._codecs.values() if each.classes])

    @cached_property
    def _with_rows(self) -> list[str]:
        """The parameters with rows whose validators or serializers may give them another stored form."""
        rows = {each.row_type for each in self._code.tables.values()}
        return [name for name, each in self._codecs.items() if each.has_code and not rows.isdisjoint(each.classes)]

    @cached_property
    def _reshaping(self) -> list[str]:
        """The parameters with classes whose validators may accept other JSON than their fields have."""
        # The stored form lacks private attributes.
        return [
            name for name, each in self._codecs.items() if each.classes and each.may_reshape and not self.has_private
        ]

    @cached_property
    def may_be_misspelt(self) -> bool:
        """True if a class among the arguments has a default, which a misspelt field would get."""
        nodes = enumerate(self.layout) if self._has_classes else ()
        return any(node.defaults and number > ROOT and number not in self._ignoring_nodes for number, node in nodes)

    def refuse_misspellings(self, json: bytes) -> None:
        """Refuse a valid object with an ignored field whose name is a slip for that of an omitted one."""
        try:
            whole = decode_exactly(json := self._current(json))
        except RecursionError:
            raise self._invalid(f"A value is nested deeper than the limit of {NESTING_MAX} levels.") from None
        suspects = misspelt_fields(whole, self.layout, slip_for, self._ignoring_nodes)
        for members, name, meant in islice(suspects, _MISSPELLINGS_MAX):
            # An alias or a validator may read it.
            value, is_ignored = members.pop(name), False
            with suppress(Exception):
                first, second, without = map(self.decode, (json, json, to_json(whole)))
                is_ignored = differences(first, without) <= differences(first, second)
            if is_ignored:
                raise self._invalid(
                    f"The field `{name}` is unknown. Did you mean `{meant}`? If not, leave it out, or send both. "
                    'The app can take such calls by declaring the field, or extra="ignore" in its model.'
                )
            members[name] = value

    def with_suggestion(self, refusal: Refuse, json: bytes) -> Refuse:
        """Return the refusal of a caller's JSON, with the nearest name if an unknown field is among its causes."""
        with suppress(Exception):
            whole = decode_exactly(self._current(json))
            for members, name, nearest in islice(misspelt_fields(whole, self.layout, resembling), _MISSPELLINGS_MAX):
                value, detail = members.pop(name), ""
                try:
                    self.accept(to_json(whole), is_stored=False)
                except Refuse as other:
                    detail = other.detail
                if detail != refusal.detail:
                    suggestion = f"The field `{name}` is unknown. Did you mean `{nearest}`?"
                    return Refuse(refusal.code, f"{refusal.detail} {suggestion}", refusal.status)
                members[name] = value
        return refusal

    @staticmethod
    def is_canonical(json: bytes) -> bool:
        """Return True for an object of scalars, which has only one order."""
        return b"[" not in json and json.rfind(b"{") == 0

    def decode(self, json: bytes) -> dict[str, Any]:
        """Return the values of an object that `accept` or `encode` has made."""
        if parsed := self.parse_usual(json, True):
            return parsed[1]
        if is_sealed(json):
            try:
                return self.decode(self.opened(json))
            except Unconvertible as error:
                raise self._invalid(str(error)) from error
        given, values = self._members(self._current(json)), {}
        if ORDER in given:
            return self.decode(restored_order(json))
        if given.keys() != self._codecs.keys() and has_argument_marks(json):
            return self.decode_stored(json, b"")
        for name, raw in self._members(bytes(given.pop(VALIDATED))).items() if VALIDATED in given else ():
            self._check_names(given)
            try:
                values[name] = self._codecs[name].exact.load_exact(bytes(given[name] if raw == _IN_PLACE else raw))
            except INVALID as error:
                raise self._invalid_value(name, error) from error
        return self._validated(given, values)

    def opened(self, json: bytes) -> bytes:
        """Return a stored object in the clear, if it is sealed as a whole. Raises Unconvertible."""
        try:
            return opened_json(json, self._code.encodings) if is_sealed(json) else json
        except EncodingError as error:
            raise Unconvertible(f"{error}.") from error

    def decode_stored(self, json: bytes, stamp: bytes) -> dict[str, Any]:
        """Do as `decode` does for an object that other code may have stored."""
        try:
            return self.decode(self.converted(json, stamp, TIMER).json)
        except Unconvertible as error:
            raise self._invalid(str(error)) from error

    def converted(
        self,
        json: bytes,
        stamp: bytes | Stamp,
        reading: Reading,
        *,
        deploy: Deploy | None = None,
        is_newer: bool = False,
    ) -> Converted:
        """Return an object of other code for `decode`. Raises Unconvertible."""
        json = restored_order(self.opened(json))
        if not stamp:
            # Only a schedule still writes no stamp.
            if self._members(json).keys() <= {"due", VALIDATED}:
                return Converted(json)
            json, stamp = old_stamps.of_arguments(json, self.declared)
        return convert(json, stamp, self.declared, reading, self.loader, deploy=deploy, is_newer=is_newer)

    def stamp_of(self, json: bytes) -> bytes:
        """Return the stamp of an object that this code has made."""
        encode = self.declared.encode
        stamp: bytes = self._code.derived[
            (encode, self.actual_type(json)) if self.declared.has_open_union else encode
        ]
        return stamp

    def actual_type(self, json: bytes) -> Any:
        """Return the classes that an object has in its unions."""
        if not self.declared.has_open_union:
            return ANY
        return "object", ARGUMENTS, tuple((name, actual_type(each)) for name, each in self.decode(json).items())

    def as_sent(self, json: bytes) -> bytes:
        """Return a caller's JSON in the form that `accept` gives it, and check only for reserved names."""
        given = self._members(json)
        # They describe the parameters of other code.
        given.pop(_TYPES, None)
        if reserved := [name for name in given if name.startswith("$")]:
            raise self._invalid(f"The argument `{reserved[0][:64]}` is unknown.")
        return self._object(given, {}, {}, is_stored=False)

    def accept(self, json: bytes, *, is_stored: bool) -> tuple[bytes, dict[str, Any]]:
        """Validate a caller's JSON. Return the object and its values. It `is_stored` if the function runs later."""
        given = self._members(json)
        if (types := given.pop(_TYPES, None)) is not None:
            json = _SORTED.encode(given)
        exact = self._current(json)
        values = self._validated(given if exact is json else self._members(exact), {})
        validated = {} if types is None else self._restore_types(values, bytes(types))
        return self._object(given, values, validated, is_stored=is_stored), values

    def _restore_types(self, values: dict[str, Any], json: bytes) -> dict[str, Raw]:
        """Give validated values the types that a caller has described, and return their exact forms."""
        validated = {}
        for name, types in self._members(json).items():
            if name in values:
                codec = self._codecs[name].exact
                try:
                    values[name] = with_zones(values[name], codec.forms[0], msgspec.json.decode(types))
                    check_limits(values[name])
                    validated[name] = Raw(codec.dump(values[name]))
                except (*INVALID, LookupError, ArithmeticError, OSError) as error:
                    raise self._invalid(f"The types of the argument `{name}` are invalid.") from error
        return validated

    def with_described_types(self, sent: bytes, json: bytes) -> bytes:
        """Return `for_server`'s form of an object, with the types that `Any` and datetimes would lose in it."""
        values, validated = self.decode(json), self._members(bytes(self._members(json).get(VALIDATED, b"{}")))
        lossy = [name for name in validated if self._codecs[name].has_any or has_named_zone(values[name])]
        types = {name: each for name in lossy if (each := types_of(values[name])) is not None}
        return _SORTED.encode({**self._members(sent), _TYPES: types}) if types else sent

    def encode(self, arguments: Mapping[str, Any], *, is_stored: bool) -> tuple[bytes, dict[str, Any]]:
        """Do as `accept` does for a Python caller's values."""
        if self._exact_types == [*arguments, *map(type, arguments.values())]:
            try:
                if len(short := _SORTED.encode(arguments)) <= INTEGER_LENGTH_MAX:
                    return short, dict(arguments)
            except INVALID:
                pass
        if self._has_only_data:
            try:
                sent = {name: Raw(self._codecs[name].dump(value)) for name, value in arguments.items()}
                parsed = self.parse_usual(_SORTED.encode(sent))
                if parsed and not self._ambiguous:
                    return parsed
                if parsed and all(_arrives(parsed[1].get(name), arguments.get(name)) for name in self._ambiguous):
                    return parsed
            except INVALID:
                pass
        given, exact, validated = {}, {}, {}
        for name, value in arguments.items():
            codec = self._codecs[name]
            try:
                json, stored = _encoded(codec, value, self._code, may_have_aged=is_stored)
                if stored:
                    exact[name], validated[name] = codec.exact.load_exact(stored), Raw(stored) if json else _IN_PLACE
            except INVALID as error:
                raise self._invalid_value(name, error) from error
            given[name] = Raw(json or stored)
        values = self._validated(given, exact)
        return self._object(given, values, validated, is_stored=is_stored), values

    def with_stored_rows(self, json: bytes, bytes_max: float = math.inf) -> bytes:
        """Return an object for a later run. An upgrade needs rows and reshaped input as stored, if there is room."""
        json = self.sealed(json)
        if not (names := self._with_rows + self._reshaping):
            return json
        given, values = self._members(json), self.decode(json)
        validated = self._members(bytes(given.pop(VALIDATED, b"{}")))
        for name in given.keys() & {*names} - validated.keys():
            codec, sent = self._codecs[name], bytes(given[name])
            is_needed = name in self._with_rows or _is_reshaped(codec, sent, values[name])
            if is_needed and (stored := codec.exact.dump_stored(values[name])).rstrip() != sent:
                validated[name] = Raw(stored)
        return whole if len(whole := self._object(given, {}, validated, is_stored=False)) <= bytes_max else json

    def sealed(self, json: bytes) -> bytes:
        """Return an object in which no `Encoded` field is in plain text. The result may differ at each call."""
        # An object inside `Any` has kept its class only in the form of a stored row.
        names = (
            self._with_encodings + self._with_any if self._with_any and TAG_BYTES in json else self._with_encodings
        )
        if not names:
            return json
        given, values = self._members(json), self.decode(json)
        validated = self._members(bytes(given.pop(VALIDATED, b"{}")))
        if not (secret := sorted(name for name in given.keys() & names if encoding_classes(values[name]))):
            return json
        for name in secret:
            data = decode_exactly(bytes(given[name]))
            if name in validated and type(data) is dict and _CHECKSUM in data:
                continue
            try:
                validated[name] = Raw(self._codecs[name].exact.dump_stored(values[name]))
            except INVALID as error:
                raise self._invalid_value(name, error) from error
            stored, digest = (
                decode_exactly(bytes(validated[name])),
                checksum(canonical(to_json({name: data}), self.layout)),
            )
            members = data.items() if type(data) is type(stored) is dict else ()
            shown = {key: each for key, each in members if key in stored and stored[key] == each}
            given[name] = Raw(to_json(shown | {_CHECKSUM: digest.hex()}))
        return self._object(given, {}, validated, is_stored=False)

    @staticmethod
    def has_checksum(json: bytes) -> bool:
        """Return True if `sealed` has put a checksum in the place of a value."""
        return b'"%b":' % _CHECKSUM.encode() in json

    def for_server(self, json: bytes) -> bytes:
        """Return an object as a server accepts it. Raises AppUsageError if the server would get another value."""
        if b'"$validated"' not in json or VALIDATED not in (given := self._members(json)):
            return json
        for name, raw in self._members(bytes(given.pop(VALIDATED))).items():
            if raw == _IN_PLACE:
                raise AppUsageError(
                    f"The server validates `{name}` of {self._function_name}, and would get another value. Pass the "
                    "unvalidated data as a dict, or make the validators idempotent. Give each class of a union a "
                    "Literal field, and use Base64Bytes for binary data."
                )
            if _BOUNDED in bytes(raw):
                raise AppUsageError(
                    f"JSON has no `maxlen`, so the server would get an unbounded deque in `{name}` of "
                    f"{self._function_name}. Pass a deque without one, and bound it in the function."
                )
            value = self._codecs[name].exact.load_exact(bytes(raw))
            given[name] = Raw(without_unset(bytes(given[name]), value, also_derived=True))
        return _SORTED.encode(given)

    def for_outbox(self, sent: bytes, json: bytes) -> bytes:
        """Return `for_server`'s form of an object, sealed as a whole if it has an `Encoded` field."""
        if not (self._with_encodings or self._with_any or self.secrets):
            return sent
        try:
            return sealed_json(sent, [*encoding_classes([*self.decode(json).values()]), *self.secrets])
        except EncodingError as error:
            raise self._invalid(f"{error}.") from error

    def with_all_fields(self, json: bytes) -> bytes:
        """Return an object as Python callers sent it in 0.3.0, with the unset fields of its models."""
        if not self._has_classes:
            return json
        # The app's validators may raise anything.
        with suppress(Exception):
            given, values = self._members(json), self.decode(json)
            for name, value in values.items():
                codec = self._codecs[name]
                # A lossy serializer would make different calls equal.
                if codec.has_models and same(codec.load(whole := codec.dump(value)), value):
                    given[name] = Raw(whole)
            return _SORTED.encode({name: given[name] for name in values})
        return json

    def repeatable(self, json: bytes) -> bytes:
        """Return an object with plain values for random ciphertexts, if validators accept those. Never store it."""
        if not (names := self.encrypting):
            return json
        # The app's validators may raise anything.
        with suppress(Exception):
            given, values = self._members(json), self.decode(json)
            validated, is_changed = self._members(bytes(given.pop(VALIDATED, b"{}"))), False
            for name in given.keys() & names:
                codec, value = self._codecs[name], values[name]
                if validated.get(name) == _IN_PLACE or codec.dump(value) == codec.dump(value):
                    continue
                if same(codec.load(plain := without_unset(codec.dump_plain(value), value)), value):
                    given[name], is_changed = Raw(plain), True
                    if name in validated:
                        validated[name] = Raw(codec.exact.dump(value))
            if is_changed:
                return self._object(given, {}, validated, is_stored=False)
        return json

    def is_retry_of(self, stored: bytes, json: bytes, stamp: bytes = b"") -> bool:
        """Return True if an object equals the one that any release has stored for a run, or its conversion."""
        with suppress(Unconvertible):
            stored, json = self.opened(stored), self.opened(json)
        with suppress(Unconvertible, Refuse):
            if are_equal(self.converted(stored, stamp, TIMER).json, json, self.layout):
                return True
        if are_equal(stored, json, self.layout):
            return True
        if _CHECKSUM.encode() in stored + json:
            with suppress(Unconvertible, Refuse):
                if are_equal(self.sealed(self.converted(stored, stamp, TIMER).json), self.sealed(json), self.layout):
                    return True
        if (plain := self.repeatable(json)) != json and are_equal(self.repeatable(stored), plain, self.layout):
            return True
        return not stored.endswith(_GIVEN_NULLS) and are_equal(stored, self.with_all_fields(json), self.layout)

    def with_given_nulls(self, json: bytes) -> bytes:
        """Mark an object whose nulls may clear fields, so that `is_retry_of` doesn't take them for unset ones."""
        return json + _GIVEN_NULLS if b":null" in json and any(node.is_patch for node in self.layout) else json

    def with_exact_decimals(self, json: bytes) -> bytes:
        """Return JSON with long numbers for Decimals as strings, since Pydantic would read them as floats."""
        if self._has_decimals and _LONG_NUMBER.search(json):
            with suppress(*INVALID):
                return rewritten(json, self.layout, _quoted_decimal)
        return json

    def _current(self, json: bytes) -> bytes:
        return self.with_exact_decimals(self.renames.applied(json) if self._has_classes else json)

    def _object(
        self, given: dict[str, Raw], values: Mapping[str, Any], validated: dict[str, Raw], *, is_stored: bool
    ) -> bytes:
        for name in self._unstable if is_stored else ():
            if name in given and name not in validated and values[name] is not None:
                codec = self._codecs[name]
                try:
                    if codec.may_age or not same(codec.load(bytes(given[name])), values[name]):
                        validated[name] = Raw(codec.exact.dump_stored(values[name]))
                except INVALID as error:
                    raise self._invalid_value(name, error) from error
        return msgspec.json.format(_SORTED.encode({**given, VALIDATED: validated} if validated else given), indent=-1)

    def _members(self, json: bytes) -> dict[str, Raw]:
        try:
            return _OBJECT.decode(json)
        except INVALID as error:
            if half := _LONE_SURROGATE.search(json.replace(b"\\\\", b"__")):
                raise self._invalid(
                    f"A text has {half[0].decode()}, which is half of a character. Remove it."
                ) from error
            raise self._invalid(f"Send its arguments as a JSON object ({error}).") from error

    def _check_names(self, given: Mapping[str, Raw]) -> None:
        if unknown := given.keys() - self._codecs.keys():
            what = f"`{min(unknown)[:64]}` is unknown"
        elif missing := self._required - given.keys():
            what = f"`{min(missing)}` is missing"
        else:
            return
        raise self._invalid(f"The argument {what}. It takes {', '.join(self._parameters) or 'none'}.")

    def _validated(self, given: dict[str, Raw], values: dict[str, Any]) -> dict[str, Any]:
        """Validate the given arguments that are not in `values` yet, and add them. Times get their seconds."""
        if given.keys() != self._codecs.keys():
            self._check_names(given)
        for name, raw in given.items():
            if name not in values:
                codec, json = self._codecs[name], bytes(raw)
                try:
                    values[name] = codec.load_argument(json)
                    if codec.has_decimals or (
                        len(json) > NESTING_MAX and json.count(b"[") + json.count(b"{") > NESTING_MAX
                    ):
                        check_limits(values[name])
                except INVALID as error:
                    if (completed := codec.with_seconds(json)) is None:
                        raise self._invalid_value(name, error) from error
                    given[name] = Raw(completed)
                    values.pop(name, None)
                    return self._validated(given, values)
        return values

    def _invalid_value(self, name: str, error: Exception) -> Refuse:
        return self._invalid(f"The argument `{name}` is invalid: {reason_of(error)}.")

    def _invalid(self, detail: str) -> Refuse:
        return Refuse("invalid_argument", f"{self._function_name}: {detail}", 422)


def _stored_default(default: object) -> bytes:
    """Return the JSON of a parameter's default, unless it may be a secret. A call that omits it gets the reader's."""
    json = default_json(default)
    return b"" if not isinstance(default, Enum) and may_be_secret(json.decode()) else json


def _encoded(codec: Codec, value: Any, code: AppCode, *, may_have_aged: bool) -> tuple[bytes, bytes]:
    """Return a value as an HTTP caller would send it, and as a row if that is more exact. Either may be empty."""
    if codec.is_plain and not codec.is_ambiguous:
        return _sent(codec, value), b""
    tables = [each.codec for each in code.tables.values()]
    declared = tuple(cls for cls in codec.classes for each in tables if each.declares_hooks_of(cls))
    has_declared = declared and any(
        isinstance(each, declared) and (_validates_itself(each) or marks_of(each).constructed)
        for each in all_rows(value)
    )
    if has_declared and not _survives_validation(codec, value):
        # The receiver's validation would keep all that hooks and `__init__` assign. It may convert more types.
        fits = codec.fits_exactly(value)
        with suppress(*() if fits else INVALID):
            copy = codec.exact.validated_copy(value, tables=tables)
            if fits or codec.fits_exactly(copy):
                if not _survives_validation(codec, copy):
                    return b"", codec.exact.dump(copy)
                value = copy
    try:
        json = _sent(codec, value) if codec.is_plain else _faithful(codec, value, may_have_aged=may_have_aged)
        if json is not None:
            if not (codec.is_ambiguous or codec.derives_defaults):
                return json, b""
            if _arrives(loaded := codec.load(json), value) or not codec.fits_exactly(value):
                return json, b""
            value = codec.exact.validated_copy(value, tables=tables)
            if _arrives(loaded, value):
                return json, b""
            # A server gets only the JSON, so leave out one that stands for another value.
            is_misleading = codec.has_zoned_time(value) or (not same(loaded, value) and codec.misreads_plain(value))
            return b"" if is_misleading else json, codec.exact.dump(value)
    except INVALID:
        if not (codec.is_ambiguous and codec.fits_exactly(value)):
            raise
    else:
        if may_have_aged and codec.may_age and not any(marks_of(each).bypassed for each in all_rows(value)):
            check_limits(value)
            return b"", codec.exact.dump(value)
    return b"", codec.exact.dump(codec.exact.validated_copy(value, tables=tables))


def _is_reshaped(codec: Codec, json: bytes, value: Any) -> bool:
    """Return True if only validators lead from a caller's JSON to its value, and the stored form can hold that."""
    # The app's validators may raise anything.
    with suppress(Exception):
        # A ciphertext differs each time.
        if msgspec.json.decode(json) != msgspec.json.decode(own := _sent(codec, value)) and own == _sent(
            codec, value
        ):
            return same(codec.exact.load_exact(codec.exact.dump_stored(value)), value)
    return False


def _arrives(loaded: Any, value: Any) -> bool:
    """Return True for equal values, if no zone's name is lost, and no derived default has come to count as set."""
    return (
        same(loaded, value)
        and not has_named_zone(value)
        and not any(
            is_derived(old, name)
            for old, new in zip(all_rows(value), all_rows(loaded), strict=True)
            for name in getattr(new, "model_fields_set", ())
        )
    )


def _sent(codec: Codec, value: Any) -> bytes:
    return without_unset(codec.dump(value), value) if codec.has_models else codec.dump(value)


def _survives_validation(codec: Codec, value: Any) -> bool:
    for dump in codec.dump, codec.dump_plain:
        with suppress(*INVALID):
            if same(codec.load(dump(value)), value):
                return True
    return False


def _faithful(codec: Codec, value: Any, *, may_have_aged: bool) -> bytes | None:
    """Return JSON that validates to what a caller means by this value, or None if there is no such JSON."""
    with suppress(*INVALID):
        if same(codec.load(serialized := _sent(codec, value)), value):
            return serialized
    plain = without_unset(codec.dump_plain(value), value)
    if codec.misreads_plain(value):
        return None
    is_validated = any(map(_validates_itself, all_rows(value)))
    try:
        once = codec.load(plain)
    except ValueError as error:
        if may_have_aged and codec.may_age and is_validated and _may_come_with_age(error):
            return None
        raise
    if (
        codec.has_unions
        and codec.fits(value)
        and not all(map(isinstance, all_rows(value), map(type, all_rows(once))))
    ):
        return codec.dump_plain(value) if same(codec.load(codec.dump_plain(value)), value) else None
    if same(once, value) or not is_validated:
        return plain
    # An idempotent validator has normalized a field that was assigned after the object was made.
    with suppress(*INVALID):
        if same(codec.load(codec.dump_plain(once)), once):
            return plain
    if not codec.fits(value):
        raise TypeError(
            "it has validated objects beside values of other types. Pass the annotated type, or plain data"
        )
    return None


def _may_come_with_age(error: Any) -> bool:
    return is_invalid_model(error) and all(each["type"] in _AGING_ERRORS for each in error.errors())


def _validates_itself(value: object) -> bool:
    return hasattr(value, "__post_init__") or (
        hasattr(value, "__pydantic_validator__") and not marks_of(value).is_raw
    )


def _quoted_decimal(data: Any, node: LayoutNode) -> Any:
    return bytes(data).decode() if node.is_decimal and type(data) is Raw else data
