"""The meaning of a Consent resource: whom it denies access to its patient's records, when, and for which purposes.

    policyRule OPTIN or OPTOUT      the base decision: permit or deny
    └─ provision                    an exception to it, if it has conditions; its period is that of the whole consent
       └─ provision …               an exception to its parent, which applies only where the parent applies

The most deeply nested provision that matches a request decides. Among siblings, a denial wins.

A consent with `problems` is refused when it is written. One that an earlier release stored fails closed: a condition
that can't be evaluated counts as met in a denial, and as not met in a permission.

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Checked by: tests/systems/clinical/test_consents.py
"""

import re
from calendar import monthrange
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import read_roughly
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.machine.versions import ResourceVersion, unpacked

EMERGENCY: Final = "ETREAT"
"""The purpose-of-use code for emergency treatment, which overrides a consent's denial."""

ACCESS: Final = "access"
CORRECT: Final = "correct"
"""The consent actions that are enforced: reading a record (`ACCESS`), and updating or deleting one (`CORRECT`)."""

_ACTIONS: Final = {ACCESS: ACCESS, "use": ACCESS, "disclose": ACCESS, CORRECT: CORRECT, "collect": "collect"}
_POLICY_DENIES: Final = {"OPTIN": False, "OPTINR": False, "OPTOUT": True, "OPTOUTE": True}
_CARE_SCOPES: Final = frozenset(("adr", "treatment"))
"""The scopes of consents to care. An opt-out there is no decision about records."""

_RESEARCH: Final = "HRESCH"
_NARROWER_PURPOSES: Final = {
    "TREAT": "CLINTRL COC ETREAT BTG ERTREAT POPHLTH",
    "ETREAT": "BTG ERTREAT",
    "HPAYMT": "CLMATTCH COVAUTH COVERAGE ELIGDTRM ELIGVER ENROLLM MILDCRG REMITADV",
    "COVERAGE": "ELIGDTRM ELIGVER ENROLLM MILDCRG",
    "HOPERAT": "CAREMGT DONAT FRAUD GOV HACCRED HCOMPL HDECD HDIRECT HDM HLEGAL HOUTCOMS HPRGRP HQUALIMP HSYSADMIN "
    "LABELING METAMGT MEMADMIN MILCDM PATADMIN PATSFTY PERFMSR RECORDMGT SYSDEV HTEST TRAIN",
    "HSYSADMIN": "LABELING METAMGT",
    "SYSDEV": "HTEST",
    _RESEARCH: "BIORCH CLINTRCH CLINTRCHNPC CLINTRCHPC PRECLINTRCH DSRCH POARCH TRANSRCH",
    "CLINTRCH": "CLINTRCHNPC CLINTRCHPC PRECLINTRCH",
    "PATRQT": "FAMRQT PWATRNY SUPNWK",
    "PUBHLTH": "DISASTER THREAT",
}
"""The codes that each purpose of use includes, in the hierarchy of HL7's v3 ActReason."""

_RECIPIENT_ROLES: Final = frozenset(("IRCP", "PRCP", "NOT", "REFB", "REFT", "TRC", "RCV"))
_SOURCE_ROLES: Final = frozenset(("AUT", "CST", "INF", "datacollector", "datacontroller", "datasubject"))
"""Roles that select records by their author or custodian. They say nothing about the caller."""

UNNAMED: Final = "unnamed:"
"""The prefix of a caller that names no person. It may be anybody, so a denial of any actor applies."""

UNNAMED_CALLER: Final = f"{UNNAMED}anonymous"
"""The caller of a request that names nobody, at a site without access control."""

_DATA_CONDITIONS: Final = ("securityLabel", "class", "code", "dataPeriod", "data")
_CONDITIONS: Final = ("actor", "action", "purpose", *_DATA_CONDITIONS)
_GROUPS: Final = ("Group/", "CareTeam/")
_PURPOSE: Final = re.compile("[A-Z]{2,20}")
_REFERENCE: Final = re.compile(r"(https?://.+/)?([A-Z][A-Za-z]+/[A-Za-z0-9.-]{1,64})(?:/_history/.*)?")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DAY_MS: Final = 86_400_000
_Json = dict[str, Any]


class Access(NamedTuple):
    """A request as consents see it: the caller's reference, the purpose of use, the time, action and site."""

    who: str
    why: str
    time_ms: int
    action: str = ACCESS
    site: str = ""


class _Period(NamedTuple):
    from_ms: int | None = None
    until_ms: int | None = None

    def includes(self, time_ms: int) -> bool:
        has_begun = self.from_ms is None or self.from_ms <= time_ms
        return has_begun and (self.until_ms is None or time_ms < self.until_ms)


