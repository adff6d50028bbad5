"""`ropewalk clinical import --from`: the download of one patient's records from another FHIR server.

It asks for `$everything`, or else searches each type, and then reads the files and directory entries that the records
refer to. All of it waits in a temporary file, so a download that fails imports nothing.

Checked by: tests/systems/clinical/cli/test_remote.py
"""

import re
from collections.abc import Iterator
from hashlib import sha256
from http import HTTPStatus
from typing import IO, Final
from urllib.parse import quote, urlencode

import click
import msgspec

from ropewalk.cli import CommandClient, json_with
from ropewalk.systems.clinical.cli.import_sources import ANY_ID, id_at, without_foreign_merges
from ropewalk.systems.clinical.cli.options import FHIR, bundles
from ropewalk.systems.clinical.cli.remote import RemoteRefusal, RemoteServer, issues_in
from ropewalk.systems.clinical.cli.us_core import COMBINATIONS, any_status
from ropewalk.systems.clinical.fhir.codec import Resource, Unreadable, read, read_roughly, write
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.limits import FETCHED_PAGES_MAX, PAGE_DEFAULT
from ropewalk.systems.clinical.machine.ownership import SHARED
from ropewalk.systems.clinical.search.match_rules import Demographics, Grade, compare
from ropewalk.systems.clinical.site.links import references_of, relinked, urls_of
from ropewalk.systems.clinical.site.origins import has_same_content, last_imported, origins_of

_KEY: Final = re.compile(rf"(([A-Z][A-Za-z]+)/{ANY_ID.pattern})(?:/_history/.*)?")
_PATIENT_URL: Final = re.compile(rf"(.+)/Patient/({ANY_ID.pattern})(?:/\$everything)?/?")
_FOLLOWED: Final = SHARED | {"Binary", "Device"}
_LEFT_OUT: Final = frozenset(("AuditEvent", "Consent", "Subscription"))
"""The types that concern the other server itself. A Consent names that server's callers, and would deny all ours."""

_UNSUPPORTED: Final = (400, 403, 404, 405, 422, 501)
"""The statuses with which servers refuse an operation or search that they don't offer to this caller."""


class _Parameter(msgspec.Struct):
    name: str = ""


class _Searchable(msgspec.Struct):
    type: str
    searchParam: list[_Parameter] = []


class _Rest(msgspec.Struct):
    resource: list[_Searchable] = []


class _Capabilities(msgspec.Struct):
    rest: list[_Rest]


def base_and_patient(url: str) -> tuple[str, str]:
    """Split a patient's URL into the base URL and the id. Raises UsageError if it is another URL."""
    if not (found := _PATIENT_URL.fullmatch(url)):
        raise click.UsageError(
            "--from needs a patient's URL, as in https://south.example/fhir/Patient/17. "
            "`ropewalk clinical match` finds it."
        )
    return found[1], found[2]


def default_source(base: str) -> str:
    """Return a source name that differs for each base URL."""
    server = base.partition("://")[2]
    return f"{re.sub('[^A-Za-z0-9]+', '-', server)[:18].strip('-')}-{sha256(server.encode()).hexdigest()[:8]}"


