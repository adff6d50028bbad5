"""The elements of an EPCIS document that are not stored, or that an item's status doesn't reflect.

Events are stored whole, and queries return them with a new `recordTime`. A transformation may consume only a part
of its inputs, so it doesn't end them.

Owners, business transactions, sensor data, `ilmd` and extensions are stored, and change no status. An error
declaration's `correctiveEventIDs` are not followed: capture those events too. The rest of a document's header is
dropped without a warning.

Checked by: tests/systems/logistics/shipments/test_capture.py
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from ropewalk.http import IgnoredElement
from ropewalk.systems.logistics.shipments.epcis.documents import EVENTS, Json
from ropewalk.systems.logistics.shipments.epcis.vocabulary import STEPS
from ropewalk.systems.logistics.shipments.exceptions import GIVEN_BY

_epcis: Final = partial(IgnoredElement, "EPCIS")

_MASTER_DATA: Final = _epcis("vocabularyList", "Master data is not stored.")
_PARTIES: Final = _epcis("sender or receiver", "They are not stored, and every reader sees the events.")
_CUSTOM_TYPE: Final = _epcis("A custom event type", "The event is stored, but changes no status.")
_QUANTITIES: Final = _epcis("quantityList", "It is stored, but only items with an EPC have a status.")
_INPUTS: Final = _epcis("inputEPCList", "It is stored, but the inputs keep their status.")
_TRANSACTION_END: Final = _epcis("DELETE of a transaction", "The event's bizStep still sets the items' status.")
_ASSOCIATION: Final = _epcis("AssociationEvent", "It is stored, but its children don't follow their parent.")

_QUANTITY_LISTS: Final = ("quantityList", "childQuantityList", "outputQuantityList")


def ignored_in(document: Json) -> Iterator[IgnoredElement]:
    """Yield the ignored elements of a valid document."""
    if document["type"] == "EPCISDocument":
        master_data = document.get("epcisHeader", {}).get("epcisMasterData", {})
        events = document["epcisBody"]["eventList"]
    else:
        master_data = document["epcisBody"]["queryResults"]["resultsBody"]
        events = master_data["eventList"]
    if master_data.get("vocabularyList"):
        yield _MASTER_DATA
    if document.get("sender") or document.get("receiver"):
        yield _PARTIES
    for event in events:
        if event["type"] not in EVENTS:
            yield _CUSTOM_TYPE
        elif "errorDeclaration" not in event:
            yield from _in_event(event)


def _in_event(event: Json) -> Iterator[IgnoredElement]:
    step = STEPS.word_of(event.get("bizStep", ""))
    status = GIVEN_BY.get(step)
    deletes = event["type"] if event.get("action") == "DELETE" else None
    if status and any(event.get(name) for name in _QUANTITY_LISTS):
        yield _QUANTITIES
    if event.get("inputEPCList"):
        yield _INPUTS
    if status and deletes == "TransactionEvent":
        yield _TRANSACTION_END
    if event["type"] == "AssociationEvent":
        yield _ASSOCIATION
