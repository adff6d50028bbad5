"""The refusal of valid FHIR that this server can't act on, and that would change a meaning or who may read.

These checks run only before a write. They decide nothing about stored records, and no replay.

Checked by: tests/systems/clinical/test_consents.py, test_unsupported.py, test_validate.py
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.index_entries import parameters_of
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.machine.consents import has_foreign_policy, problems_of

INSTRUCTIONS: Final = frozenset(("Consent", "Subscription"))
"""The resource types that instruct the server that stores them."""

_CASCADE: Final = "Delete the records that refer to this one first, or all of them in a transaction."
_HEADERS: Final = {
    "X-Provenance": "Send the Provenance in a transaction with its target.",
    "X-Cascade": _CASCADE,
}


def unsupported_in(resource: Resource) -> list[Problem]:
    """Return the problems of a Consent that can't be enforced, or of an active Subscription."""
    if resource["resourceType"] == "Consent":
        return problems_of(resource) or _unstated_decision(resource)
    if resource["resourceType"] == "Subscription" and resource.get("status") not in ("off", "error"):
        text = (
            "Active subscriptions are not supported in an import, or at a site that runs without --subscriptions. "
            "Poll _history with _since, or store the subscription with the status off."
        )
        return [Problem("Subscription.status", "not-supported", text)]
    return []


def modifiers_in(element: Any, path: str) -> Iterator[Problem]:
    """Yield a problem for each modifier extension in a valid element at `path`. This server knows none."""
    if isinstance(element, list):
        for number, each in enumerate(element):
            yield from modifiers_in(each, f"{path}[{number}]")
    elif isinstance(element, dict):
        for each in element.get("modifierExtension", ()):
            text = f"The modifierExtension {each.get('url', '')[:150]} may change or negate its element."
            yield Problem(f"{path}.modifierExtension", "extension", text)
        for name, inner in element.items():
            yield from modifiers_in(inner, f"{path}.{name}")


def unsupported_in_write(
    method: str, headers: Mapping[str, str], unread: Collection[str], *, type_: str
) -> list[Problem]:
    """Return the conditions and further effects that a write asks for, and would not have.

    `headers` have lower-case names. `unread` are the parameters that it doesn't use, and `type_` is that in its URL.
    """
    advice = {name: text for name, text in _HEADERS.items() if name.lower() in headers}
    # By RFC 9110, If-Match takes its place.
    if "if-unmodified-since" in headers and "if-match" not in headers:
        advice["If-Unmodified-Since"] = "Seconds are too coarse. Send the ETag of a read in If-Match."
    if "if-none-exist" in headers and not (method == "POST" and type_):
        advice["If-None-Exist"] = "It is a condition only of a create. Use If-None-Match: *, or a conditional update."
    if "if-match" in headers and method == "POST":
        advice["If-Match"] = "It is a condition only of an update, a patch or a delete."
    if headers.get("if-none-match", "*") != "*":
        advice["If-None-Match"] = "A write takes only *. Use If-Match for a version."
    if headers.get("x-http-method-override", method).upper() != method:
        advice["X-HTTP-Method-Override"] = "Send the request with that method."
    if "_cascade" in unread:
        advice["_cascade"] = _CASCADE
    if unread and type_ in RESOURCES and "if-none-exist" not in headers:
        for name in sorted({each.partition(":")[0].partition(".")[0] for each in unread} & {*parameters_of(type_)}):
            advice[name] = "It is no condition of this write. Use If-Match, If-None-Exist or a conditional update."
    return [Problem(name, "not-supported", f"{name} is not supported here. {text}") for name, text in advice.items()]


def _unstated_decision(consent: Resource) -> list[Problem]:
    """Return a problem if a consent permits some callers, and leaves the others to a policy that we can't read."""
    root = consent.get("provision", {})
    if "type" in root:
        is_exception = root["type"] == "permit" and "actor" in root
    else:
        is_exception = any(each.get("type") == "permit" for each in root.get("provision", ()))
    if not (is_exception and has_foreign_policy(consent)):
        return []
    text = (
        "This consent can't be enforced: only its policy says whether other callers may read. Add the policyRule "
        "OPTIN or OPTOUT, or nest the permission in a provision of the type deny."
    )
    return [Problem("Consent.policy" if "policy" in consent else "Consent.policyRule", "not-supported", text)]
