"""The version of an unpacked record that its source no longer stands by: it has a tag, and no current status.

Checked by: tests/systems/clinical/test_unpack_missing.py, test_unpack_withdrawn.py
"""

from typing import Final

from ropewalk.systems.clinical.documents.concepts import codes_in
from ropewalk.systems.clinical.documents.documents import unpacked_origin
from ropewalk.systems.clinical.documents.summaries import IN_ERROR, LISTS
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.site.origins import Origin, content_checksum, with_origins

_TAG: Final = {"system": "urn:ropewalk:retired", "code": "retired", "display": "Its source no longer lists this"}

_STATUS_SYSTEMS: Final = {
    "AllergyIntolerance": ("allergyintolerance-clinical", "allergyintolerance-verification"),
    "Condition": ("condition-clinical", "condition-ver-status"),
}
"""HL7's code systems of `clinicalStatus` and `verificationStatus`."""

_ENDED: Final = frozenset(
    ("completed", "stopped", "cancelled", "not-taken", IN_ERROR, "inactive", "resolved", "refuted")
)


def retired(resource: Resource, document: str, time: str, *, is_error: bool = False) -> Resource:
    """Return a record as the `document` of that `time` retires it. `is_error` means that it was never valid."""
    meta = resource["meta"]
    tags = [*(each for each in meta.get("tag", ()) if each != _TAG), _TAG]
    resource = _without_current_status(resource, is_error=is_error) | {"meta": meta | {"tag": tags}}
    # The narrative would still say that it is active.
    resource.pop("text", None)
    # It counts as unedited, so that a newer summary can list it again.
    return with_origins(resource, [Origin(document, lastUpdated=time, checksum=content_checksum(resource))])


def is_retired(resource: Resource) -> bool:
    """Return True if a record was retired, and not edited since."""
    return _TAG in resource["meta"].get("tag", ()) and unpacked_origin(resource) is not None


def is_current(resource: Resource) -> bool:
    """Return True if a drug, an allergy or a problem is neither retired nor ended."""
    statuses = [codes_in(resource.get(name, {})) for name in ("clinicalStatus", "verificationStatus")]
    return not is_retired(resource) and _ENDED.isdisjoint({resource.get("status")}.union(*statuses))


def _without_current_status(resource: Resource, *, is_error: bool) -> Resource:
    """Return a record with the status that claims the least, among those that its type has."""
    type_ = resource["resourceType"]
    if not is_error and (type_ == "Composition" or (type_ in LISTS and not is_current(resource))):
        return resource
    if type_ in _STATUS_SYSTEMS:
        clinical, verification = _STATUS_SYSTEMS[type_]
        if not is_error:
            return resource | {"clinicalStatus": _coded(clinical, "inactive")}
        # FHIR's invariants ait-2 and con-5.
        others = {name: each for name, each in resource.items() if name != "clinicalStatus"}
        return others | {"verificationStatus": _coded(verification, IN_ERROR)}
    element = "lifecycleStatus" if type_ == "Goal" else "status"
    candidates = [resource | {element: each} for each in ((IN_ERROR,) if is_error else ("unknown", IN_ERROR))]
    return next((each for each in candidates if not check(each)), resource)


def _coded(system: str, code: str) -> Resource:
    return {"coding": [{"system": f"http://terminology.hl7.org/CodeSystem/{system}", "code": code}]}
