"""The requests that store an import's resources, and their outcomes.

If a transaction is refused, its resources are sent individually, and only the invalid ones are skipped.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final, Literal, NamedTuple, NotRequired, TypedDict
from uuid import uuid4

import msgspec

from ropewalk.cli import UPLOAD_S, CommandClient, Denied, Refusal, json_with
from ropewalk.systems.clinical.cli.import_input import RESOURCE_KEY, UUID_URN, Upload
from ropewalk.systems.clinical.cli.options import NOTHING, Bundle, Resource
from ropewalk.systems.clinical.cli.remote import printable
from ropewalk.systems.clinical.fhir.codec import Unreadable, read, write
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.primitives import FORMATS
from ropewalk.systems.clinical.limits import BUNDLE_BYTES_MAX
from ropewalk.systems.clinical.machine.messages import OUTDATED
from ropewalk.systems.clinical.site.links import BundleLinks, relinked

CONDITIONAL_REFERENCE: Final = re.compile(rb'"reference"\s*:\s*"[A-Z][A-Za-z]+\?')
"""A conditional reference, as in Practitioner?identifier=17."""


class _Issue(TypedDict):
    diagnostics: str
    expression: NotRequired[list[str]]


class _Outcome(TypedDict):
    issue: list[_Issue]


class _Response(TypedDict):
    status: str
    location: NotRequired[str]
    outcome: NotRequired[_Outcome]


class _Entry(TypedDict):
    response: _Response


class _Answer(TypedDict):
    """The answer to a transaction or a batch."""

    resourceType: Literal["Bundle"]
    entry: NotRequired[list[_Entry]]


class UploadResult(NamedTuple):
    """The outcome of one upload.

    `stored` has the `fullUrl` and key of each resource that was loaded, and `accepted` the uploads that they were in.
    `parts` are the resources of a transaction that is too large. `is_early` means that a transaction refers to a
    resource that a later file may have.
    """

    stored: Sequence[tuple[str, str]] = ()
    accepted: Sequence[Upload] = ()
    refused: Sequence[str] = ()
    parts: Sequence[Upload] = ()
    is_early: bool = False
    older: int = 0
    """How many of the `stored` resources the server skipped, since it has a newer version."""
    warnings: Sequence[tuple[str, str]] = ()
    """The server's warnings about the stored resources, each after its place in the input."""


def upload_group(client: CommandClient, group: list[Upload], *, may_wait: bool) -> UploadResult:
    """Load one group, and return the outcome. With `may_wait`, a transaction may be left for later."""
    if group[0].kind:
        return _apply(client, group[0], may_wait=may_wait)
    faults = [_fault_of(each) for each in group]
    right = [each for each, fault in zip(group, faults, strict=True) if not fault]
    result = _load_right(client, right) if right else UploadResult()
    return result._replace(refused=[*result.refused, *filter(None, faults)])


def _apply(client: CommandClient, bundle: Upload, *, may_wait: bool) -> UploadResult:
    """Apply a transaction or a batch."""
    try:
        answer = client.post("/fhir", bundle.content, _Answer, within_s=UPLOAD_S)
    except Denied:
        raise
    except Refusal as error:
        status = error.problem.get("status")
        if status == HTTPStatus.PRECONDITION_FAILED and may_wait and CONDITIONAL_REFERENCE.search(bundle.content):
            return UploadResult(is_early=True)
        parts = _parts(bytes(bundle.content)) if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE else []
        return UploadResult(
            refused=[] if parts else [f"{bundle.where}: {error.message}"],
            parts=[each._replace(where=f"{bundle.where}: {each.where}", number=bundle.number) for each in parts],
        )
    entries = msgspec.json.decode(bundle.content, type=Bundle).entry
    each = [Upload(f"{bundle.where}: Bundle.entry[{at}]", NOTHING, url=one.fullUrl) for at, one in enumerate(entries)]
    return _result_of(answer, each)._replace(accepted=[bundle])


def _load_right(client: CommandClient, group: list[Upload]) -> UploadResult:
    """Load resources in one transaction or, if that is refused, individually."""
    if len(group) == 1 and len(group[0].content) > BUNDLE_BYTES_MAX // 2:
        return _load_large(client, group[0])
    message = ""
    for kind in ("transaction", "batch"):
        try:
            return _result_of(_post(client, group, kind), group)
        except Denied:
            raise
        except Refusal as refusal:
            message = refusal.message
    if len(group) == 1:
        return UploadResult(refused=[f"{group[0].where}: {message}"])
    results = [_load_right(client, [each]) for each in group]
    return UploadResult(
        [each for result in results for each in result.stored],
        [each for result in results for each in result.accepted],
        [each for result in results for each in result.refused],
        older=sum(result.older for result in results),
        warnings=[each for result in results for each in result.warnings],
    )


