"""The input of an import, as single resources and as bundles to apply.

A file is a bundle, a single resource, or NDJSON with one of these per line, and may be gzipped.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from uuid import NAMESPACE_URL, uuid5

import msgspec

from ropewalk.cli import say
from ropewalk.systems.clinical.cli.import_deletions import Deletion
from ropewalk.systems.clinical.cli.import_documents import is_packed_document
from ropewalk.systems.clinical.cli.import_remote import PatientDownload
from ropewalk.systems.clinical.cli.import_sources import ANY_ID, id_at, of_source
from ropewalk.systems.clinical.cli.options import Bundle, Entry, Resource, Versioned, text_in
from ropewalk.systems.clinical.cli.remote import printable
from ropewalk.systems.clinical.fhir.codec import Unreadable, read, read_roughly, write
from ropewalk.systems.clinical.fhir.validation import check as validate
from ropewalk.systems.clinical.fhir.validation import without_resources
from ropewalk.systems.clinical.machine.versions import is_version_id
from ropewalk.systems.clinical.site.ignored import MAY_HAVE_IGNORED, ignored_in
from ropewalk.systems.clinical.site.links import BundleLinks, relinked
from ropewalk.systems.clinical.site.origins import Age, Origin
from ropewalk.systems.clinical.site.resources import first_ms

RESOURCE_KEY: Final = re.compile("[A-Z][A-Za-z]+/[A-Za-z0-9.-]{1,64}$")
UUID_URN: Final = re.compile("urn:uuid:([0-9A-Fa-f-]{36})")
REPLACING_METHODS: Final = frozenset(("PUT", "PATCH", "DELETE"))


class Upload(NamedTuple):
    """A resource to upload, or a bundle of the type `kind` to apply, and its location in the input file.

    `names` are the resources that it may replace, as Type/id, and `number` is its place in the input. `url` is the
    `fullUrl` of a bundle's entry. `targets` are the resources that it links to, and `failures` the unresolved links.
    `is_new` means that it must replace nothing.
    """

    where: str
    content: msgspec.Raw
    kind: str = ""
    names: frozenset[str] = frozenset()
    url: str = ""
    file: int = 0
    number: int = 0
    targets: Sequence[str] = ()
    failures: Mapping[str, str] = {}
    is_new: bool = False


class _LeftOut(NamedTuple):
    """The parts of the input's bundles that are no resources: `warnings`, and `deletions` by their records."""

    warnings: dict[str, None]
    deletions: dict[str, Deletion]


def name_and_age(sent: Upload) -> tuple[str, Age]:
    """Return a resource's name, as Type/id, and its age. The name is empty if it has no id."""
    try:
        found = msgspec.json.decode(sent.content, type=Resource)
    except msgspec.DecodeError:
        return "", Age()
    return (f"{found.resourceType}/{found.id}", age_of(sent.content)) if found.id else ("", Age())


def age_of(resource: msgspec.Raw) -> Age:
    """Return a version's age. An invalid `meta` is left for the server to report."""
    try:
        meta = msgspec.json.decode(resource, type=Versioned).meta
    except msgspec.DecodeError:
        return Age()
    return Origin("", meta.versionId, meta.lastUpdated).age


class ImportInput:
    """The files or the download of an import, which can be read several times."""

    def __init__(self, files: Sequence[Path], download: PatientDownload | None, source: str, *, unpack: bool) -> None:
        self._files = files
        self._download = download
        self._source = source
        self.originals: dict[str, str] = {}
        """The server's own record for each copy of one in the input."""
        self.skipped: set[str] = set()
        """The places of the copies that were not edited."""
        self.left_out = _LeftOut({}, {})
        self.unpacks = unpack
        self.documents: dict[str, None] = {}
        """The places of the document Bundles. `renamed` leaves them out if the import `unpacks` them."""

    def unchanged(self, *, quiet: bool = True) -> Iterator[Upload]:
        """Yield the resources and bundles as the source has them."""
        for number, path in enumerate(self._files):
            yield from (each._replace(file=number) for each in _read(path, self.left_out, quiet=quiet))
        # A downloaded bundle is a record, and is never applied.
        for url, content in self._download.records() if self._download else ():
            yield Upload(url, msgspec.Raw(content), url=url)

    def deletions(self) -> dict[str, Deletion]:
        """Return the deletions in histories that no later resource has undone, by the local keys of their records."""
        keys = {name: name.partition("/") for name in self.left_out.deletions if RESOURCE_KEY.fullmatch(name)}
        return {
            f"{type_}/{id_at(id_, self._source) if self._source else id_}": self.left_out.deletions[name]
            for name, (type_, _, id_) in keys.items()
        }

    def renamed(self, *, quiet: bool = True) -> Iterator[Upload]:
        """Yield them with their origins and their local ids."""
        for sent in self.unchanged(quiet=quiet):
            if self.left_out.deletions and not sent.kind:
                name, age = name_and_age(sent)
                if name in self.left_out.deletions and not age.is_before(self.left_out.deletions[name].origin.age):
                    del self.left_out.deletions[name]
            if not sent.kind and is_packed_document(bytes(sent.content)):
                self.documents[sent.where] = None
                if self.unpacks:
                    continue
            if not (self._source or sent.url.startswith("http")):
                yield sent
            elif (content := of_source(bytes(sent.content), self._source, self.originals, sent.url)) is None:
                self.skipped.add(sent.where)
            elif sent.kind:
                parts = _unbundled(sent.where, content, self.left_out, is_line=False)
                yield from (each._replace(file=sent.file) for each in parts)
            else:
                yield sent._replace(content=msgspec.Raw(content))


