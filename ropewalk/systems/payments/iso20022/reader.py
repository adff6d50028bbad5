"""Parsing of messages into typed views. Fields in the layout are validated; others are ignored.

    element tree ─► every element by its path ─► field by field as the layout says ─► view

Promise:    any input yields an envelope or `MessageRefused`, which gives the line, element, error and advice; a
            message written by `writer` reads back the same.
Checked by: tests/systems/payments/iso20022/test_reader.py, test_samples.py, test_mutations.py
"""

from functools import cached_property
from typing import Final, TypeVar, cast

import msgspec
from lxml import etree

from ropewalk.systems.payments.iso20022 import fields
from ropewalk.systems.payments.iso20022.assigned_uetrs import assigned_uetr, is_assigned
from ropewalk.systems.payments.iso20022.faults import Fault, MessageRefused
from ropewalk.systems.payments.iso20022.layouts import DEFINITIONS, HEADER, HEADER_DEFINITION, NAMESPACE, Definition
from ropewalk.systems.payments.iso20022.limits import REPEATS_MAX
from ropewalk.systems.payments.iso20022.model import Envelope, Header
from ropewalk.systems.payments.iso20022.money import Amount, amount_of
from ropewalk.systems.payments.iso20022.xml_parser import line_of, name_of, namespace_of, parse

_DOCUMENT: Final = "Document"
_APPLICATION_HEADER: Final = "AppHdr"
_HEADER_NAMESPACE: Final = NAMESPACE + HEADER_DEFINITION

_NAMES: Final = ("routing", "bic", "name")
"""The fields that can identify a bank."""

BLANKS: Final = " \t\r\n\u00a0\u200b\ufeff"
"""Characters stripped around a text: XML indentation, and invisible ones copied from web pages."""

_NAME_ONE: Final = "name the bank that gets the answer, by its ClrSysMmbId/MmbId, BICFI or Nm"

Fields = dict[str, object]
T = TypeVar("T")


class Parts:
    """A message's header and document elements, found inside any envelope."""

    def __init__(self, root: etree._Element) -> None:
        documents = _outermost(root, _DOCUMENT)
        headers = _outermost(root, _APPLICATION_HEADER)
        if not documents:
            what = "this is not an ISO 20022 message: it has no element Document"
            known = ", ".join(each.name for each in DEFINITIONS.values())
            raise _refusal(root, name_of(root), what, f"send one of {known}")
        if len(documents) != 1:
            what = f"there are {len(documents)} elements {_DOCUMENT}"
            raise _refusal(root, name_of(root), what, "send one message at a time")
        if len(headers) > 1:
            what = f"there are {len(headers)} elements {_APPLICATION_HEADER}"
            raise _refusal(headers[1], name_of(root), what, "send one header or none")
        self.document = documents[0]
        self.header = headers[0] if headers else None
        if self.header is not None and namespace_of(self.header) != _HEADER_NAMESPACE:
            what = f"it is of {namespace_of(self.header) or 'no namespace'}"
            raise _refusal(self.header, _APPLICATION_HEADER, what, f"send {HEADER_DEFINITION}, or no header")
        self.definition = _definition_of(self.document)

    @cached_property
    def message_places(self) -> Places:
        """The index of the document's first child, which is the message."""
        return Places(self.document[0])

    @cached_property
    def header_places(self) -> Places | None:
        """The index of the header, if there is one."""
        return None if self.header is None else Places(self.header)


def read(content: bytes) -> Envelope:
    """Parse a message from bytes. Raises MessageRefused if it is unsupported or invalid."""
    return read_parts(Parts(parse(content)))


def read_parts(parts: Parts, *, sender: str = "") -> Envelope:
    """Build the message from its parsed elements. Raises MessageRefused if it is invalid.

    `sender` is the routing number of the debtor's bank, for a message that names a payment only by its message id.
    """
    definition = parts.definition
    roots = [child for child in parts.document if _is_named(child, definition.element, parts.document)]
    if len(roots) != 1 or len(parts.document) != 1:
        what = f"it must contain one {definition.element} and nothing else"
        raise _refusal(parts.document, _DOCUMENT, what, f"put one {definition.element} into it, and nothing else")
    reader = _Reader(sender)
    message = reader.made(definition.view, definition.layout, parts.message_places)
    header = None if parts.header_places is None else reader.made(Header, HEADER, parts.header_places)
    if header is not None and header.definition != definition.name:
        what = f"MsgDefIdr is {header.definition!r}, but the document is {definition.name}"
        reader.faults.append(
            Fault(0, _APPLICATION_HEADER, what, "make the header name the document that it belongs to")
        )
    if message is None or reader.faults:
        raise MessageRefused(reader.faults)
    return Envelope(message, header)


