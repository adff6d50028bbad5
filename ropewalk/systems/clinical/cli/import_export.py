"""`ropewalk clinical import` and `export`: load records from files, and write them out.

A file is a bundle, a single resource, or NDJSON with one of these per line, and may be gzipped. Resources are grouped
into transactions. If a transaction is refused, its resources are sent individually, and only the invalid ones are
skipped. Of several versions of a resource, the newest wins.

A resource whose links can't be resolved yet waits in a temporary file until the other files are loaded. It is then
refused if nothing can match one of its conditional references. Other unresolved links are stored, and reported.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from http import HTTPStatus
from os import SEEK_END
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final, Literal, NamedTuple, NotRequired, TypedDict
from urllib.parse import quote
from uuid import NAMESPACE_URL, uuid4, uuid5

import click
import msgspec

from ropewalk.cli import (
    INPUT_FILE,
    UPLOAD_S,
    CommandClient,
    Denied,
    Refusal,
    error_console,
    json_with,
    open_command_client,
    print_json,
    progress,
    say,
    spinner,
)
from ropewalk.console import pluralize
from ropewalk.systems.clinical.cli.import_deletions import Deletion, apply_deletions
from ropewalk.systems.clinical.cli.import_documents import NOT_UNPACKED, is_packed_document, unpack_document
from ropewalk.systems.clinical.cli.import_links import BrokenLink, Linked, LinkResolver
from ropewalk.systems.clinical.cli.import_remote import (
    PatientDownload,
    base_and_patient,
    check_merge,
    default_source,
    merge_into,
)
from ropewalk.systems.clinical.cli.import_sources import (
    ANY_ID,
    Replacement,
    SourceCheck,
    id_at,
    of_source,
    source_name,
)
from ropewalk.systems.clinical.cli.options import (
    FHIR,
    NOTHING,
    Bundle,
    Entry,
    Resource,
    Versioned,
    asked_by,
    bundles,
    patient_id,
    terms,
    text_in,
)
from ropewalk.systems.clinical.cli.remote import RemoteLogin, issues_in, open_remote, printable, remote_options
from ropewalk.systems.clinical.fhir.codec import Unreadable, read, read_roughly, write
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.primitives import FORMATS
from ropewalk.systems.clinical.fhir.validation import check as validate
from ropewalk.systems.clinical.fhir.validation import without_resources
from ropewalk.systems.clinical.limits import BUNDLE_BYTES_MAX, PAGE_MAX
from ropewalk.systems.clinical.machine.audit_trail import TRAIL_KEY
from ropewalk.systems.clinical.machine.chunks import FILE_URL
from ropewalk.systems.clinical.machine.messages import IMPORT, NEWER, OUTDATED, REPLACE
from ropewalk.systems.clinical.machine.versions import is_version_id
from ropewalk.systems.clinical.site.ignored import MAY_HAVE_IGNORED, ignored_in
from ropewalk.systems.clinical.site.links import BundleLinks, is_conditional, relinked
from ropewalk.systems.clinical.site.origins import Age, Origin
from ropewalk.systems.clinical.site.resources import CONFLICT_SYSTEM, first_ms, has_conflict_tag

_TOGETHER: Final = 100
"""Maximum number of resources in one transaction."""

_TOGETHER_BYTES: Final = 2**20
"""A transaction's size limit in bytes, which its last resource may exceed."""

_AT_ONCE: Final = 4
"""Transactions in flight at once, so that one is parsed while another is written."""

_SHOWN: Final = 20
_KEY: Final = re.compile("[A-Z][A-Za-z]+/[A-Za-z0-9.-]{1,64}$")
_NEW: Final = re.compile("urn:uuid:([0-9A-Fa-f-]{36})")
_CONDITIONAL: Final = re.compile(rb'"reference"\s*:\s*"[A-Z][A-Za-z]+\?')
"""A conditional reference, as in Practitioner?identifier=17."""

_TYPE: Final = re.compile(rb'"resourceType"\s*:\s*"([A-Za-z]+)"')
_REPLACING: Final = frozenset(("PUT", "PATCH", "DELETE"))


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


class _Sent(NamedTuple):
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


class _Result(NamedTuple):
    """The outcome of one upload.

    `stored` has the `fullUrl` and key of each resource that was loaded, and `accepted` the uploads that they were in.
    `parts` are the resources of a transaction that is too large. `is_early` means that a transaction refers to a
    resource that a later file may have.
    """

    stored: Sequence[tuple[str, str]] = ()
    accepted: Sequence[_Sent] = ()
    refused: Sequence[str] = ()
    parts: Sequence[_Sent] = ()
    is_early: bool = False
    older: int = 0
    """How many of the `stored` resources the server skipped, since it has a newer version."""
    warnings: Sequence[tuple[str, str]] = ()
    """The server's warnings about the stored resources, each after its place in the input."""


