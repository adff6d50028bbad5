"""Content hashes of EPCIS events, as CBV 2.0 defines them, used as ids for events that have none.

    event_id(event, namespaces)  ==  "ni:///sha-256;df65…31bc?ver=CBV2.0"

The hash does not depend on notation, field order or time zone. It excludes the event's id, record time and error
declaration. So a declaration has the id of the event that it withdraws, and events with equal hashes have the same
content.

    1. normal form      each field as a `Field`; lists as one field with a child for each item
    2. text             the standard's fields in its order, then all others sorted
    3. hash             SHA-256 of the text, as a URI

In a custom event type, the standard's fields may hold anything. A value that doesn't have the standard's form is
hashed as it is.

Where GS1's reference program has its own reading of the CBV, we follow it, so that ids agree with those of partners
who use it: only namespaces that a document declares are expanded, not `cbv:`, which it need not declare.

Checked by: tests/systems/logistics/shipments/epcis/test_hashes.py
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from ropewalk.systems.logistics.shipments.epcis.keys import canonical
from ropewalk.systems.logistics.shipments.epcis.timestamps import text_of, time_us
from ropewalk.systems.logistics.shipments.epcis.vocabulary import (
    ALERTS,
    COMPONENTS,
    DISPOSITIONS,
    MEASUREMENTS,
    PARTIES,
    STEPS,
    TRANSACTIONS,
    Vocabulary,
)

Namespaces = Mapping[str, str]

_LEFT_OUT: Final = ("@context", "recordTime", "eventID", "type", "errorDeclaration")
_COMMENTS: Final = ("rdfs:comment", "comment")
_PAIRS: Final = {"bizTransactionList": TRANSACTIONS, "sourceList": PARTIES, "destinationList": PARTIES}
"""The lists whose items have a type, which is hashed before the item's value."""

Order = Mapping[str, Any]
"""The fields of an object in order, each with the order of its own fields, or None."""

_QUANTITIES: Final = {"quantityElement": dict.fromkeys(("epcClass", "quantity", "uom"))}
_EPCS: Final = {"epc": None}
_ID: Final = {"id": None}
_DATA: Final = ("deviceID", "deviceMetadata", "rawData", "dataProcessingMethod")
_ORDER: Final[Order] = {
    **dict.fromkeys(("eventTime", "eventTimeZoneOffset", "certificationInfo", "parentID")),
    **dict.fromkeys(("epcList", "inputEPCList", "childEPCs"), _EPCS),
    **dict.fromkeys(("quantityList", "childQuantityList", "inputQuantityList"), _QUANTITIES),
    "outputEPCList": _EPCS,
    "outputQuantityList": _QUANTITIES,
    **dict.fromkeys(("action", "transformationID", "bizStep", "disposition")),
    "persistentDisposition": dict.fromkeys(("set", "unset")),
    **dict.fromkeys(("readPoint", "bizLocation"), _ID),
    "sensorElementList": {
        "sensorElement": {
            "sensorMetadata": dict.fromkeys(("time", "startTime", "endTime", *_DATA, "bizRules")),
            "sensorReport": dict.fromkeys(
                (
                    *(
                        "type",
                        "exception",
                        *_DATA,
                        "time",
                        "microorganism",
                        "chemicalSubstance",
                        "value",
                        "component",
                    ),
                    *("stringValue", "booleanValue", "hexBinaryValue", "uriValue", "minValue", "maxValue"),
                    *("meanValue", "sDev", "percRank", "percValue", "uom", "coordinateReferenceSystem"),
                )
            ),
        }
    },
}

_TIMES: Final = ("eventTime", "time", "startTime", "endTime")
_WORDS: Final[Mapping[str, Vocabulary]] = {
    "bizStep": STEPS,
    "disposition": DISPOSITIONS,
    "set": DISPOSITIONS,
    "unset": DISPOSITIONS,
    "component": COMPONENTS,
    "exception": ALERTS,
    "type": MEASUREMENTS,
}


class Field(msgspec.Struct, frozen=True):
    """An event field in normal form, with either a text or child fields."""

    name: str
    text: str = ""
    fields: Sequence[Field] = ()


def event_id(event: Mapping[str, Any], namespaces: Namespaces) -> str:
    """Return a valid event's hash as a URI. `namespaces` maps its document's prefixes to their URIs."""
    digest = hashlib.sha256(normal_text(event, namespaces).encode()).hexdigest()
    return f"ni:///sha-256;{digest}?ver=CBV2.0"