class _Rule(NamedTuple):
    """A provision. An empty set of actors, purposes or actions matches every request."""

    denies: bool
    period: _Period = _Period()
    actors: frozenset[str] = frozenset()
    purposes: frozenset[str] = frozenset()
    actions: frozenset[str] = frozenset()
    exceptions: tuple[_Rule, ...] = ()

    def all_actors(self) -> frozenset[str]:
        return self.actors.union(*(each.all_actors() for each in self.exceptions))

    def permitted_actors(self) -> frozenset[str]:
        return frozenset(() if self.denies else self.actors).union(*(it.permitted_actors() for it in self.exceptions))

    def denied_actors(self, inherited: frozenset[str] = frozenset(("",))) -> frozenset[str]:
        actors = self.actors or inherited
        return frozenset(actors if self.denies else ()).union(*(it.denied_actors(actors) for it in self.exceptions))

    def extended(self, who: str, affiliations: frozenset[str]) -> _Rule:
        """Return this provision with `who` as an actor wherever one of its affiliations is."""
        actors = self.actors | {who} if self.actors & affiliations else self.actors
        exceptions = tuple([each.extended(who, affiliations) for each in self.exceptions])
        return self._replace(actors=actors, exceptions=exceptions)

    def matches(self, access: Access) -> bool:
        return (
            (not self.actors or access.who in self.actors)
            and (not self.purposes or access.why in self.purposes)
            and (not self.actions or access.action in self.actions)
            and self.period.includes(access.time_ms)
        )

    def denies_in(self, access: Access, patient: str, *, covers_action: bool, covers_caller: bool) -> bool:
        """Return True if this provision, with its nested exceptions, denies a request that it matches.

        A denial covers corrections, and the patient as the caller, only if it or a parent names them.
        """
        covers_action = covers_action or access.action in self.actions
        covers_caller = covers_caller or patient in self.actors
        decisions = [
            each.denies_in(access, patient, covers_action=covers_action, covers_caller=covers_caller)
            for each in self.exceptions
            if each.matches(access)
        ]
        return any(decisions) if decisions else self.denies and covers_action and covers_caller


class _Policy(NamedTuple):
    """A parsed consent. `rule` is None if it makes no decision about records."""

    patient: str = ""
    period: _Period = _Period()
    rule: _Rule | None = None
    problems: tuple[Problem, ...] = ()


def denies(
    consent: ResourceVersion, patient: str, access: Access, affiliations: Callable[[], frozenset[str]] = frozenset
) -> bool:
    """Return True if this version of a Consent denies a request about the records of `patient`.

    `affiliations` returns the actors for whom the caller acts. They never permit what the caller is denied.
    """
    if not consent.content:
        return False
    policy = _stored_policy(consent.content)
    if policy.patient != patient or not policy.period.includes(access.time_ms):
        return False
    rule, is_read = policy.rule, access.action == ACCESS
    if access.who.startswith(UNNAMED):
        named = {each.actor for each in consent.denials}.union(rule.all_actors() if rule else ())
        anybody = [access.who.removeprefix(UNNAMED), *sorted(filter(key_in, named))]
        return any(denies(consent, patient, access._replace(who=each)) for each in anybody)
    if is_read and (rule is None or policy.problems) and denies_by_name(consent, access):
        return True
    others = affiliations() if consent.denials or (rule and rule.all_actors()) else frozenset()
    if rule is None:
        return is_read and any(denies_by_name(consent, access._replace(who=each)) for each in others)
    return rule.matches(access) and any(
        each.denies_in(access, patient, covers_action=is_read, covers_caller=access.who != patient)
        for each in ((rule, rule.extended(access.who, others)) if others else (rule,))
    )


def denied_actors(consent: ResourceVersion) -> frozenset[str]:
    """Return the actors whom a Consent denies anything. An empty string stands for everybody."""
    rule = _stored_policy(consent.content).rule if consent.content else None
    return frozenset([each.actor for each in consent.denials]).union(rule.denied_actors() if rule else ())


def named_actors(consent: ResourceVersion, time_ms: int) -> tuple[frozenset[str], frozenset[str]]:
    """Return the actors whom a Consent denies anything by name, now or later, and those whom it then permits."""
    if b'"actor"' not in unpacked(consent.content):
        return frozenset(), frozenset()
    policy, denied = _stored_policy(consent.content), denied_actors(consent) - {""}
    if policy.rule is not None and not policy.period._replace(from_ms=None).includes(time_ms):
        return frozenset(), frozenset()
    return denied, policy.rule.permitted_actors() if denied and policy.rule else frozenset()


def site_actor(site: str) -> str:
    """Return the reference that stands for a site in consents and in the audit trail."""
    return f"Organization/{site.replace('_', '.')}"


def is_current(element: _Json, time_ms: int) -> bool:
    """Return True if an element has no `period`, or one that includes this time."""
    return _period(element).includes(time_ms)