class _LeftOut(NamedTuple):
    """The parts of the input's bundles that are no resources: `warnings`, and `deletions` by their records."""

    warnings: dict[str, None]
    deletions: dict[str, Deletion]


class _Loaded(msgspec.Struct):
    loaded: int = 0
    refused: list[str] = []
    older: int = 0
    """The number of versions skipped because a newer one exists."""
    broken_links: list[BrokenLink] | msgspec.UnsetType = msgspec.UNSET
    own: int | msgspec.UnsetType = msgspec.UNSET
    """The number of resources skipped because they are copies of the server's own."""
    deleted: int | msgspec.UnsetType = msgspec.UNSET
    undecided: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The records that have conflicting versions at their source."""
    patient: str | msgspec.UnsetType = msgspec.UNSET
    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET
    documents: dict[str, list[str]] | msgspec.UnsetType = msgspec.UNSET
    """The patients of each unpacked document, by the key of its original."""
    missing: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The records of earlier summaries that their source's latest one lacks, and that stay current."""
    retired: list[str] | msgspec.UnsetType = msgspec.UNSET


@click.command("import")
@click.argument("files", nargs=-1, type=INPUT_FILE)
@click.option(
    "--from", "remote", default="", metavar="URL", help="Fetch the patient at this URL of another FHIR server."
)
@remote_options
@click.option(
    "--link",
    default="",
    metavar="PATIENT",
    callback=patient_id,
    help="Merge the fetched patient into this local one, if they are a certain match.",
)
@click.option("--same-person", is_flag=True, help="With --link: merge them even if the match is not certain.")
@click.option(
    "--source",
    metavar="NAME",
    callback=source_name,
    help="Put this name before each id, also in links: Patient/1001 becomes Patient/NAME.1001.",
)
@click.option("--local-ids", is_flag=True, help="Links mean this server's ids, even if a --source has the same ones.")
@click.option("--replace", is_flag=True, help="Replace records even if they are newer, edited, or of another source.")
@click.option("--unpack", is_flag=True, help="Store the entries of documents as records too, for searches to find.")
@click.option(
    "--retire-missing",
    is_flag=True,
    help="With --unpack: retire the drugs, allergies and problems that a source no longer lists, even if the "
    "document is no full summary.",
)
@click.option(
    "--patient",
    "subject",
    default="",
    metavar="ID",
    callback=patient_id,
    help="With --unpack: the document is about this stored patient.",
)
@click.option("--new-patient", is_flag=True, help="With --unpack: the document is about nobody who is stored.")
@asked_by
def load(
    *,
    files: Sequence[Path],
    who: str,
    why: str,
    url: str,
    as_json: bool,
    source: str = "",
    local_ids: bool = False,
    replace: bool = False,
    unpack: bool = False,
    retire_missing: bool = False,
    subject: str = "",
    new_patient: bool = False,
    remote: str = "",
    link: str = "",
    same_person: bool = False,
    **login: Any,
) -> None:
    """Import records from files, or from another server.

    A resource that has an id keeps it, and replaces its earlier version. If one would replace a record that may be of
    another source, nothing is imported. An older version never replaces a newer one. Transactions and batches are
    applied as they are, and a history's deletions delete unedited copies. A file is a bundle or NDJSON, and may
    be gzipped; - is standard input.

    Links between the files hold in any order. Those that lead nowhere are listed.

    Exits with 1 if a resource was refused, or was stored with a conditional or URN reference that nothing matches.
    All others are loaded.
    """
    if bool(files) == bool(remote) or (files and (link or any(login.values()))):
        raise click.UsageError("Give either FILES, or --from URL. --link and the --from-… options need --from.")
    if unpack and remote:
        raise click.UsageError("--unpack needs FILES. Export the fetched documents, and import that file.")
    options: dict[str, str | bool] = {"retireMissing": retire_missing, "patient": subject, "newPatient": new_patient}
    if any(options.values()) and not unpack:
        raise click.UsageError("--retire-missing, --patient and --new-patient need --unpack.")
    if subject and new_patient:
        raise click.UsageError("Use --patient or --new-patient, not both.")
    if local_ids and (source or remote):
        raise click.UsageError("--local-ids doesn't go with --source or --from, which rename all ids.")
    if same_person and not link:
        raise click.UsageError("--same-person needs --link.")
    base, id_ = base_and_patient(remote) if remote else ("", "")
    source = source or (base and default_source(base))
    mode = f"{REPLACE if replace else NEWER} {quote(remote, safe=':/$') or source}".strip()
    with _noting_interruption(), ExitStack() as stack:
        client = stack.enter_context(open_command_client(url, headers={**terms(who, why), IMPORT: mode}))
        download = None
        if remote:
            server = stack.enter_context(open_remote(base, RemoteLogin(**login), who=who, why=why))
            # Ask for no records that can't be stored or linked.
            client.content(f"/fhir/Patient/{link}" if link else "/fhir/metadata", media=FHIR)
            download = PatientDownload(server, id_, stack.enter_context(TemporaryFile()))
            with nullcontext() if as_json else spinner(f"fetching {remote}"):
                download.run()
        check = SourceCheck(client, any_site=source != "", local_ids=local_ids)
        input_ = _Input(files, download, source, unpack=unpack)
        if (subject or new_patient) and sum(is_packed_document(bytes(it.content)) for it in input_.unchanged()) != 1:
            raise click.UsageError("--patient and --new-patient need exactly one document.")
        if source:
            input_.originals |= check.own_copies(bytes(each.content) for each in input_.unchanged() if not each.kind)
        patient = input_.originals.get(f"Patient/{id_}", f"Patient/{id_at(id_, source)}")
        if download and link:
            check_merge(client, f"Patient/{link}", patient, download, is_verified=same_person)
        with _progress(len(files) or 1, quiet=as_json) as show:
            total = _checked_import(client, check, input_, show, options, replace=replace)
        if download and not check.clashes:
            total.patient = patient
            try:
                total.deleted = download.delete_withdrawn(client, patient, source, replace=replace)
                if link:
                    merge_into(client, f"Patient/{link}", total.patient)
            except Refusal as refusal:
                total.refused.append(f"{total.patient}: {refusal.message}")
            total.refused += download.failures
            total.warnings = [*download.warnings, *(total.warnings or [])]
    if check.warning and not source:
        say(f"{check.warning} Their records may have the same ids. --source NAME rules that out.", err=True)
    if as_json:
        print_json(total)
    else:
        _report(total)
        if check.clashes:
            say("These records may be of another source. Pass --source NAME to keep both, or --replace.", err=True)
    sys.exit(1 if total.refused or any(each.is_permanent for each in total.broken_links or []) else 0)


