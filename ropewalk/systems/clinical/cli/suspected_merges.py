"""`ropewalk clinical suspected-merges`: the patients to whom an unpacked summary may have added another person.

Each summary's patient is compared with the earlier versions of the record that it joined, and with earlier summaries.
The originals count too, since a summary doesn't replace a local patient or a newer one.

Checked by: tests/systems/clinical/test_unpack_patients.py
"""

from collections.abc import Iterator
from contextlib import nullcontext
from typing import Final, NamedTuple

import click

from ropewalk.cli import CommandClient, open_command_client, print_rows, say, spinner
from ropewalk.systems.clinical.cli.options import asked_by, bundles, terms
from ropewalk.systems.clinical.documents.documents import UNPACKED_KEY, unpacked_origin
from ropewalk.systems.clinical.documents.traits import Traits
from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly
from ropewalk.systems.clinical.limits import PAGE_MAX
from ropewalk.systems.clinical.site.resources import UNPACKED_FOR

_COLUMNS: Final = {name: name for name in ("patient", "grade", "differences", "document", "earlier")}
_DOCUMENTS_AT_ONCE: Final = 20
"""The documents on one page. Each may have a mebibyte."""


class _Description(NamedTuple):
    """What a version or a `document` said about a patient, when it was stored, and `where` to read it."""

    time: str
    document: str
    where: str
    traits: Traits


@click.command("suspected-merges")
@asked_by
def suspected_merges(*, who: str, why: str, url: str, as_json: bool) -> None:
    """List patients that --unpack may have merged with others.

    A row names a document, and an earlier version or document of its patient that differs from it. The grade is
    `probable` for another birth date or several differences, and otherwise `possible`. Nothing is changed. Patients
    whom a consent denies the caller are left out.
    """
    with (
        open_command_client(url, headers=terms(who, why)) as client,
        nullcontext() if as_json else spinner("reading the patients' histories"),
    ):
        patients = _descriptions(client)
    rows = [row for patient, each in sorted(patients.items()) for row in _rows(patient, each)]
    if rows or as_json:
        print_rows(
            _COLUMNS, rows, as_json=as_json, shown=lambda it: it | {"differences": ", ".join(it["differences"])}
        )
    else:
        say("No unpacked summary contradicts its patient's history.")


def _descriptions(client: CommandClient) -> dict[str, list[_Description]]:
    patients: dict[str, list[_Description]] = {}
    for version in _resources(client, f"/fhir/Patient/_history?_count={PAGE_MAX}"):
        key, meta, origin = f"Patient/{version['id']}", version["meta"], unpacked_origin(version)
        document, where = origin.record if origin else "", f"{key}/_history/{meta['versionId']}"
        patients.setdefault(key, []).append(_Description(meta["lastUpdated"], document, where, Traits.of(version)))
    for bundle in _resources(client, f"/fhir/Bundle?type=document&_count={_DOCUMENTS_AT_ONCE}"):
        key, meta = f"Bundle/{bundle['id']}", bundle["meta"]
        if not UNPACKED_KEY.fullmatch(key):
            continue
        entries = [each.get("resource", {}) for each in bundle.get("entry", ())]
        people = [Traits.of(each) for each in entries if each.get("resourceType") == "Patient"]
        for extension in [each for each in meta.get("extension", ()) if each.get("url") == UNPACKED_FOR]:
            known = patients.get(extension.get("valueReference", {}).get("reference"), [])
            joined = [it for it in people if any(it.shares_identifier(each.traits) for each in known)]
            # Of twins in one document, each has joined the record that it fits.
            closest = min(
                joined, key=lambda it: min(len(it.differences(each.traits)) for each in known), default=None
            )
            if closest and all(each.document != key for each in known):
                known.append(_Description(meta["lastUpdated"], key, key, closest))
    return patients


def _rows(patient: str, descriptions: list[_Description]) -> Iterator[Resource]:
    """Yield a row for each document that differs from something earlier, unless it repeats an earlier document."""
    ordered = sorted(descriptions, key=lambda each: each.time)
    for at, description in enumerate(ordered):
        earlier = ordered[:at]
        if not description.document or any(it.document and it.traits == description.traits for it in earlier):
            continue
        compared = [(description.traits.differences(each.traits), each.where) for each in earlier]
        differences, where = max(compared, key=lambda it: (_is_probable(it[0]), len(it[0])), default=([], ""))
        if differences:
            grade = "probable" if _is_probable(differences) else "possible"
            yield dict(zip(_COLUMNS, (patient, grade, differences, description.document, where), strict=True))


def _is_probable(differences: list[str]) -> bool:
    return "birthDate" in differences or len(differences) > 1


def _resources(client: CommandClient, path: str) -> Iterator[Resource]:
    for page in bundles(client, path):
        for entry in page.entry:
            if entry.resource and entry.search.mode != "outcome":
                yield read_roughly(bytes(entry.resource))
