"""A document Bundle, such as a patient summary, as separate records: their ids, identifiers and links.

The ids in a document are its author's, and mean nothing here. New ids are derived from its content.

Promise:    no relative link of an unpacked record leads to a local record by a coincidence of ids.
Checked by: tests/systems/clinical/test_unpack.py
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.core import checksum
from ropewalk.systems.clinical.documents.traits import Traits
from ropewalk.systems.clinical.fhir.codec import Resource, read, read_roughly, write
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.site.links import references_of, relinked, urls_of
from ropewalk.systems.clinical.site.origins import Age, Origin, content_checksum, origins_of
from ropewalk.systems.clinical.site.outcomes import Refused, refused
from ropewalk.systems.clinical.site.resources import UNPACKED_FOR, first_ms, last_ms

UNPACKED_KEY: Final = re.compile("Bundle/document-[0-9a-f]{32}")
"""The key of the original of an unpacked document."""

_RECORD_KEY: Final = re.compile("[A-Za-z]+/(document-[0-9a-f]{32})-[0-9]+")

_LEFT_INSIDE: Final = frozenset(("AuditEvent", "Bundle", "Consent", "Parameters", "Subscription"))
"""The types that are not unpacked: they would instruct this server, pose as its trail, or have links of their own."""

_NO_CHART: Final = " A record about that patient is in no chart here. Correct its link, so that consents cover it."

_RESTFUL: Final = re.compile(r"(https?://.+/)?([A-Z][A-Za-z]+)/[^/?]+")


def document_id(bundle: Resource) -> str:
    """Return the id of a document's original, from its content as it was sent."""
    # A server that has passed the document on has set these two.
    content = read_roughly(write({name: each for name, each in bundle.items() if name not in ("id", "meta")}))
    return f"document-{checksum(msgspec.json.encode(content, order='sorted', enc_hook=str)).hex()}"


def original_of(key: str) -> str:
    """Return the key of the document that has created a record, or an empty string."""
    parts = _RECORD_KEY.fullmatch(key)
    return f"Bundle/{parts[1]}" if parts else ""


def unpacked_origin(resource: Resource) -> Origin | None:
    """Return the origin of a record that is as a document has left it, or None for any other."""
    for origin in origins_of(resource)[-1:]:
        if UNPACKED_KEY.fullmatch(origin.record) and origin.checksum == content_checksum(resource):
            return origin
    return None