@contextmanager
def _noting_interruption() -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        say("Interrupted. Some records may be loaded. A second run duplicates only those without an id.", err=True)
        raise


def _checked_import(
    client: CommandClient,
    check: SourceCheck,
    input_: "_Input",
    show: Callable[[int, _Loaded], None],
    unpack_options: Mapping[str, str | bool],
    *,
    replace: bool,
) -> _Loaded:
    if not replace:
        # Before anything is loaded: the records of a refused patient would be linked to the other source's.
        check.run(lambda: _replacements(input_.renamed(), show))
    if check.clashes:
        return _Loaded(refused=check.clashes)
    with ThreadPoolExecutor(_AT_ONCE) as pool, TemporaryFile() as spool:
        existing = None if replace else check.existing
        total = _Import(client, pool, spool, show, existing=existing).run(input_.renamed(quiet=False))
    total.own = len(input_.skipped) or msgspec.UNSET
    deleted, undeleted = apply_deletions(client, input_.deletions(), replace=replace)
    total.deleted = deleted or msgspec.UNSET
    total.refused += undeleted
    total.warnings = [*input_.left_out.warnings, *(total.warnings or [])] or msgspec.UNSET
    if input_.documents and input_.unpacks:
        # Last, since the other files may have their patients.
        _unpack(
            client, (each for each in input_.unchanged() if each.where in input_.documents), unpack_options, total
        )
    elif input_.documents:
        total.warnings = [*(f"{where} {NOT_UNPACKED}" for where in input_.documents), *(total.warnings or [])]
    return total


def _unpack(
    client: CommandClient, documents: Iterable[_Sent], options: Mapping[str, str | bool], total: _Loaded
) -> None:
    missing, retired = dict[str, None](), list[str]()
    total.documents, total.warnings = {}, total.warnings or []
    for sent in documents:
        try:
            unpacked = unpack_document(client, sent.content, options)
        except Denied:
            raise
        except Refusal as refusal:
            total.refused.append(f"{sent.where}: {refusal.message}")
            continue
        total.loaded += unpacked.written
        total.documents[unpacked.original] = unpacked.patients
        total.warnings += [f"{sent.where}: {each}" for each in unpacked.warnings]
        missing |= dict.fromkeys(unpacked.missing)
        retired += unpacked.retired
    total.missing = [each for each in missing if each not in retired] or msgspec.UNSET
    total.retired = retired or msgspec.UNSET