class _Reader:
    """A reader that collects faults, so that all are reported at once."""

    def __init__(self, sender: str) -> None:
        self._sender = sender
        self.faults: list[Fault] = []

    def made(self, view: type[T], layout: fields.Layout, places: Places) -> T | None:
        """Parse an XML element into the struct type `view`, by `layout`. Return None if it has errors."""
        known = len(self.faults)
        values: Fields = {
            outer: {} for outer, dot, _ in (fields.field_name(each).partition(".") for each in layout) if dot
        }
        # Two payments that are named by different fields would be read as one.
        for path in places.repeated():
            if any(field.path.startswith(f"{path}/") for field in layout):
                self._object_to_repeat(path, places)
        for field in layout:
            self._read(field, places, values)
        return None if len(self.faults) > known else msgspec.convert(values, view)

    def _read(self, field: fields.Field, places: Places, values: Fields) -> None:
        match field:
            case fields.Text(path, name, kind, is_needed, other_paths):
                if other_paths:
                    path = next(filter(places.at, (path, *other_paths)), path)
                element = self._one(places, path, is_needed=is_needed)
                if element is not None:
                    _put(values, name, self._text(path, element, kind))
            case fields.Fixed(path, value, advice):
                element = self._one(places, path, is_needed=True)
                if element is not None and (element.text or "").strip(BLANKS) != value:
                    self._object(path, element, f"it is {element.text!r}, but must be {value!r}", advice=advice)
            case fields.Money():
                self._read_money(field, places, values)
            case fields.Texts(path, name, kind):
                _put(values, name, [self._text(path, each, kind) for each in self._some(places, path)])
            case fields.Several(path, name, made, layout, most):
                _put(values, name, [self.made(made, layout, Places(each)) for each in self._some(places, path, most)])
            case fields.Bank(path, name, of, unless):
                bank = values[name]
                is_named = isinstance(bank, dict) and any(bank.get(each) for each in _NAMES)
                if not is_named and not places.at(unless) and (not of or places.at(of)):
                    self._object(path, places.root, "it names no bank", advice=_NAME_ONE)
            case fields.DefaultUetr():
                self._assign_uetr(field, places, values)

    def _read_money(self, field: fields.Money, places: Places, values: Fields) -> None:
        first: Amount | None = None
        for path in (field.path, *field.other_paths):
            element = self._one(places, path, is_needed=field.is_needed)
            if element is None or (amount := self._amount(path, element)) is None:
                continue
            if first not in (None, amount):
                what = f"it is {amount.currency} {amount}, but the message also states another amount"
                self._object(path, element, what, advice="state one amount")
            first = first or amount
            _put(values, field.field, first)

    def _assign_uetr(self, rule: fields.DefaultUetr, places: Places, values: Fields) -> None:
        ids, bank = cast("list[dict[str, str]]", [values.get(rule.of, values), values[rule.bank]])
        routing, message_id = (rule.of and self._sender) or bank.get("routing", ""), ids.get("message_id", "")
        if given := places.at(rule.path):
            uetr = ids.get("uetr", "")
            if not rule.of and is_assigned(uetr) and uetr != assigned_uetr(routing, message_id):
                advice = "repeat a payment with its first MsgId, and give a new payment its own UETR or none"
                self._object(rule.path, given[0], "it is reserved for another bank or MsgId", advice=advice)
        elif rule.of and not (routing and message_id):
            advice = f"add {rule.path}, or else OrgnlGrpInf/OrgnlMsgId and the banks' routing numbers"
            self._object(rule.path, places.root, "it is missing", advice=advice)
        else:
            ids["uetr"] = assigned_uetr(routing, message_id)

    def _one(self, places: Places, path: str, *, is_needed: bool) -> etree._Element | None:
        found = places.at(path)
        if len(found) > 1:
            self._object_to_repeat(path, places)
        if not found and is_needed:
            self._object(path, places.root, "it is missing", advice=f"add {path}")
        return found[0] if len(found) == 1 else None

    def _some(self, places: Places, path: str, most: int = REPEATS_MAX) -> list[etree._Element]:
        found = places.at(path)
        if len(found) > most:
            what = f"it appears {len(found)} times"
            self._object(path, found[most], what, advice=f"send it at most {most} times")
        return found

    def _text(self, path: str, element: etree._Element, kind: fields.Kind) -> str:
        text = (element.text or "").strip(BLANKS)
        if len(element):
            self._object(path, element, f"it contains {name_of(element[0])} instead of text", advice=kind.advice)
        elif kind.pattern.fullmatch(text) is None:
            self._object(path, element, f"it is {_shown(text)}", advice=kind.advice)
        return text

    def _amount(self, path: str, element: etree._Element) -> Amount | None:
        amount = amount_of((element.text or "").strip(), element.get("Ccy", ""))
        if isinstance(amount, Amount) and not len(element):
            return amount
        what = amount if isinstance(amount, str) else "it contains elements"
        self._object(path, element, what, advice='give an amount like <… Ccy="USD">51.74</…>')
        return None

    def _object_to_repeat(self, path: str, places: Places) -> None:
        advice = "send one payment in each message"
        self._object(path, places.at(path)[1], "it appears more than once", advice=advice)

    def _object(self, path: str, element: etree._Element, what: str, *, advice: str) -> None:
        self.faults.append(Fault(line_of(element), path, what, advice))


