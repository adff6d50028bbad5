"""The links between the files of an import: their resolution, and the report of those that lead nowhere.

    Practitioner?identifier=17      is looked up on the server
    urn:uuid:…                      is the entry with that `fullUrl` in any file, or the resource with that id
    Patient/17                      stays. At the end, the server is asked for the targets that no file had

Checked by: tests/systems/clinical/cli/test_import_links.py
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec

from ropewalk.cli import UPLOAD_S, CommandClient, Denied, Refusal, json_with
from ropewalk.systems.clinical.cli.options import FHIR, Bundle, Resource
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.site.links import is_conditional, references_of, relinked, urls_of

_RELATIVE: Final = re.compile(r"(([A-Z][A-Za-z]+)/[A-Za-z0-9.-]{1,64})(?:/_history/.*)?")
_WITH_FILES: Final = re.compile(rb'"resourceType"\s*:\s*"(?:DocumentReference|DiagnosticReport|Media)"')
_UUID: Final = "urn:uuid:"
_UUID_CHARS: Final = 36
_MISSING: Final = (f"{HTTPStatus.NOT_FOUND:d}", f"{HTTPStatus.GONE:d}")
_CHECKED_TOGETHER: Final = 200
_STATUSES: Final = json_with(entry=[json_with(response=json_with(status=str))])


class BrokenLink(msgspec.Struct, frozen=True):
    """A link that leads nowhere, and the place in the input that has it.

    `is_permanent` means that it will not hold even if its target is loaded later, since it doesn't name an id.
    """

    where: str
    link: str
    reason: str
    is_permanent: bool


class Linked(NamedTuple):
    """JSON with its links resolved where possible. `failures` has the others, each with the reason.

    `targets` are the keys of the resources that it links to.
    """

    content: bytes
    failures: Mapping[str, str]
    targets: Sequence[str]


class LinkResolver:
    """The links of one import, and what is known of their targets."""

    def __init__(self, client: CommandClient) -> None:
        self._client = client
        self._keys: dict[str, str] = {}
        """The target of each URN and conditional reference that is known."""
        self._failures: dict[str, str] = {}
        self._stored: set[str] = set()
        self._expected: dict[str, str] = {}
        """The keys that were linked to and are not known to be stored, each with the first place that did."""
        self._unresolved: dict[str, Mapping[str, str]] = {}

    def declare(self, key: str, url: str) -> None:
        """Record that the input has the resource `key`, with this `fullUrl` or none."""
        if url.startswith("urn:"):
            self._keys[url] = key
        if len(id_ := key.partition("/")[2].rpartition(".")[2]) == _UUID_CHARS:
            self._keys.setdefault(_UUID + id_, key)

    def note_stored(self, key: str, url: str) -> None:
        """Record that the server has the resource `key`, which had this `fullUrl` or none."""
        if key:
            self._stored.add(key)
            self._expected.pop(key, None)
            if url.startswith("urn:"):
                self._keys[url] = key

    def is_stored(self, key: str) -> bool:
        """Return True if this import has stored the resource `key`."""
        return key in self._stored

    def expect(self, where: str, targets: Iterable[str]) -> None:
        """Record that a stored resource links to `targets`, so that missing ones can be reported later."""
        for key in targets:
            if key not in self._stored:
                self._expected.setdefault(key, where)

    def forget_failures(self) -> None:
        """Look up conditional references again that had no match, since more has been loaded."""
        self._failures.clear()

    def resolve(self, content: bytes, *, kind: str) -> Linked:
        """Resolve the links of a resource, or of a bundle of the type `kind` that is to be applied."""
        if not kind and b'"Bundle"' in content and _type_of(content) == "Bundle":
            # The links in a document or message are to its own entries.
            return Linked(content, {}, ())
        internal = _internal_links(content) if kind else set()
        renamed, failures, targets = dict[str, str](), dict[str, str](), list[str]()
        urls = [each for each in urls_of(content) if each.startswith((_UUID, "Binary/"))]
        for link in (*references_of(content), *urls):
            if link in internal:
                continue
            if (found := _RELATIVE.fullmatch(link)) and found[2] in RESOURCES:
                targets.append(found[1])
            elif link.startswith("urn:") or (is_conditional(link) and kind != "transaction"):
                if key := self._key_of(link):
                    renamed[link] = key
                # Outside attachments, a URN in a URL usually names something else, such as a code system.
                elif link not in urls or _WITH_FILES.search(content):
                    failures[link] = self._failures.get(link, "names no entry or resource of these files.")
        return Linked(relinked(content, renamed) if renamed else content, failures, [*targets, *renamed.values()])

    def report(self, where: str, failures: Mapping[str, str]) -> None:
        """Record the unresolved links of the resource at the input location `where`."""
        if failures or where in self._unresolved:
            self._unresolved[where] = failures

    def reported(self, where: str) -> Mapping[str, str]:
        """Return the unresolved links of the resource at the input location `where`."""
        return self._unresolved.get(where, {})

    def broken(self) -> list[BrokenLink]:
        """Return the links that lead nowhere. A missing resource is listed once, with the first link to it."""
        broken = [
            BrokenLink(where, link, reason, is_permanent=True)
            for where, failures in self._unresolved.items()
            for link, reason in failures.items()
        ]
        keys, reason = [*self._expected], "leads to a resource that neither these files nor the server have."
        for start in range(0, len(keys), _CHECKED_TOGETHER):
            some = keys[start : start + _CHECKED_TOGETHER]
            entries = [{"request": {"method": "GET", "url": f"{key}?_elements=id"}} for key in some]
            batch = {"resourceType": "Bundle", "type": "batch", "entry": entries}
            answer = self._client.post("/fhir", batch, _STATUSES, within_s=UPLOAD_S)
            broken += [
                BrokenLink(self._expected[key], key, reason, is_permanent=False)
                for key, entry in zip(some, answer["entry"], strict=True)
                if entry["response"]["status"].startswith(_MISSING)
            ]
        return broken

    def _key_of(self, link: str) -> str:
        if is_conditional(link) and link not in self._keys and link not in self._failures:
            self._search(link)
        return self._keys.get(link, "")

    def _search(self, reference: str) -> None:
        type_, _, query = reference.partition("?")
        if type_ not in RESOURCES or not re.search("=[^&]", query) or not query.isprintable():
            self._failures[reference] = "is not a valid search."
            return
        path = f"/fhir/{type_}?{query.replace('#', '%23')}&_count=2&_elements=id&_total=none"
        try:
            page = msgspec.json.decode(self._client.content(path, media=FHIR), type=Bundle)
        except Denied:
            raise
        except Refusal as refusal:
            self._failures[reference] = f"can't be looked up: {refusal.message}"
            return
        ids = [
            msgspec.json.decode(each.resource, type=Resource).id for each in page.entry if each.search.mode == "match"
        ]
        if page.is_suppressed and not ids:
            self._failures[reference] = "can't be looked up: a consent denies the caller access."
        elif len(ids) == 1:
            self._keys[reference] = f"{type_}/{ids[0]}"
            self._stored.add(self._keys[reference])
        else:
            self._failures[reference] = "matches several resources." if ids else "matches no resource."


def _type_of(content: bytes) -> str:
    try:
        return msgspec.json.decode(content, type=Resource).resourceType
    except msgspec.DecodeError:
        return ""


def _internal_links(bundle: bytes) -> set[str]:
    """Return the URLs and Type/ids by which the entries of a bundle can link to each other."""
    urls = {entry.fullUrl for entry in msgspec.json.decode(bundle, type=Bundle).entry}
    return urls | {"/".join(url.split("/")[-2:]) for url in urls}