class PatientDownload:
    """One patient's records at another server. `failures` are the parts that are missing."""

    def __init__(self, server: RemoteServer, id_: str, spool: IO[bytes]) -> None:
        self.patient = f"Patient/{id_}"
        self.failures: list[str] = []
        self.warnings: list[str] = []
        self._server = server
        self._spool = spool
        self._keys: set[str] = set()
        self._linked: set[str] = set()
        self._requested: set[str] = set()

    def run(self) -> None:
        """Download the records. Raises ClickException if the patient or a page can't be read."""
        self._add(bytes(self._server.request(quote(self.patient), msgspec.Raw)))
        if self.patient not in self._keys:
            raise click.ClickException(f"{self._server.base} did not answer with {self.patient}. Check --from.")
        if self._search(f"{quote(self.patient)}/$everything?_count={PAGE_DEFAULT}"):
            for type_ in self._searchable():
                self._search_type(type_)
        while missing := sorted(self._linked - self._keys - self._requested):
            self._requested.update(missing)
            if len(self._requested) > FETCHED_PAGES_MAX:
                raise click.ClickException(f"The records refer to more than {FETCHED_PAGES_MAX:,} further resources.")
            for key in missing:
                self._read(key)
        if count := sum(key.startswith("Consent/") for key in self._keys):
            self.warnings.append(
                f"Consents are not copied, and the patient has {count} there. Record their wishes here."
            )

    def records(self) -> Iterator[tuple[str, bytes]]:
        """Yield the URL and the JSON of each record."""
        self._spool.seek(0)
        for key, _, content in (line.rstrip().partition(b" ") for line in self._spool):
            yield f"{self._server.base}/{key.decode()}", content

    def delete_withdrawn(self, client: CommandClient, patient: str, source: str, *, replace: bool) -> int:
        """Delete a patient's copies whose original was deleted, and count them. Edited ones need `replace`."""
        fetched = {_local_key(each, source) for each in self._keys}
        copies = [
            f"{each['resourceType']}/{each['id']}"
            for each in local_records(client, f"{patient}/$everything")
            if each["id"].startswith(f"{source}.") and each["resourceType"] not in SHARED
        ]
        deleted = 0
        for copy in (each for each in copies if each not in fetched):
            history = [*local_records(client, f"{copy}/_history")]
            if (imported := last_imported(history)) is None:
                continue
            origin = origins_of(imported)[-1]
            if origin.record != f"{self._server.base}/{origin.key}" or copy != _local_key(origin.key, source):
                continue
            if not self._is_deleted(origin.key):
                self.warnings.append(
                    f"{copy} is no longer among the patient's records there. Check it, or delete it."
                )
            elif replace or has_same_content(history[0], imported):
                delete_version(client, history[0])
                deleted += 1
            else:
                self.failures.append(f"{copy} was deleted at its source, but edited here. Check it, and delete it.")
        return deleted

    def _is_deleted(self, key: str) -> bool:
        try:
            self._server.request(quote(key), msgspec.Raw)
        except RemoteRefusal as refusal:
            return refusal.status == HTTPStatus.GONE
        return False

    def _search_type(self, type_: str) -> None:
        """Add the records of a type. If a search by patient alone finds none, use those that US Core requires."""
        known = len(self._keys)
        refusal = self._search_by(type_, {})
        if (combination := COMBINATIONS.get(type_)) is None or len(self._keys) > known:
            self.failures += [refusal.message] if refusal else []
            return
        name, codes = combination.parameter, combination.codes
        refusals = {code: each for code in codes if (each := self._search_by(type_, {name: code}))}
        if len(refusals) == len(codes):
            self.failures += [refusal.message] if refusal else []
        elif refusal or len(self._keys) > known:
            for code, each in refusals.items():
                if code in combination.essential.split() or each.status == HTTPStatus.FORBIDDEN:
                    self.failures.append(f"{type_} with the {name} {code} is missing: {each.message}")
            if refusals or name == "category":
                searched = ", ".join(code for code in codes if code not in refusals)
                self.warnings.append(f"{type_} was searched by {name}, so only these were copied: {searched}.")

    def _search_by(self, type_: str, parameters: dict[str, str]) -> RemoteRefusal | None:
        """Add the patient's matching records, with any status if the server demands one. Return the first refusal."""
        query = {"patient": self.patient.partition("/")[2], **parameters}
        refusal = self._search(f"{type_}?{urlencode(query)}")
        if (
            refusal
            and refusal.status == HTTPStatus.BAD_REQUEST
            and (with_status := any_status(type_) | query) != query
        ):
            return self._search(f"{type_}?{urlencode(with_status, safe=',')}") and refusal
        return refusal

    def _search(self, path: str) -> RemoteRefusal | None:
        """Add all pages of a search. Return the refusal if the server does not support it."""
        tolerated: tuple[int, ...] = _UNSUPPORTED
        try:
            for page in self._server.pages(path):
                tolerated = ()
                for entry in page.entry:
                    if entry.resource:
                        self._add(bytes(entry.resource))
        except RemoteRefusal as refusal:
            if refusal.status not in tolerated:
                raise
            return refusal
        return None

    def _searchable(self) -> list[str]:
        listed = [each for rest in self._server.request("metadata", _Capabilities).rest for each in rest.resource]
        types = {each.type for each in listed if _Parameter("patient") in each.searchParam} & RESOURCES - _LEFT_OUT
        if not types:
            raise click.ClickException(f"{self._server.base} has neither $everything nor searches by patient.")
        return sorted(types)

    def _read(self, key: str) -> None:
        try:
            self._add(bytes(self._server.request(quote(key), msgspec.Raw)))
        except RemoteRefusal as refusal:
            # The import lists a missing target as a broken link.
            if refusal.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE):
                self.failures.append(refusal.message)

    def _add(self, content: bytes) -> None:
        base = self._server.base
        links = {
            it: _KEY.fullmatch(it.removeprefix(f"{base}/")) for it in (*references_of(content), *urls_of(content))
        }
        targets = {link: found[1] for link, found in links.items() if found and found[2] in RESOURCES}
        try:
            resource = read(relinked(content, targets), bytes_max=len(content))
        except Unreadable as error:
            self.failures.append(f"A record of {base} is invalid: {error}")
            return
        type_ = str(resource.get("resourceType"))
        key = f"{type_}/{resource.get('id', '')}"
        if type_ == "OperationOutcome":
            self.failures += issues_in(content, ("fatal", "error"))
            self.warnings += [each for each in issues_in(content, ("warning",)) if each not in self.warnings]
        elif not (found := _KEY.fullmatch(key)) or found[1] != key:
            self.failures.append(f"A record of {base} has no valid type and id.")
        elif type_ == "Binary" and "data" not in resource and key not in self._requested:
            # A bundle may leave out the data.
            self._linked.add(key)
        elif key not in self._keys:
            self._keys.add(key)
            if type_ not in _LEFT_OUT:
                self._linked.update(each for each in targets.values() if each.partition("/")[0] in _FOLLOWED)
                if isinstance(meta := resource.setdefault("meta", {}), dict):
                    meta.setdefault("source", f"{base}/{key}")
                without_foreign_merges(resource, lambda other: other in targets.values())
                self._spool.write(b"%b %b\n" % (key.encode(), write(resource)))