class Places:
    """An index of XML elements by their path below a root. It skips elements of other namespaces."""

    def __init__(self, root: etree._Element) -> None:
        self.root = root
        self._found: dict[str, list[etree._Element]] = {}
        waiting = [("", root)]
        for path, element in waiting:
            for child in element:
                if _is_named(child, None, root):
                    below = f"{path}{name_of(child)}"
                    self._found.setdefault(below, []).append(child)
                    waiting.append((f"{below}/", child))

    def at(self, path: str) -> list[etree._Element]:
        """Return the elements at a path, in document order."""
        return self._found.get(path, [])

    def texts(self, path: str) -> list[str]:
        """Return the texts of the elements at a path, without surrounding blanks."""
        return [(each.text or "").strip(BLANKS) for each in self.at(path)]

    def differs(self, path: str, expected: str) -> bool:
        """Return True if an element at a path has another text."""
        return any(each != expected for each in self.texts(path))

    def repeated(self) -> list[str]:
        """Return the paths that match more than one element."""
        return [path for path, found in self._found.items() if len(found) > 1]


def _is_named(element: etree._Element, name: str | None, like: etree._Element) -> bool:
    """Return True for an element (not an entity) in the namespace of `like`, named `name` if given."""
    if not isinstance(element.tag, str) or namespace_of(element) != namespace_of(like):
        return False
    return name is None or name_of(element) == name


def _outermost(root: etree._Element, name: str) -> list[etree._Element]:
    """Return the elements with this name in document order, excluding those nested in another."""
    found = []
    waiting = [root]
    while waiting:
        element = waiting.pop()
        if not isinstance(element.tag, str):
            continue
        if name_of(element) == name:
            found.append(element)
        else:
            waiting += reversed(element)
    return found


def _definition_of(document: etree._Element) -> Definition:
    namespace = namespace_of(document)
    definition = DEFINITIONS.get(namespace)
    if definition is None:
        known = ", ".join(each.name for each in DEFINITIONS.values())
        what = f"it is {namespace.removeprefix(NAMESPACE) or 'of no namespace'}, which Ropewalk does not accept"
        raise _refusal(document, _DOCUMENT, what, f"send one of {known}")
    return definition


def _refusal(at: etree._Element, element: str, what: str, advice: str) -> MessageRefused:
    return MessageRefused([Fault(line_of(at), element, what, advice)])


def _put(values: Fields, name: str, value: object) -> None:
    """Set a value in the view's fields. A dotted name sets a field of a nested struct."""
    outer, _, inner = name.partition(".")
    struct = values.get(outer)
    if isinstance(struct, dict):
        struct[inner] = value
    else:
        values[name] = value


def _shown(text: str) -> str:
    return repr(text) if len(text) <= 40 else f"{text[:40]!r}… of {len(text)} characters"