def _report(total: _Loaded) -> None:
    broken = [f"{each.where}: The link {each.link} {each.reason}" for each in total.broken_links or []]
    undecided = [
        f"{key} has conflicting versions at its source, and only one is copied. See `ropewalk clinical conflicts`."
        for key in total.undecided or []
    ]
    problems = [*total.refused, *undecided, *(total.warnings or []), *broken]
    # No warning about a patient's identity or drugs may go unseen.
    shown = max(_SHOWN, len(problems) - len(broken)) if total.documents else _SHOWN
    for problem in problems[:shown]:
        say(problem, err=True)
    if len(problems) > shown:
        say(f"And {len(problems) - shown:,} more. --json lists all.", err=True)
    for original, patients in (total.documents or {}).items():
        say(f"{original} is about {', '.join(patients) or 'no patient here'}.")
    counts = [f"Loaded {pluralize(total.loaded, 'resource')}", f"{len(total.refused):,} refused"]
    counts += [f"{pluralize(total.older, 'older version')} left out"] if total.older else []
    counts += [f"{total.own:,} of this server's own left out"] if total.own else []
    counts += [f"{total.deleted:,} deleted"] if total.deleted else []
    counts += [f"{len(total.missing):,} missing from the latest summary"] if total.missing else []
    counts += [f"{len(total.retired):,} retired"] if total.retired else []
    counts += [f"{len(undecided):,} undecided at the source"] if undecided else []
    counts += [pluralize(len(broken), "broken link")] if broken else []
    say(f"{'; '.join(counts)}." + (f" The patient is {total.patient} here." if total.patient else ""))


@contextmanager
def _progress(files: int, *, quiet: bool) -> Iterator[Callable[[int, _Loaded], None]]:
    """Show a progress bar if standard error is a terminal. Yield a function of the current file and the totals."""
    if quiet or not error_console().is_terminal:
        yield lambda _file, _total: None
        return
    with progress(error_console()) as bars:
        task = bars.add_task("importing", total=files if files > 1 else None, told="")

        def show(file: int, total: _Loaded) -> None:
            told = f"file {file + 1:,} of {files:,}, {total.loaded:,} loaded, {len(total.refused):,} refused"
            bars.update(task, completed=file, told=told)

        yield show


@click.command()
@click.argument("types", nargs=-1, metavar="[TYPE]...")
@click.option(
    "--patient",
    default="",
    metavar="ID",
    callback=patient_id,
    help="Write only this patient's records, and what they refer to.",
)
@asked_by
def export(*, types: Sequence[str], patient: str, who: str, why: str, url: str, as_json: bool) -> None:  # noqa: ARG001
    """Write records as NDJSON, one resource a line.

    TYPE is a type of resource, such as Observation. Without one, all records are written, but not the site's audit
    trail, which no other site can import. Records that a consent denies the caller are left out.
    """
    if unknown := [each for each in types if each not in RESOURCES]:
        raise click.ClickException(f"FHIR R4 has no resource type {unknown[0]!r}.")
    with open_command_client(url, headers=terms(who, why)) as client:
        paths = [f"/fhir/Patient/{patient}/$everything"] if patient else [f"/fhir/{each}" for each in types]
        only = f"&_type={','.join(types)}" if patient and types else ""
        for path in paths or _all_types(client):
            for page in bundles(client, f"{path}?_count={PAGE_MAX}{only}"):
                for entry in page.entry:
                    is_of_trail = f"/{TRAIL_KEY}" in entry.fullUrl
                    if entry.search.mode == "outcome":
                        say(" ".join(issues_in(bytes(entry.resource))), err=True)
                    elif entry.resource and (paths or not is_of_trail):
                        say(_with_data(client, bytes(entry.resource)))


def _with_data(client: CommandClient, resource: bytes) -> bytes:
    """Return a resource from a bundle, with its data if it is a large Binary: a bundle leaves that out."""
    if not resource.startswith(b'{"resourceType":"Binary"') or FILE_URL.encode() not in resource:
        return resource
    return client.content(f"/fhir/Binary/{msgspec.json.decode(resource, type=Resource).id}", media=FHIR)


def _all_types(client: CommandClient) -> list[str]:
    rests = client.rows("/fhir/metadata", json_with(resource=[json_with(type=str)]), member="rest")
    return [f"/fhir/{each['type']}" for rest in rests for each in rest["resource"]]