def check_merge(
    client: CommandClient, survivor: str, replaced: str, download: PatientDownload, *, is_verified: bool
) -> None:
    """Raise ClickException if the fetched patient is merged into another, or may not be the `survivor`."""
    survivors = _survivors_of(client, replaced)
    if survivor in (replaced, *survivors):
        return
    if survivors:
        raise click.ClickException(
            f"{replaced} is already merged into {survivors[0]}. Remove that Patient.link first. Nothing was imported."
        )
    _, content = next(download.records())
    if any(each.severity == "error" for each in check(read(content), "Patient")):
        raise click.ClickException("The fetched Patient is invalid. Import it without --link to see why.")
    local = client.content(f"/fhir/{survivor}", media=FHIR)
    match = compare(Demographics.of(read_roughly(local)), Demographics.of(read_roughly(content)))
    if not is_verified and (match is None or match.grade < Grade.CERTAIN):
        grade = f"only a {match.grade.name.lower()}" if match else "no"
        raise click.ClickException(
            f"The fetched patient is {grade} match for {survivor}. If you have verified that they are one person, "
            "add --same-person. Nothing was imported."
        )


def _survivors_of(client: CommandClient, patient: str) -> list[str]:
    """Return the patients of other sources into which an imported one is merged."""
    survivors = [
        f"Patient/{each['id']}"
        for each in local_records(client, f"Patient?link={patient}")
        if patient in _linked_as(each, "replaces")
    ]
    for each in local_records(client, f"Patient?_id={patient.partition('/')[2]}"):
        survivors += _linked_as(each, "replaced-by")
    return [each for each in survivors if not each.startswith(f"{patient.partition('.')[0]}.")]


def _linked_as(patient: Resource, type_: str) -> list[str]:
    return [each["other"].get("reference", "") for each in patient.get("link", ()) if each.get("type") == type_]


def merge_into(client: CommandClient, survivor: str, replaced: str) -> None:
    """Link a local patient to an imported one, whose records then count as theirs."""
    content, etag = client.tagged(f"/fhir/{survivor}", media=FHIR)
    patient, link = read(content), {"other": {"reference": replaced}, "type": "replaces"}
    if survivor != replaced and link not in patient.setdefault("link", []):
        patient["link"].append(link)
        entry = {
            "resource": msgspec.Raw(write(patient)),
            "request": {"method": "PUT", "url": survivor, "ifMatch": etag},
        }
        _transact(client, entry)


def delete_version(client: CommandClient, record: Resource) -> None:
    """Delete a local record. Raises Refusal if it has changed since this version."""
    key, etag = f"{record['resourceType']}/{record['id']}", f'W/"{record["meta"]["versionId"]}"'
    _transact(client, {"request": {"method": "DELETE", "url": key, "ifMatch": etag}})


def _transact(client: CommandClient, entry: Resource) -> None:
    client.post("/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}, json_with(type=str))


def local_records(client: CommandClient, path: str) -> Iterator[Resource]:
    """Yield the resources in all pages of a search or a history at this server."""
    for page in bundles(client, f"/fhir/{path}", warns=False):
        yield from (
            read_roughly(bytes(it.resource)) for it in page.entry if it.resource and it.search.mode != "outcome"
        )


def _local_key(key: str, source: str) -> str:
    type_, _, id_ = key.partition("/")
    return f"{type_}/{id_at(id_, source)}"
