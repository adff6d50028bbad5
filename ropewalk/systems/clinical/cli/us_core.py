"""The searches that find a patient's records at a server that refuses a search by patient alone.

US Core (3.1.1 to 8.0.0) requires servers to support these combinations, and lets them demand a status too.

Checked by: tests/systems/clinical/cli/test_remote.py
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ropewalk.systems.clinical.fhir.definitions import elements_of


class Combination(NamedTuple):
    """A parameter that goes with `patient`, and its codes. A server may not know the `optional` ones."""

    parameter: str
    essential: str
    optional: str = ""

    @property
    def codes(self) -> list[str]:
        return f"{self.essential} {self.optional}".split()


_ASSESSMENTS: Final = (
    "sdoh functional-status disability-status cognitive-status treatment-intervention-preference "
    "care-experience-preference observation-adi-documentation"
)

COMBINATIONS: Final[Mapping[str, Combination]] = {
    "CarePlan": Combination("category", "assess-plan"),
    "CareTeam": Combination("status", "active", "proposed suspended inactive entered-in-error"),
    "Condition": Combination("category", "problem-list-item encounter-diagnosis", "health-concern"),
    "DiagnosticReport": Combination("category", "LAB", "LP29684-5 LP29708-2 LP7839-6"),
    "DocumentReference": Combination("category", "clinical-note", "42348-3"),
    "MedicationRequest": Combination(
        "intent", "order", "plan proposal original-order reflex-order filler-order instance-order option"
    ),
    "Observation": Combination(
        "category",
        "laboratory vital-signs",
        f"social-history survey exam imaging procedure therapy activity {_ASSESSMENTS}",
    ),
    "ServiceRequest": Combination(
        "category", "", f"108252007 363679005 386053000 387713003 409063005 409073007 410606002 {_ASSESSMENTS}"
    ),
}

_STATUSES: Final = {"status": "status", "clinicalStatus": "clinical-status", "lifecycleStatus": "lifecycle-status"}
"""The search parameter of each element that is a type's status."""


def any_status(type_: str) -> dict[str, str]:
    """Return the search parameter that matches every status of a type, or none if it has no status."""
    return {
        _STATUSES[each.name]: ",".join(each.codes)
        for each in elements_of(type_)
        if each.name in _STATUSES and each.codes
    }