class _Import:
    """One run of the import. Resources that wait for the targets of their links are kept in the file `spool`."""

    def __init__(
        self,
        client: CommandClient,
        pool: ThreadPoolExecutor,
        spool: IO[bytes],
        show: Callable[[int, _Loaded], None],
        *,
        existing: set[str] | None,
    ) -> None:
        self._existing = existing
        """The records that may be replaced, besides those that this import stores. None means all."""
        self._client = client
        self._show = show
        self._file = 0
        self._pool = pool
        self._spool = spool
        self._links = LinkResolver(client)
        self._total = _Loaded()
        self._undecided: set[str] = set()
        self._warnings: dict[str, tuple[str, int]] = {}
        """The first place of each of the server's warnings, and its count. All records of a source may have one."""
        self._latest: dict[str, int] = {}
        """The number of the last upload that replaces each resource. A bundle counts once it is applied."""
        self._waiting: list[tuple[_Sent, int, int]] = []
        """The uploads with unresolved links, each with the offset and size of its content in the spool file."""

    def run(self, items: Iterable[_Sent]) -> _Loaded:
        """Load the files, and return the outcome."""
        self._send(self._newest(items))
        self._retry()
        self._refuse_dangling()
        # Resources that refer to each other in a circle can be linked only once they are stored.
        resources = self._take_waiting(transactions=False)
        self._send(self._unspooled(resources), may_wait=False)
        self._retry()
        self._send(self._unspooled(self._take_waiting()), may_wait=False)
        self._relink(self._unspooled(resources))
        self._total.broken_links = self._links.broken() or msgspec.UNSET
        self._total.undecided = sorted(self._undecided) or msgspec.UNSET
        self._total.warnings = [
            f"{where}{f' and {count - 1:,} more' if count > 1 else ''}: {text}"
            for text, (where, count) in self._warnings.items()
        ]
        return self._total

    def _newest(self, items: Iterable[_Sent]) -> Iterator[_Sent]:
        """Yield the files' resources and bundles, skipping any version that is older than one already seen."""
        ages: dict[str, Age] = {}
        for number, each in enumerate(items):
            name, age = ("", Age()) if each.kind else _named(each)
            if name in ages and age.is_before(ages[name]):
                self._total.older += 1
                continue
            if name:
                ages[name], self._latest[name] = age, number
                self._links.declare(name, each.url)
            yield each._replace(names=frozenset((name,)) if name else each.names, number=number)

    def _retry(self) -> None:
        """Retry the uploads that had unresolved links, until a round loads none."""
        loaded = -1
        while self._waiting and loaded < self._total.loaded + self._total.older:
            loaded = self._total.loaded + self._total.older
            self._send(self._unspooled(self._take_waiting()))

    def _refuse_dangling(self) -> None:
        """Refuse the waiting uploads with a conditional reference to a type that no other waiting one has.

        A copy of a stored record is kept: its server has accepted the reference, and the record must not get lost.
        """
        waiting = self._take_waiting()
        types = [{*map(bytes.decode, _TYPE.findall(each.content))} for each in self._unspooled(waiting)]
        counts = Counter(type_ for each in types for type_ in each)
        for entry, own, sent in zip(waiting, types, self._unspooled(waiting), strict=True):
            failures = self._linked(sent).failures if sent.kind or _age_of(sent.content) == Age() else {}
            searched = {link: link.partition("?")[0] for link in failures if is_conditional(link)}
            # The entries of a batch may create each other's targets.
            dangling = [link for link, it in searched.items() if counts[it] == (it in own and not sent.kind)]
            if dangling:
                text = f"The link {dangling[0]} {failures[dangling[0]]} Import its target too, or first."
                self._total.refused.append(f"{sent.where}: {text}")
            else:
                self._waiting.append(entry)

    def _send(self, items: Iterable[_Sent], *, may_wait: bool = True) -> None:
        self._links.forget_failures()
        for groups in _rounds(self._groups(self._ready(items, may_wait=may_wait))):
            load = partial(_load, self._client, may_wait=may_wait)
            guarded = [[self._guarded(each) for each in group] for group in groups]
            for group, result in zip(groups, [*self._pool.map(load, guarded)], strict=True):
                self._record(result)
                self._file = max(self._file, group[0].file)
                self._show(self._file, self._total)
                if result.is_early:
                    self._wait(group[0])
                if result.parts:
                    self._latest.update(dict.fromkeys(group[0].names, group[0].number))
                    for part in result.parts:
                        self._links.declare(min(part.names), part.url)
                    if self._existing is not None:
                        # The check doesn't know the ids that these got from their URNs.
                        self._existing.update(name for part in result.parts for name in part.names)
                    self._send(result.parts, may_wait=may_wait)

    def _guarded(self, sent: _Sent) -> _Sent:
        """Keep a resource from replacing one that another source has created since the check."""
        name = min(sent.names, default="")
        is_new = self._existing is not None and not (name in self._existing or self._links.is_stored(name))
        return sent._replace(is_new=is_new)

    def _ready(self, items: Iterable[_Sent], *, may_wait: bool) -> Iterator[_Sent]:
        """Yield uploads with their links resolved. Defer unresolved ones if `may_wait`, and skip superseded ones."""
        for each in items:
            replaced = [name for name in each.names if self._latest.get(name, 0) > each.number]
            if replaced and each.kind:
                text = f"It refers to a later file, but {min(replaced)} has changed since. Put that file first."
                self._total.refused.append(f"{each.where}: {text}")
            elif replaced:
                self._total.older += 1
            elif (linked := self._linked(each)).failures and may_wait:
                self._wait(each)
            else:
                yield each._replace(
                    content=msgspec.Raw(linked.content), targets=linked.targets, failures=linked.failures
                )

    def _linked(self, sent: _Sent) -> Linked:
        return self._links.resolve(bytes(sent.content), kind=sent.kind)

    def _groups(self, items: Iterable[_Sent]) -> Iterator[list[_Sent]]:
        """Group the uploads into requests, each with resources of one file or a single bundle."""
        resources, size, file = dict[str, _Sent](), 0, 0
        for each in items:
            is_alone = each.kind != "" or len(each.content) > _TOGETHER_BYTES
            if resources and (
                is_alone or each.file != file or len(resources) == _TOGETHER or size >= _TOGETHER_BYTES
            ):
                yield [*resources.values()]
                resources, size = {}, 0
            if is_alone:
                yield [each]
                continue
            name, file = min(each.names, default=each.where), each.file
            if name in resources:
                self._total.older += 1
                size -= len(resources.pop(name).content)
            resources[name] = each
            size += len(each.content)
        if resources:
            yield [*resources.values()]

    def _record(self, result: _Result) -> None:
        self._total.loaded += len(result.stored) - result.older
        self._total.older += result.older
        self._total.refused += result.refused
        for where, text in result.warnings:
            first, count = self._warnings.get(text, (where, 0))
            self._warnings[text] = first, count + 1
        for url, key in result.stored:
            self._links.note_stored(key, url)
        for each in result.accepted:
            if not each.kind and _is_undecided(bytes(each.content)):
                self._undecided |= each.names
            self._links.expect(each.where, each.targets)
            self._links.report(each.where, each.failures)
            for name in each.names if each.kind else ():
                self._latest[name] = max(each.number, self._latest.get(name, 0))

    def _relink(self, items: Iterable[_Sent]) -> None:
        """Upload stored resources again if more of their links can be resolved now."""
        self._links.forget_failures()
        for each in items:
            name = "" if each.kind else min(each.names, default="")
            if not self._links.is_stored(name) or self._latest.get(name, 0) > each.number:
                continue
            linked = self._linked(each)
            if len(linked.failures) < len(self._links.reported(each.where)):
                result = _load(self._client, [each._replace(content=msgspec.Raw(linked.content))], may_wait=False)
                if result.stored:
                    self._links.report(each.where, linked.failures)

    def _wait(self, sent: _Sent) -> None:
        # With an id, a resource can be written again once its links resolve.
        sent = sent if sent.kind else _with_id(sent)
        offset = self._spool.seek(0, SEEK_END)
        self._waiting.append((sent._replace(content=NOTHING), offset, self._spool.write(sent.content)))

    def _take_waiting(self, *, transactions: bool = True) -> list[tuple[_Sent, int, int]]:
        """Remove and return the uploads deferred for unresolved links, in input order."""
        waiting = sorted(self._waiting, key=lambda each: each[0].number)
        self._waiting = [each for each in waiting if each[0].kind == "transaction" and not transactions]
        return [each for each in waiting if each[0].kind != "transaction" or transactions]

    def _unspooled(self, waiting: Sequence[tuple[_Sent, int, int]]) -> Iterator[_Sent]:
        for sent, offset, size in waiting:
            self._spool.seek(offset)
            yield sent._replace(content=msgspec.Raw(self._spool.read(size)))