def _load_large(client: CommandClient, sent: Upload) -> UploadResult:
    """Load a resource that may not fit into a bundle, such as a large Binary."""
    sent = with_id(sent)
    key = min(sent.names, default="")
    try:
        answer = client.put(f"/fhir/{key}", sent.content, json_with(resourceType=str), within_s=UPLOAD_S)
    except Denied:
        raise
    except Refusal as refusal:
        return UploadResult(refused=[f"{sent.where}: {refusal.message}"])
    return UploadResult([(sent.url, key)], [sent], older=answer["resourceType"] == "OperationOutcome")


def with_id(sent: Upload) -> Upload:
    """Return a resource with a new id if it has none. One that can't be parsed is returned unchanged."""
    with suppress(Unreadable, KeyError):
        if not sent.names:
            resource = {"id": str(uuid4()), **read(bytes(sent.content))}
            names = frozenset((f"{resource['resourceType']}/{resource['id']}",))
            return sent._replace(content=msgspec.Raw(write(resource)), names=names)
    return sent


def _parts(transaction: bytes) -> list[Upload]:
    """Split a transaction that is too large for the server into its resources, to be sent in several.

    New resources get their ids from their URNs, so that references still resolve. Return an empty list if an entry is
    not a plain write, or if a new resource has another server's URL: its id might belong to another resource here.
    """
    keys, links = list[str](), BundleLinks()
    entries = msgspec.json.decode(transaction, type=Bundle).entry
    for entry in entries:
        request = entry.request
        type_, _, id_ = request.url.partition("/")
        is_conditional = request.ifNoneExist or request.ifNoneMatch or request.ifMatch or "?" in request.url
        new = UUID_URN.fullmatch(entry.fullUrl or f"urn:uuid:{uuid4()}") if request.method == "POST" else None
        if not entry.resource or is_conditional or (new is None and request.method != "PUT"):
            return []
        keys.append(f"{type_}/{id_ if new is None else new[1]}")
        if entry.fullUrl:
            links.add(entry.fullUrl, keys[-1])

    parts = []
    for number, (entry, key) in enumerate(zip(entries, keys, strict=True)):
        try:
            resource = read(relinked(bytes(entry.resource), links.seen_from(entry.fullUrl)))
        except Unreadable:
            return []
        content = msgspec.Raw(write({**resource, "id": key.partition("/")[2]}))
        parts.append(Upload(f"Bundle.entry[{number}]", content, names=frozenset((key,)), url=entry.fullUrl))
    return parts


def _post(client: CommandClient, group: Sequence[Upload], kind: str) -> _Answer:
    entries = [{"resource": each.content, "request": _request(each)} for each in group]
    body = {"resourceType": "Bundle", "type": kind, "entry": entries}
    return client.post("/fhir", body, _Answer, within_s=UPLOAD_S)


def _request(sent: Upload) -> dict[str, str]:
    found = msgspec.json.decode(sent.content, type=Resource)
    if found.id:
        return {
            "method": "PUT",
            "url": f"{found.resourceType}/{found.id}",
            **({"ifNoneMatch": "*"} if sent.is_new else {}),
        }
    return {"method": "POST", "url": found.resourceType}


def _fault_of(sent: Upload) -> str:
    """Return why a resource can't be sent at all, or an empty string. The server does the full validation."""
    try:
        found = msgspec.json.decode(sent.content, type=Resource)
    except msgspec.DecodeError as error:
        try:
            read(bytes(sent.content))
        except Unreadable as place:
            return f"{sent.where}: {place}"
        return f"{sent.where} is not a resource: {error}"
    if found.resourceType not in RESOURCES:
        return f"{sent.where}: FHIR R4 has no resource type {found.resourceType!r}."
    is_id, use = FORMATS["id"]
    if found.id and not is_id(found.id):
        return (
            f"{sent.where}: {found.resourceType}.id Invalid id {found.id!r}. Use {use}. --source NAME takes any id."
        )
    return ""


def _result_of(answer: _Answer, group: Sequence[Upload]) -> UploadResult:
    """Return the outcome of a bundle's entries from its response."""
    stored, accepted, refused = list[tuple[str, str]](), list[Upload](), list[str]()
    warnings = list[tuple[str, str]]()
    for sent, entry in zip(group, answer.get("entry", []), strict=False):
        response = entry["response"]
        issues = response["outcome"]["issue"] if "outcome" in response else []
        told = [" ".join((*issue.get("expression", []), issue["diagnostics"])) for issue in issues]
        if response["status"] < "3":
            key = RESOURCE_KEY.search(response.get("location", "").partition("/_history/")[0])
            stored.append((sent.url, key[0] if key else min(sent.names, default="")))
            accepted.append(sent)
            warnings += [(sent.where, printable(each)) for each in told]
            continue
        if sent.is_new and response["status"].startswith(f"{HTTPStatus.PRECONDITION_FAILED:d}"):
            told = ["Another writer created it during this import. Run the import again."]
        refused.append(f"{sent.where}: {' '.join(told) or response['status']}")
    older = sum(each["response"]["status"].startswith(f"{OUTDATED:d}") for each in answer.get("entry", []))
    return UploadResult(stored, accepted, refused, older=older, warnings=warnings)
