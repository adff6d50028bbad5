"""Which events and documents are valid: the files of GS1 and OpenEPCIS, and one case for each rule of ours."""

import json
from typing import Any

import pytest

from ropewalk.systems.logistics.shipments.epcis.documents import DOCUMENTS, check_event, events_of
from ropewalk.systems.logistics.shipments.epcis.timestamps import text_of, time_us
from ropewalk.systems.logistics.shipments.epcis.validators import Wrong
from ropewalk.systems.logistics.shipments.epcis.vocabulary import STEPS

EVENT: dict[str, Any] = {
    "type": "ObjectEvent",
    "eventTime": "2026-03-02T09:30:00+01:00",
    "eventTimeZoneOffset": "+01:00",
    "action": "OBSERVE",
    "epcList": ["urn:epc:id:sscc:4012345.0111111111"],
    "bizStep": "shipping",
}
CHILDREN = {"type": "AggregationEvent", "action": "ADD", "parentID": "urn:x:1", "childEPCs": ["urn:x:2"]}
TIMES = {"eventTime": EVENT["eventTime"], "eventTimeZoneOffset": "+01:00"}
MADE = {"type": "TransformationEvent", "inputEPCList": ["urn:x:1"], "outputEPCList": ["urn:x:2"], **TIMES}
TRADED = {
    "type": "TransactionEvent",
    "action": "ADD",
    "epcList": [],
    "bizTransactionList": [{"bizTransaction": "b:1"}],
}


def document(*events: object, **fields: object) -> dict[str, Any]:
    return {
        "@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"],
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": "2026-03-02T10:00:00Z",
        "epcisBody": {"eventList": list(events)},
        **fields,
    }


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"bizStep": "https://example.com/steps/weighing"},
        {"bizStep": "https://ref.gs1.org/cbv/BizStep-shipping"},
        {"epcList": []},
        {"example:weight": {"kg": 5}},
        {"type": "example:WeighingEvent", "anything": 1},
        {"sensorElementList": [{"sensorReport": [{"type": "EffectiveDoseRate", "value": 3}]}]},
        {"action": "ADD", "ilmd": {"example:lot": "A"}},
        {**CHILDREN, "epcList": None},
        {"eventTimeZoneOffset": "+14:00"},
        {"certificationInfo": ["https://example.com/1"]},
    ],
)
def test_an_event_is_valid(changes: dict[str, Any]) -> None:
    changed = {name: value for name, value in {**EVENT, **changes}.items() if value is not None}
    check_event(changed)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"bizStep": "weighing"}, "bizStep: 'weighing' is no business step of the CBV. Use one, or a URI."),
        ({"bizStep": "urn:epcglobal:cbv:bizstep:shipping"}, "is a word of GS1, which has no namespace in JSON"),
        ({"disposition": "in_transport"}, "disposition: 'in_transport' is no disposition of the CBV"),
        ({"weight": 5}, "has no field 'weight'. A field of your own needs a namespace, like example:weight."),
        ({"action": "ADD", "ilmd": {"lot": "A"}}, "ilmd: has no field 'lot'"),
        ({"ilmd": {"example:lot": "A"}}, "can have ilmd only with the action ADD"),
        ({"eventTime": "2026-02-30T09:30:00Z"}, "eventTime: must be a time like"),
        ({"eventTime": "2026-03-02T09:30:00"}, "eventTime: must be a time like"),
        ({"eventTime": 1_700_000_000}, "eventTime: must be a time like"),
        ({"eventTimeZoneOffset": "+14:30"}, "eventTimeZoneOffset: must be like +01:00"),
        ({"action": "CREATE"}, "action: must be ADD or OBSERVE or DELETE, and is 'CREATE'"),
        ({"epcList": ["pallet 7"]}, "epcList[0]: must be a URI, and is 'pallet 7'"),
        ({"epcList": ["urn:x:1", "urn:x:1"]}, "epcList: must not have the same item twice"),
        ({"epcList": None}, "needs an epcList, a quantityList, or a sensorElementList with a readPoint"),
        ({"eventTime": None}, "lacks the field eventTime"),
        ({"quantityList": [{"epcClass": "urn:x:1", "quantity": True}]}, "quantityList[0].quantity: must be a number"),
        ({"type": "WeighingEvent"}, "type: 'WeighingEvent' is no type of event. Use one of ObjectEvent,"),
        ({**CHILDREN, "childEPCs": [], "epcList": None}, "needs childEPCs or a childQuantityList"),
        ({**TRADED, "epcList": None}, "needs an epcList or a quantityList"),
        ({**TRADED, "bizTransactionList": []}, "bizTransactionList: must not be empty"),
        ({"persistentDisposition": {}}, "persistentDisposition: must have set or unset"),
        ({"errorDeclaration": {"reason": "did_not_occur"}}, "errorDeclaration: lacks the field declarationTime"),
    ],
)
def test_an_event_is_refused_and_the_reason_says_where(changes: dict[str, Any], why: str) -> None:
    changed = {name: value for name, value in {**EVENT, **changes}.items() if value is not None}
    with pytest.raises(Wrong) as refused:
        check_event(changed)
    assert why in str(refused.value)