def denies_by_name(version: ResourceVersion, access: Access) -> bool:
    """Return True if a provision of type deny names the caller, whatever else it says: machine version 1's rule."""
    return any(
        denial.actor == access.who and _Period(denial.from_ms, denial.until_ms).includes(access.time_ms)
        for denial in version.denials
    )


def problems_of(consent: _Json) -> list[Problem]:
    """Return the conditions of a valid Consent that can't be enforced. Its local references must be relative."""
    return [*_Parser(allows_urls=False).policy(consent).problems]


def has_foreign_policy(consent: _Json) -> bool:
    """Return True if an active consent about records names a policy, but neither an opt-in nor an opt-out."""
    is_base = not _codes(consent.get("policyRule", {})).isdisjoint(_POLICY_DENIES)
    has_policy = "policy" in consent or "policyRule" in consent
    return has_policy and not is_base and _Parser(allows_urls=True).policy(consent).rule is not None


def key_in(reference: str) -> str:
    """Return the Type/id in a relative, absolute or versioned reference, or an empty string."""
    found = _REFERENCE.fullmatch(reference)
    return found[2] if found else ""


@lru_cache(maxsize=256)
def _stored_policy(content: bytes) -> _Policy:
    # The machine doesn't know the server's URL. URLs of other servers were refused when the consent was written.
    return _Parser(allows_urls=True).policy(read_roughly(unpacked(content)))


class _Parser:
    """A parser for one Consent, which collects what it can't enforce."""

    def __init__(self, *, allows_urls: bool) -> None:
        self._allows_urls = allows_urls
        self._problems: list[Problem] = []

    def policy(self, consent: _Json) -> _Policy:
        if consent.get("status") != "active":
            return _Policy()
        root, scopes = consent.get("provision", {}), _codes(consent.get("scope", {}))
        patient, period = self._key(consent.get("patient", {})), _period(root)
        if scopes & _CARE_SCOPES and "patient-privacy" not in scopes:
            return _Policy(patient, period)
        if not patient.startswith("Patient/"):
            self._refuse("Consent.patient", "it names no patient of this server", "Use a reference, as in Patient/17")
        self._check_modifiers(consent, "Consent")
        decisions = [_POLICY_DENIES[each] for each in _codes(consent.get("policyRule", {})) if each in _POLICY_DENIES]
        base_denies, has_conditions = any(decisions), any(name in root for name in _CONDITIONS)
        if not decisions and "type" not in root and (has_conditions or "provision" not in root):
            advice = "Use the policyRule OPTIN or OPTOUT, or give the provision a type"
            self._refuse("Consent.policyRule", "it doesn't say whether it permits or denies", advice)
        # R4 has no type in the root provision: its conditions describe the exception to the policy.
        root_denies = root["type"] == "deny" if "type" in root else base_denies != has_conditions
        if "type" not in root and [name for name in _CONDITIONS if name in root] == ["action"]:
            # As an exception, it would turn an opt-out into its opposite.
            self._refuse("Consent.provision.type", "an action alone may be permitted or denied", "Use deny or permit")
            root_denies = True
        exceptions = self._rules(root, "Consent.provision", denies=root_denies, parent=_Rule(base_denies))
        is_research = "research" in scopes and "patient-privacy" not in scopes
        purposes = _with_narrower({_RESEARCH} if is_research else set())
        rule = _Rule(base_denies, purposes=purposes, exceptions=tuple(exceptions))
        return _Policy(patient, period, rule, tuple(self._problems))

    def _rules(self, provision: _Json, path: str, *, denies: bool, parent: _Rule) -> Iterator[_Rule]:
        """Yield a provision's rule, unless it is a permission that can't be evaluated."""
        known = len(self._problems)
        self._check_modifiers(provision, path)
        for name in _DATA_CONDITIONS:
            if name in provision:
                advice = "Remove it, so that the provision covers all records of the patient"
                self._refuse(f"{path}.{name}", "conditions on the content of records are not supported", advice)
        rule = _Rule(
            denies,
            _period(provision),
            self._actors(provision, path),
            self._purposes(provision, path, denies=denies),
            self._actions(provision, path, denies=denies),
        )
        is_understood = len(self._problems) == known
        # Only the check of a new consent knows this exception: the problems of a stored one decide replays.
        exempts_staff = (
            parent.denies and not denies and any(each.startswith("Organization/") for each in parent.actors)
        )
        for name, own, inherited in (
            ("actor", rule.actors, frozenset() if exempts_staff and not self._allows_urls else parent.actors),
            ("purpose", rule.purposes, parent.purposes),
        ):
            if own and inherited and not own & inherited:
                reason = f"a nested provision applies only within its parent, which has no such {name}"
                self._refuse(f"{path}.{name}", reason, "Make the two provisions siblings")
        scope = rule._replace(actors=rule.actors or parent.actors, purposes=rule.purposes or parent.purposes)
        exceptions: list[_Rule] = []
        for number, nested in enumerate(provision.get("provision", [])):
            at = f"{path}.provision[{number}]"
            if "type" not in nested:
                self._refuse(f"{at}.type", "a nested provision needs a type", "Use deny or permit")
            nested_denies = nested["type"] == "deny" if "type" in nested else not denies
            exceptions += self._rules(nested, at, denies=nested_denies, parent=scope)
        if denies or is_understood:
            yield rule._replace(exceptions=tuple(exceptions))
        else:
            # The denials inside it still hold.
            yield rule._replace(denies=parent.denies, exceptions=tuple([each for each in exceptions if each.denies]))

    def _actors(self, provision: _Json, path: str) -> frozenset[str]:
        actors: set[str] = set()
        for number, actor in enumerate(provision.get("actor", [])):
            at, key = f"{path}.actor[{number}]", self._key(actor.get("reference", {}))
            self._check_modifiers(actor, at)
            if role := _source_role(actor.get("role", {})):
                self._refuse(f"{at}.role", f"the role {role} is not that of a recipient", "Use PRCP or IRCP")
                continue
            if not key or key.startswith(_GROUPS):
                advice = "Name each caller by a reference at this server, as in Practitioner/17"
                self._refuse(f"{at}.reference", "callers can't be compared with this actor", advice)
            # An actor who can't be identified is no reason to deny everybody else.
            actors.add(key or "unknown")
        return frozenset(actors)

    def _purposes(self, provision: _Json, path: str, *, denies: bool) -> frozenset[str]:
        codes = [each.get("code", "") for each in provision.get("purpose", [])]
        if not all(map(_PURPOSE.fullmatch, codes)):
            self._refuse(f"{path}.purpose", "no request has this purpose", "Use an HL7 purpose of use, as in TREAT")
            return frozenset()
        if denies and EMERGENCY in codes:
            self._refuse(f"{path}.purpose", "an emergency overrides every denial", f"Remove {EMERGENCY}")
        return _with_narrower({*codes})

    def _actions(self, provision: _Json, path: str, *, denies: bool) -> frozenset[str]:
        actions: set[str] = set()
        for number, action in enumerate(provision.get("action", [])):
            known = {_ACTIONS[each] for each in _codes(action) if each in _ACTIONS}
            if not known or (denies and "collect" in known):
                advice = "Use access, use, disclose or correct"
                self._refuse(f"{path}.action[{number}]", "this action is not checked", advice)
            actions |= known or {ACCESS}
        return frozenset(actions)

    def _key(self, reference: _Json) -> str:
        found = _REFERENCE.fullmatch(reference.get("reference", ""))
        return found[2] if found and (self._allows_urls or not found[1]) else ""

    def _check_modifiers(self, element: _Json, path: str) -> None:
        if "modifierExtension" in element:
            self._refuse(f"{path}.modifierExtension", "the meaning of this extension is unknown", "Remove it")

    def _refuse(self, path: str, reason: str, advice: str) -> None:
        self._problems.append(Problem(path, "not-supported", f"This consent can't be enforced: {reason}. {advice}."))