class DocumentBundle:
    """A valid Bundle that is to be unpacked. Raises Refused if it is no document.

    `key` is that of its original, and `time` says when it was made. `resources` are those to unpack, by the index of
    their entry. `warnings` are for its sender. So are `doubts`, which are about who its patients are.
    """

    def __init__(self, bundle: Resource, id_: str) -> None:
        if bundle.get("type") != "document":
            raise _invalid("type", "Only a Bundle of the type document can be unpacked.")
        self.bundle = bundle
        self._entries: list[Resource] = bundle.get("entry", [])
        resources = {number: each["resource"] for number, each in enumerate(self._entries) if "resource" in each}
        if resources.get(0, {}).get("resourceType") != "Composition":
            raise _invalid("entry[0]", "A document must begin with its Composition.")
        self._id = id_
        self.key = f"Bundle/{self._id}"
        self.time: str = bundle.get("timestamp") or resources[0].get("date", "")
        self.resources = {number: it for number, it in resources.items() if it["resourceType"] not in _LEFT_INSIDE}
        self.warnings = {
            f"Bundle.entry[{number}] stays only in the original: no {each['resourceType']} is unpacked."
            for number, each in resources.items()
            if number not in self.resources
        }
        self.doubts: list[str] = []
        repeats = _repeated_patients(resources)
        for number, first in repeats.items():
            self.warnings.add(
                f"Bundle.entry[{number}] stays only in the original: it is the patient of entry {first}."
            )
            del self.resources[number]
        self._uses = Counter(
            (it["resourceType"], name) for it in self.resources.values() for name in identifiers_in(it)
        )
        self._by_url: dict[str, int] = {}
        self._by_id: dict[str, set[int]] = {}
        for number, resource in resources.items():
            url, target = self._entries[number].get("fullUrl"), repeats.get(number, number)
            if url and self._by_url.setdefault(url, target) != target:
                raise _invalid(f"entry[{number}].fullUrl", "Two entries have this fullUrl. Keep one version.")
            id_ = resource.get("id") or (url or "").removeprefix("urn:uuid:")
            self._by_id.setdefault(f"{resource['resourceType']}/{id_}", set()).add(target)

    def original(self, patients: Sequence[str]) -> Resource:
        """Return the Bundle as it is stored: with its new id, and its local patients in `meta`."""
        meta = self.bundle.get("meta", {})
        references = [{"reference": each} for each in patients] or [{"display": "no patient"}]
        extensions = [each for each in meta.get("extension", ()) if each.get("url") != UNPACKED_FOR]
        extensions += [{"url": UNPACKED_FOR, "valueReference": each} for each in references]
        return self.bundle | {"id": self._id, "meta": meta | {"extension": extensions}}

    @property
    def age(self) -> Age:
        """How current its entries are: the end of the care that it covers, and then the time when it was made.

        A summary of an old visit may be made today. Two summaries of one visit differ only by the second time.
        """
        made_ms = first_ms(self.time)
        periods = [each["period"] for each in self.resources[0].get("event", ()) if "period" in each]
        ends_ms = [last_ms(each.get("end", "")) for each in periods]
        if made_ms is None or not ends_ms:
            return Age(made_ms, made_ms)
        return Age(min(made_ms, max(made_ms if each is None else each for each in ends_ms)), made_ms)

    @property
    def url(self) -> str:
        """The `fullUrl` of the Composition, or an empty string."""
        return str(self._entries[0].get("fullUrl", ""))

    @property
    def base(self) -> str:
        """The URL of the Composition's server, or an empty string."""
        return self._base(0)

    @property
    def subject(self) -> int | None:
        """The Patient entry that the Composition is about, or else the only one."""
        patients = [number for number, each in self.resources.items() if each["resourceType"] == "Patient"]
        stated = self.linked(0, self.resources[0].get("subject", {}))
        if stated is None and len(patients) == 1:
            return patients[0]
        return stated if stated in patients else None

    def linked(self, number: int, reference: Resource) -> int | None:
        """Return the entry that a Reference in the entry `number` leads to, if any."""
        given = reference.get("reference")
        if not isinstance(given, str):
            return None
        link = given.partition("#")[0].partition("/_history/")[0]
        return self._target(link, self._base(number) if _is_relative(link) else "")

    def new_key(self, number: int) -> str:
        """Return the key that an entry gets if it is no known record."""
        return f"{self._entries[number]['resource']['resourceType']}/{self._id}-{number}"

    def identifiers(self, number: int) -> list[tuple[str, str]]:
        """Return an entry's identifiers, except those that it shares, as the results of one order may."""
        resource = self.resources[number]
        return [each for each in identifiers_in(resource) if self._uses[resource["resourceType"], each] == 1]

    def shared_identifiers(self, number: int) -> list[tuple[str, str]]:
        """Return the identifiers that an entry shares with another of its type."""
        return sorted({*identifiers_in(self.resources[number])}.difference(self.identifiers(number)))

    def record(self, number: int, keys: Mapping[int, str]) -> Resource:
        """Return an entry's resource with local links. `keys` are those of the entries that are known records."""
        content = write(self.resources[number])
        references = references_of(content)
        base, resource = self._base(number), self.resources[number]
        subject = resource.get("subject") or resource.get("patient")
        subject = subject if isinstance(subject, dict) else None
        if subject is not None and subject.keys().isdisjoint(("reference", "identifier")):
            self.warnings.add(f"Bundle.entry[{number}] has no link to its subject, and so is in no chart here.")
        renamed = {}
        for given in (*references, *urls_of(content)):
            link = given.partition("#")[0].partition("/_history/")[0]
            is_relative = _is_relative(link)
            target = self._target(link, base if is_relative else "")
            if target is not None:
                renamed[link] = keys.get(target) or self.new_key(target)
                continue
            if is_relative:
                nowhere = f"{link.partition('/')[0]}/{self._id}-{checksum(link.encode()).hex()[:16]}"
                renamed[link] = base + link if base else nowhere
            if is_relative or (link and given in references):
                is_subject = subject is not None and given == subject.get("reference")
                consequence = _NO_CHART if is_subject or (is_relative and link.startswith("Patient/")) else ""
                self.warnings.add(f"The link {link[:200]} leads to no entry of the document.{consequence}")
        content = relinked(content, renamed)
        record = read(content, bytes_max=len(content))
        if record["resourceType"] == "Patient":
            for each in record.get("link", ()):
                # No source may merge our patients.
                if each.get("type") in ("replaces", "replaced-by"):
                    self.warnings.add(f"Bundle.entry[{number}] merges patients. Its link became seealso here.")
                each["type"] = "seealso"
        return record | {"id": (keys.get(number) or self.new_key(number)).partition("/")[2]}

    def _base(self, number: int) -> str:
        """Return the URL of an entry's server, or an empty string."""
        own_url = _RESTFUL.fullmatch(self._entries[number].get("fullUrl", ""))
        return (own_url and own_url[1]) or ""

    def _target(self, link: str, base: str) -> int | None:
        """Return the entry that a link names, from an entry of the server `base`, or of none."""
        if base + link in self._by_url:
            return self._by_url[base + link]
        # Many documents have URNs as their `fullUrl`, and still link by type and id.
        numbers = [*self._by_id.get(link, ())]
        if base:
            numbers = [each for each in numbers if not self._entries[each].get("fullUrl", "").startswith("http")]
        return numbers[0] if len(numbers) == 1 else None


def _is_relative(link: str) -> bool:
    parts = _RESTFUL.fullmatch(link)
    return parts is not None and not parts[1] and parts[2] in RESOURCES


def _repeated_patients(resources: Mapping[int, Resource]) -> dict[int, int]:
    """Return the first entry for each later Patient with the same identifiers, birth date, names and traits."""
    firsts: dict[bytes, int] = {}
    repeats = {}
    for number, resource in resources.items():
        if resource["resourceType"] != "Patient" or not identifiers_in(resource):
            continue
        # Twins may have no identifier but their family's.
        names = [(each.get("family"), each.get("given"), each.get("text")) for each in resource.get("name", ())]
        person = msgspec.json.encode((identifiers_in(resource), resource.get("birthDate"), names))
        first = firsts.setdefault(person, number)
        if first != number and not Traits.of(resource).differences(Traits.of(resources[first])):
            repeats[number] = first
    return repeats


def identifiers_in(resource: Resource) -> list[tuple[str, str]]:
    """Return the system and value of each identifier that has both."""
    given = resource.get("identifier", [])
    identifiers = given if isinstance(given, list) else [given]
    return sorted({(each["system"], each["value"]) for each in identifiers if "system" in each and "value" in each})


def _invalid(element: str, text: str) -> Refused:
    return refused(HTTPStatus.UNPROCESSABLE_ENTITY, text, expression=f"Bundle.{element}")