def test_a_transformation_has_inputs_and_outputs_or_an_id_with_either() -> None:
    check_event(MADE)
    only_inputs = {name: value for name, value in MADE.items() if name != "outputEPCList"}
    with pytest.raises(Wrong, match="needs inputs and outputs"):
        check_event(only_inputs)
    check_event({**only_inputs, "transformationID": "urn:x:3"})


def test_the_reason_says_which_event_of_a_document_is_wrong() -> None:
    assert events_of(document(EVENT, EVENT)) == [EVENT, EVENT]
    with pytest.raises(Wrong) as refused:
        events_of(document(EVENT, {**EVENT, "action": "MOVE"}))
    assert str(refused.value).startswith("epcisBody.eventList[1].action: ")


@pytest.mark.parametrize("given", [None, [], {}, EVENT, {"type": "EPCISDocument"}, document(creationDate="today")])
def test_what_is_no_document_is_refused(given: object) -> None:
    with pytest.raises(Wrong):
        events_of(given)


def test_times_are_read_to_the_microsecond_and_written_in_utc() -> None:
    assert time_us("2023-01-11T12:00:00.1234567+01:00") == 1_673_434_800_123_456
    assert text_of(time_us("1969-12-31T23:59:59-01:00")) == "1970-01-01T00:59:59Z"


def test_the_hour_24_is_refused_as_in_rfc_3339() -> None:
    with pytest.raises(ValueError, match="is no time"):
        time_us("2023-01-11T24:00:00Z")


def test_a_word_means_the_same_in_all_its_spellings() -> None:
    spellings = ["shipping", "https://ref.gs1.org/cbv/BizStep-shipping", "cbv:BizStep-shipping"]
    assert [STEPS.word_of(each) for each in spellings] == ["shipping"] * 3
    assert STEPS.word_of("https://example.com/shipping") == "https://example.com/shipping"


def test_the_files_of_strangers_get_their_verdicts() -> None:
    from tests.systems.logistics.shared import LOGISTICS

    refused = []
    for path in sorted(LOGISTICS.glob("epcis-[go]*/**/*.json*")):
        given = json.loads(path.read_text())
        try:
            events_of(given) if given.get("type") in DOCUMENTS else check_event(given)
        except Wrong:
            refused.append(path)
    # GS1's schema refuses one more: an answer with a report of a sensor that has no type.
    assert [path.name for path in refused if path.parent.name != "Invalid"] == [
        "SensorData_with_combined_events.json"
    ]
    assert len(refused) == 1 + len(list(LOGISTICS.glob("epcis-[go]*/**/Invalid/*")))
