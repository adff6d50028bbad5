"""The rights of a verified caller in FHIR, from its roles, its SMART scopes and its limit to one patient.

    patient/Observation.rs    read and search the observations of the token's patient
    user/*.cruds              create, read, update, delete and search every type
    system/*.read             SMART 1: `read` is `rs`, `write` is `cud`, and `*` is both

A token with such scopes can do only what they grant. A scope with a query, or one that is malformed, grants nothing.
A token needs a scope for everything, and also a role for writes, unless `fhir_needs` says otherwise.

Checked by: tests/systems/clinical/test_access.py
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from ropewalk.access import EMERGENCY, AccessFolder, Caller, may_not
from ropewalk.systems.clinical.machine.consents import UNNAMED, key_in

SCOPE_PREFIXES: Final = ("patient/", "user/", "system/")
ANY_TYPE: Final = "*"

_SCOPE: Final = re.compile(r"(patient|user|system)/(\*|[A-Z][A-Za-z]+)\.(read|write|\*|c?r?u?d?s?)")
_VERSION_1: Final = {"read": "rs", "write": "cud", "*": "cruds"}
_VERBS: Final = {"c": "create", "r": "read", "u": "update", "d": "delete", "s": "search"}


class Rights:
    """A caller's rights. `who` is the person that it stands for, and `patient` and `purpose` are its limits.

    Each may be empty.
    """

    def __init__(self, caller: Caller, access: AccessFolder | None = None) -> None:
        self.caller = caller
        self.who = key_in(caller.acts_as)
        self.purpose = caller.only.get("purpose", "")
        limit = caller.only.get("patient")
        self.patient = "" if limit is None else f"Patient/{limit.removeprefix('Patient/')}"
        self._scopes = _granted(caller.scopes, has_patient=limit is not None)
        if self._scopes and not caller.acts_as:
            # A backend service has no user, and a patient's app need not ask who its user is.
            self.who = UNNAMED + caller.name
        oidc = None if access is None else access.settings.oidc
        needs = (oidc and oidc.fhir_needs) or "scope_and_role"
        if self._scopes is None and caller.name.startswith("jwt:") and needs != "scope_or_role":
            self._scopes = {}
        self._writes_need_role = self._scopes is None or needs == "scope_and_role" or caller.may("read")
        if not self.patient:
            # Patients and their relatives don't see everything, even if nobody has limited them.
            if self.who.startswith("Patient/"):
                self.patient = self.who
            elif self.who.startswith("RelatedPerson/"):
                self._scopes = {}

    @property
    def states_purpose(self) -> bool:
        """True if the purpose of use comes from a grant or a trusted proxy, not from the caller itself."""
        return bool(self.purpose) or self.caller.name.startswith("proxy:")

    def check_any(self) -> None:
        """Raise Problem (403) if the caller may do nothing with any type."""
        if self._scopes != {}:
            return
        if self.who.startswith("RelatedPerson/") and not self.patient:
            raise may_not(f"{self.who} needs a limit to one patient. Grant {self.caller.name} `--only patient=ID`.")
        raise may_not(
            f"{self.caller.name} needs a SMART scope without a query, such as user/*.rs. If the provider has no such "
            "scopes, set `fhir_needs` in [oidc]."
        )

    def may(self, type_: str, interaction: str) -> bool:
        """Return True if the caller may do this with a type. `interaction` is one of SMART's letters `cruds`."""
        return not self._missing(type_, interaction)

    def sees(self, key: str) -> bool:
        """Return True if the caller may read or search resources of the type that a key begins with."""
        type_ = key.partition("/")[0]
        return self.may(type_, "r") or self.may(type_, "s")

    def check(self, type_: str, interaction: str) -> None:
        """Raise Problem (403) unless the caller may do this with a type."""
        if missing := self._missing(type_, interaction):
            named = "all types" if type_ == ANY_TYPE else type_[:100]
            raise may_not(f"{self.caller.name} may not {_VERBS[interaction]} {named}. That needs {missing}.")

    def check_emergency(self) -> None:
        """Raise Problem (403) unless the caller may override consents."""
        if EMERGENCY not in self.caller.roles:
            raise may_not(f"Emergency access needs the role {EMERGENCY}, which {self.caller.name} doesn't have.")

    def _missing(self, type_: str, interaction: str) -> str:
        caller, scopes = self.caller, self._scopes
        if scopes is not None and interaction not in scopes.get(type_, "") + scopes.get(ANY_TYPE, ""):
            level = "patient" if self.patient else "user"
            return f"a scope without a query, such as {level}/{type_[:100]}.{interaction}"
        if interaction in "cud" and not caller.may("write") and self._writes_need_role:
            has_no_role = scopes is not None and not caller.may("read")
            return "the role client or operator" + (', or `fhir_needs = "scope"` in [oidc]' if has_no_role else "")
        if interaction in "rs" and type_ == "AuditEvent" and (self.patient or not caller.may("audit")):
            return "the role auditor, and no limit to a patient"
        return ""


@lru_cache(maxsize=256)
def _granted(scopes: tuple[str, ...], *, has_patient: bool) -> Mapping[str, str] | None:
    """Return the permitted interactions by type, or None if no scope is one of SMART's for resources."""
    if not any(each.startswith(SCOPE_PREFIXES) for each in scopes):
        return None
    granted: dict[str, str] = {}
    for level, type_, letters in (found.groups() for found in map(_SCOPE.fullmatch, scopes) if found):
        if has_patient or level != "patient":
            granted[type_] = granted.get(type_, "") + _VERSION_1.get(letters, letters)
    return granted