def namespaces_of(given: Mapping[str, Any]) -> Namespaces:
    """Return the namespaces that a document or an event declares, by their short names."""
    context = given.get("@context")
    declared = context if isinstance(context, list) else [context]
    return {
        name: uri for each in declared if isinstance(each, dict) for name, uri in each.items() if isinstance(uri, str)
    }


def normal_text(event: Mapping[str, Any], namespaces: Namespaces) -> str:
    """Return the event's pre-hash string."""
    fields = list(_fields(event, {**namespaces, **namespaces_of(event)}))
    others = [field for field in fields if field.name not in _ORDER and field.name not in _LEFT_OUT]
    return f"eventType={event['type']}{_in_order(fields, _ORDER)}{_sorted(others)}"


def _in_order(fields: Sequence[Field], order: Order) -> str:
    """Serialize the standard's fields in the standard's order."""
    texts = []
    for name, inner in order.items():
        same = [_standard(field, inner) for field in fields if field.name == name]
        texts += sorted(same)
    return "".join(texts)


def _standard(field: Field, order: Order | None) -> str:
    if order is None or field.text:
        return _text(field.name, _value(field.name, field.text)) + _sorted(field.fields)
    extensions = [each for each in field.fields if each.name not in order]
    inside = _in_order(field.fields, order) + _sorted(extensions)
    return f"{field.name}{inside}" if inside else ""


def _sorted(fields: Sequence[Field]) -> str:
    """Serialize fields that have no standard order, sorted."""
    return "".join(sorted([_text(each.name, _plain(each.text)) + _sorted(each.fields) for each in fields]))


def _text(name: str, value: str) -> str:
    return f"{name}={value}" if value else name


def _value(name: str, text: str) -> str:
    """Normalize the value of a standard EPCIS field for hashing."""
    if name in _TIMES:
        try:
            # Half a millisecond goes to the even one.
            return text_of(round(time_us(text), -3), timespec="milliseconds")
        except ValueError:
            return _plain(text)
    return _plain(_WORDS[name].uri_of(text) if name in _WORDS else text)


def _plain(text: str) -> str:
    """Normalize a number to its shortest form and a GS1 key to its Digital Link. Other text stays."""
    text = text.strip()
    try:
        number = float(text)
        return str(int(number) if number.is_integer() else number)
    except ValueError, OverflowError:
        return canonical(text)


def _fields(given: Mapping[str, Any], namespaces: Namespaces) -> Iterator[Field]:
    """Yield an object's fields, one per array item except in `…List` fields and `childEPCs`."""
    for name, value in given.items():
        if name in _COMMENTS:
            continue
        full = _expanded(name, namespaces, "{{{}}}{}")
        values = value if isinstance(value, list) else [value]
        if name in _PAIRS:
            things = [_typed(each, _PAIRS[name], namespaces) for each in values]
            if things:
                yield Field(name, fields=things)
        elif name == "childEPCs" or name.endswith("List"):
            items = [_field(_item_of(full), each, namespaces) for each in values]
            if items:
                yield Field(full, fields=items)
        else:
            for each in values:
                yield _field(full, each, namespaces)


def _field(name: str, value: object, namespaces: Namespaces) -> Field:
    if isinstance(value, dict):
        return Field(name, fields=list(_fields(value, namespaces)))
    if isinstance(value, list):
        return Field(name, fields=[_field("", each, namespaces) for each in value])
    return Field(name, _expanded(str(value), namespaces, "{}{}"))


def _item_of(name: str) -> str:
    """Return the element name that EPCIS uses for the items of a list field."""
    match name:
        case "childEPCs" | "epcList" | "inputEPCList" | "outputEPCList":
            return "epc"
        case "quantityList" | "childQuantityList" | "inputQuantityList" | "outputQuantityList":
            return "quantityElement"
        case _:
            return name.removesuffix("List")


def _typed(thing: object, types: Vocabulary, namespaces: Namespaces) -> Field:
    """Return a business transaction, a source or a destination as one field, with its type first."""
    if not isinstance(thing, dict) or not all(isinstance(each, str) for each in thing.values()):
        return _field("", thing, namespaces)
    kind = [("type", types.uri_of(thing["type"]))] if "type" in thing else []
    named = kind + [(name, value) for name, value in thing.items() if name != "type"]
    return Field("".join([_text(name, _plain(_expanded(value, namespaces, "{}{}"))) for name, value in named]))


def _expanded(text: str, namespaces: Namespaces, form: str) -> str:
    """Expand a name's namespace prefix, if the document declares it."""
    short, colon, rest = text.partition(":")
    return form.format(namespaces[short], rest) if colon and short in namespaces else text