def _is_undecided(content: bytes) -> bool:
    return CONFLICT_SYSTEM.encode() in content and has_conflict_tag(read_roughly(content))


def _rounds(groups: Iterator[list[_Sent]]) -> Iterator[list[list[_Sent]]]:
    """Yield batches of groups that can be sent concurrently.

    No two groups in a batch replace the same resource, and transactions with conditional references are not mixed
    with other groups.
    """
    some, names, depends = list[list[_Sent]](), set[str](), False
    for group in groups:
        own = {name for each in group for name in each.names}
        is_dependent = group[0].kind != "" and _CONDITIONAL.search(group[0].content) is not None
        if some and (len(some) == _AT_ONCE or not names.isdisjoint(own) or is_dependent != depends):
            yield some
            some, names = [], set()
        some.append(group)
        names, depends = names | own, is_dependent
    if some:
        yield some


def _named(sent: _Sent) -> tuple[str, Age]:
    """Return a resource's name, as Type/id, and its age. The name is empty if it has no id."""
    try:
        found = msgspec.json.decode(sent.content, type=Resource)
    except msgspec.DecodeError:
        return "", Age()
    return (f"{found.resourceType}/{found.id}", _age_of(sent.content)) if found.id else ("", Age())


def _age_of(resource: msgspec.Raw) -> Age:
    """Return a version's age. An invalid `meta` is left for the server to report."""
    try:
        meta = msgspec.json.decode(resource, type=Versioned).meta
    except msgspec.DecodeError:
        return Age()
    return Origin("", meta.versionId, meta.lastUpdated).age