def _codes(concept: _Json) -> set[str]:
    return {each["code"] for each in concept.get("coding", []) if "code" in each}


def _source_role(role: _Json) -> str:
    """Return the code of a role that describes the records rather than their recipient, or an empty string."""
    for coding in role.get("coding", []):
        code, is_participation = coding.get("code", ""), coding.get("system", "").endswith("ParticipationType")
        if code in _SOURCE_ROLES or (is_participation and code not in _RECIPIENT_ROLES):
            return str(code)
    return ""


def _with_narrower(purposes: set[str]) -> frozenset[str]:
    return frozenset(purposes).union(*[_NARROWER_PURPOSES.get(each, "").split() for each in purposes])


def _period(provision: _Json) -> _Period:
    start, end = (provision.get("period", {}).get(name) for name in ("start", "end"))
    return _Period(_span_ms(start)[0] if start else None, _span_ms(end)[1] if end else None)


def _span_ms(text: str) -> tuple[int, int]:
    """Return the half-open range of a valid FHIR dateTime, in milliseconds since 1970. A date is in UTC."""
    if "T" in text:
        # A leap second counts as the one before.
        first, length_ms = datetime.fromisoformat(text.replace(":60", ":59")), 1 if "." in text else 1_000
    else:
        year, *rest = map(int, text.split("-"))
        months = rest[:1] or range(1, 13)
        first = datetime(year, months[0], rest[1] if rest[1:] else 1, tzinfo=UTC)
        length_ms = _DAY_MS * (1 if rest[1:] else sum(monthrange(year, month)[1] for month in months))
    first_ms = (first - _EPOCH) // timedelta(milliseconds=1)
    return first_ms, first_ms + length_ms