def _read(path: Path, left_out: _LeftOut, *, quiet: bool) -> Iterator[Upload]:
    """Yield a file's resources one by one, and its transactions and batches as a whole."""
    content = text_in(path)
    if not (content or quiet):
        say(f"{path} is empty.", err=True)
    if _is_resource(content):
        yield from _unbundled(str(path), content, left_out, is_line=False)
        return
    lines = [(number, line) for number, line in enumerate(content.splitlines(), 1) if line.strip()]
    if lines and not any(_is_resource(line) for _, line in lines):
        # None of its lines is a resource: it is one, and broken.
        lines = []
        yield Upload(str(path), msgspec.Raw(content))
    for number, line in lines:
        yield from _unbundled(f"{path}, line {number}", line, left_out, is_line=True)


def _unbundled(where: str, content: bytes, left_out: _LeftOut, *, is_line: bool) -> Iterator[Upload]:
    """Yield a resource, the resources in a bundle, or a bundle to apply. Note the rest in `left_out`."""
    bundle = Bundle()
    # If it is invalid, it is sent as one resource: the server names the wrong element.
    with suppress(msgspec.DecodeError):
        if b'"Bundle"' in content and msgspec.json.decode(content, type=Resource).resourceType == "Bundle":
            version = msgspec.json.decode(content, type=Versioned).meta.versionId
            # In a server's export, a bundle with a version is a record like any other.
            if not (version if is_line else is_version_id(version)):
                bundle = msgspec.json.decode(content, type=Bundle)
    if bundle.type in ("transaction", "batch"):
        names = frozenset(entry.request.url for entry in bundle.entry if entry.request.method in REPLACING_METHODS)
        yield Upload(where, msgspec.Raw(content), bundle.type, names)
    elif bundle.type in ("collection", "searchset", "history"):
        wanted = _newest(bundle.entry) if bundle.type == "history" else range(len(bundle.entry))
        linked = _linked(bundle.entry)
        _note_left_out(where, content, (bundle.entry[number] for number in wanted), left_out)
        for number in wanted:
            # The answer to a search may end with remarks.
            if (entry := bundle.entry[number]).resource and entry.search.mode != "outcome":
                yield Upload(f"{where}, Bundle.entry[{number}]", linked[number], url=entry.fullUrl)
    else:
        yield Upload(where, msgspec.Raw(content))


def _note_left_out(where: str, content: bytes, entries: Iterable[Entry], left_out: _LeftOut) -> None:
    """Note the parts of a bundle that change the meaning of the resources that are taken from its `entries`."""
    if MAY_HAVE_IGNORED.search(content):
        envelope = without_resources(read_roughly(content))
        for each in [] if validate(envelope) else ignored_in(envelope):
            left_out.warnings[f"{where}: {printable(f'{each.expression} {each.text}')}"] = None
    for entry in (each for each in entries if each.request.method == "DELETE"):
        name, url, response = _name_of(entry), entry.fullUrl.partition("/_history/")[0], entry.response
        version = response.etag.removeprefix("W/").strip('"')
        origin = Origin(url if url.endswith(f"/{name}") else name, version, response.lastModified)
        left_out.deletions[name] = Deletion(where, origin)


def _is_resource(line: bytes) -> bool:
    try:
        msgspec.json.decode(line, type=Resource)
    except msgspec.DecodeError:
        return False
    return True


def _linked(entries: Sequence[Entry]) -> list[msgspec.Raw]:
    """Return the entries' resources, with their links to each other replaced by Type/id.

    A resource without an id gets the UUID from its URN, or one that is derived from its `fullUrl`.
    """
    resources, links = [entry.resource for entry in entries], BundleLinks()
    for number, entry in enumerate(entries):
        # What is wrong with a resource is told when it is sent.
        with suppress(msgspec.DecodeError, Unreadable):
            if entry.fullUrl and entry.resource:
                found, new = msgspec.json.decode(entry.resource, type=Resource), UUID_URN.fullmatch(entry.fullUrl)
                id_ = found.id or (new[1] if new else str(uuid5(NAMESPACE_URL, entry.fullUrl)))
                if not found.id:
                    resources[number] = msgspec.Raw(write({"id": id_, **read(bytes(entry.resource))}))
                if ANY_ID.fullmatch(id_):
                    links.add(entry.fullUrl, f"{found.resourceType}/{id_}")
    return [
        msgspec.Raw(relinked(bytes(resource), links.seen_from(entry.fullUrl)))
        for entry, resource in zip(entries, resources, strict=True)
    ]


def _newest(history: Sequence[Entry]) -> Iterable[int]:
    """Return the indexes of the entries with each resource's newest version. In case of doubt, the first wins."""
    newest = dict[str, tuple[int, Age]]()
    for number, entry in enumerate(history):
        name, told = _name_of(entry) or str(number), entry.response
        age = age_of(entry.resource) if entry.resource else Age(first_ms(told.lastModified))
        if name not in newest or newest[name][1].is_before(age):
            newest[name] = number, age
    return sorted(number for number, _ in newest.values())


def _name_of(entry: Entry) -> str:
    """Return the Type/id of the resource that a history entry is about, or else its `fullUrl`."""
    if entry.resource:
        with suppress(msgspec.DecodeError):
            found = msgspec.json.decode(entry.resource, type=Resource)
            if found.id:
                return f"{found.resourceType}/{found.id}"
    # A deleted one is only named by its URLs.
    urls = [RESOURCE_KEY.search(url.partition("/_history")[0]) for url in (entry.request.url, entry.fullUrl)]
    return next((found[0] for found in urls if found), entry.fullUrl)