class _Input:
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

    def unchanged(self, *, quiet: bool = True) -> Iterator[_Sent]:
        """Yield the resources and bundles as the source has them."""
        for number, path in enumerate(self._files):
            yield from (each._replace(file=number) for each in _read(path, self.left_out, quiet=quiet))
        # A downloaded bundle is a record, and is never applied.
        for url, content in self._download.records() if self._download else ():
            yield _Sent(url, msgspec.Raw(content), url=url)

    def deletions(self) -> dict[str, Deletion]:
        """Return the deletions in histories that no later resource has undone, by the local keys of their records."""
        keys = {name: name.partition("/") for name in self.left_out.deletions if _KEY.fullmatch(name)}
        return {
            f"{type_}/{id_at(id_, self._source) if self._source else id_}": self.left_out.deletions[name]
            for name, (type_, _, id_) in keys.items()
        }

    def renamed(self, *, quiet: bool = True) -> Iterator[_Sent]:
        """Yield them with their origins and their local ids."""
        for sent in self.unchanged(quiet=quiet):
            if self.left_out.deletions and not sent.kind:
                name, age = _named(sent)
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


def _replacements(items: Iterable[_Sent], show: Callable[[int, _Loaded], None]) -> Iterator[Replacement]:
    """Yield the writes of the input."""
    for sent in items:
        show(sent.file, _Loaded())
        if not sent.kind:
            yield Replacement(sent.where, _named(sent)[0], bytes(sent.content), sent.file, sent.url)
            continue
        for at, entry in enumerate(msgspec.json.decode(sent.content, type=Bundle).entry):
            if entry.request.method in _REPLACING:
                content = bytes(entry.resource) if entry.request.method == "PUT" else b""
                yield Replacement(f"{sent.where}: Bundle.entry[{at}]", entry.request.url, content, sent.file)
            elif entry.request.method == "POST":
                yield Replacement(f"{sent.where}: Bundle.entry[{at}]", "", bytes(entry.resource), sent.file)


def _read(path: Path, left_out: _LeftOut, *, quiet: bool) -> Iterator[_Sent]:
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
        yield _Sent(str(path), msgspec.Raw(content))
    for number, line in lines:
        yield from _unbundled(f"{path}, line {number}", line, left_out, is_line=True)


def _unbundled(where: str, content: bytes, left_out: _LeftOut, *, is_line: bool) -> Iterator[_Sent]:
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
        names = frozenset(entry.request.url for entry in bundle.entry if entry.request.method in _REPLACING)
        yield _Sent(where, msgspec.Raw(content), bundle.type, names)
    elif bundle.type in ("collection", "searchset", "history"):
        wanted = _newest(bundle.entry) if bundle.type == "history" else range(len(bundle.entry))
        linked = _linked(bundle.entry)
        _note_left_out(where, content, (bundle.entry[number] for number in wanted), left_out)
        for number in wanted:
            # The answer to a search may end with remarks.
            if (entry := bundle.entry[number]).resource and entry.search.mode != "outcome":
                yield _Sent(f"{where}, Bundle.entry[{number}]", linked[number], url=entry.fullUrl)
    else:
        yield _Sent(where, msgspec.Raw(content))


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
                found, new = msgspec.json.decode(entry.resource, type=Resource), _NEW.fullmatch(entry.fullUrl)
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
        age = _age_of(entry.resource) if entry.resource else Age(first_ms(told.lastModified))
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
    urls = [_KEY.search(url.partition("/_history")[0]) for url in (entry.request.url, entry.fullUrl)]
    return next((found[0] for found in urls if found), entry.fullUrl)


def _load(client: CommandClient, group: list[_Sent], *, may_wait: bool) -> _Result:
    """Load one group, and return the outcome. With `may_wait`, a transaction may be left for later."""
    if group[0].kind:
        return _apply(client, group[0], may_wait=may_wait)
    faults = [_fault_of(each) for each in group]
    right = [each for each, fault in zip(group, faults, strict=True) if not fault]
    result = _load_right(client, right) if right else _Result()
    return result._replace(refused=[*result.refused, *filter(None, faults)])


def _apply(client: CommandClient, bundle: _Sent, *, may_wait: bool) -> _Result:
    """Apply a transaction or a batch."""
    try:
        answer = client.post("/fhir", bundle.content, _Answer, within_s=UPLOAD_S)
    except Denied:
        raise
    except Refusal as error:
        status = error.problem.get("status")
        if status == HTTPStatus.PRECONDITION_FAILED and may_wait and _CONDITIONAL.search(bundle.content):
            return _Result(is_early=True)
        parts = _parts(bytes(bundle.content)) if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE else []
        return _Result(
            refused=[] if parts else [f"{bundle.where}: {error.message}"],
            parts=[each._replace(where=f"{bundle.where}: {each.where}", number=bundle.number) for each in parts],
        )
    entries = msgspec.json.decode(bundle.content, type=Bundle).entry
    each = [_Sent(f"{bundle.where}: Bundle.entry[{at}]", NOTHING, url=one.fullUrl) for at, one in enumerate(entries)]
    return _result_of(answer, each)._replace(accepted=[bundle])


def _load_right(client: CommandClient, group: list[_Sent]) -> _Result:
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
        return _Result(refused=[f"{group[0].where}: {message}"])
    results = [_load_right(client, [each]) for each in group]
    return _Result(
        [each for result in results for each in result.stored],
        [each for result in results for each in result.accepted],
        [each for result in results for each in result.refused],
        older=sum(result.older for result in results),
        warnings=[each for result in results for each in result.warnings],
    )


def _load_large(client: CommandClient, sent: _Sent) -> _Result:
    """Load a resource that may not fit into a bundle, such as a large Binary."""
    sent = _with_id(sent)
    key = min(sent.names, default="")
    try:
        answer = client.put(f"/fhir/{key}", sent.content, json_with(resourceType=str), within_s=UPLOAD_S)
    except Denied:
        raise
    except Refusal as refusal:
        return _Result(refused=[f"{sent.where}: {refusal.message}"])
    return _Result([(sent.url, key)], [sent], older=answer["resourceType"] == "OperationOutcome")


def _with_id(sent: _Sent) -> _Sent:
    """Return a resource with a new id if it has none. One that can't be parsed is returned unchanged."""
    with suppress(Unreadable, KeyError):
        if not sent.names:
            resource = {"id": str(uuid4()), **read(bytes(sent.content))}
            names = frozenset((f"{resource['resourceType']}/{resource['id']}",))
            return sent._replace(content=msgspec.Raw(write(resource)), names=names)
    return sent


def _parts(transaction: bytes) -> list[_Sent]:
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
        new = _NEW.fullmatch(entry.fullUrl or f"urn:uuid:{uuid4()}") if request.method == "POST" else None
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
        parts.append(_Sent(f"Bundle.entry[{number}]", content, names=frozenset((key,)), url=entry.fullUrl))
    return parts


def _post(client: CommandClient, group: Sequence[_Sent], kind: str) -> _Answer:
    entries = [{"resource": each.content, "request": _request(each)} for each in group]
    body = {"resourceType": "Bundle", "type": kind, "entry": entries}
    return client.post("/fhir", body, _Answer, within_s=UPLOAD_S)


def _request(sent: _Sent) -> dict[str, str]:
    found = msgspec.json.decode(sent.content, type=Resource)
    if found.id:
        return {
            "method": "PUT",
            "url": f"{found.resourceType}/{found.id}",
            **({"ifNoneMatch": "*"} if sent.is_new else {}),
        }
    return {"method": "POST", "url": found.resourceType}


def _fault_of(sent: _Sent) -> str:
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


def _result_of(answer: _Answer, group: Sequence[_Sent]) -> _Result:
    """Return the outcome of a bundle's entries from its response."""
    stored, accepted, refused = list[tuple[str, str]](), list[_Sent](), list[str]()
    warnings = list[tuple[str, str]]()
    for sent, entry in zip(group, answer.get("entry", []), strict=False):
        response = entry["response"]
        issues = response["outcome"]["issue"] if "outcome" in response else []
        told = [" ".join((*issue.get("expression", []), issue["diagnostics"])) for issue in issues]
        if response["status"] < "3":
            key = _KEY.search(response.get("location", "").partition("/_history/")[0])
            stored.append((sent.url, key[0] if key else min(sent.names, default="")))
            accepted.append(sent)
            warnings += [(sent.where, printable(each)) for each in told]
            continue
        if sent.is_new and response["status"].startswith(f"{HTTPStatus.PRECONDITION_FAILED:d}"):
            told = ["Another writer created it during this import. Run the import again."]
        refused.append(f"{sent.where}: {' '.join(told) or response['status']}")
    older = sum(each["response"]["status"].startswith(f"{OUTDATED:d}") for each in answer.get("entry", []))
    return _Result(stored, accepted, refused, older=older, warnings=warnings)
