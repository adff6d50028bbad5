"""`ropewalk clinical import`: load records from files or from another server, and report the outcome.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final
from urllib.parse import quote

import click
import msgspec

from ropewalk.cli import (
    INPUT_FILE,
    CommandClient,
    Denied,
    Refusal,
    error_console,
    open_command_client,
    print_json,
    progress,
    say,
    spinner,
)
from ropewalk.console import pluralize
from ropewalk.systems.clinical.cli.import_deletions import apply_deletions
from ropewalk.systems.clinical.cli.import_documents import NOT_UNPACKED, is_packed_document, unpack_document
from ropewalk.systems.clinical.cli.import_input import REPLACING_METHODS, ImportInput, Upload, name_and_age
from ropewalk.systems.clinical.cli.import_remote import (
    PatientDownload,
    base_and_patient,
    check_merge,
    default_source,
    merge_into,
)
from ropewalk.systems.clinical.cli.import_run import UPLOADS_AT_ONCE, ImportRun, ImportTotals
from ropewalk.systems.clinical.cli.import_sources import Replacement, SourceCheck, id_at, source_name
from ropewalk.systems.clinical.cli.options import FHIR, Bundle, asked_by, patient_id, terms
from ropewalk.systems.clinical.cli.remote import RemoteLogin, open_remote, remote_options
from ropewalk.systems.clinical.machine.messages import IMPORT, NEWER, REPLACE

_SHOWN: Final = 20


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
        input_ = ImportInput(files, download, source, unpack=unpack)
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
    input_: ImportInput,
    show: Callable[[int, ImportTotals], None],
    unpack_options: Mapping[str, str | bool],
    *,
    replace: bool,
) -> ImportTotals:
    if not replace:
        # Before anything is loaded: the records of a refused patient would be linked to the other source's.
        check.run(lambda: _replacements(input_.renamed(), show))
    if check.clashes:
        return ImportTotals(refused=check.clashes)
    with ThreadPoolExecutor(UPLOADS_AT_ONCE) as pool, TemporaryFile() as spool:
        existing = None if replace else check.existing
        total = ImportRun(client, pool, spool, show, existing=existing).run(input_.renamed(quiet=False))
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
    client: CommandClient, documents: Iterable[Upload], options: Mapping[str, str | bool], total: ImportTotals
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


def _report(total: ImportTotals) -> None:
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
def _progress(files: int, *, quiet: bool) -> Iterator[Callable[[int, ImportTotals], None]]:
    """Show a progress bar if standard error is a terminal. Yield a function of the current file and the totals."""
    if quiet or not error_console().is_terminal:
        yield lambda _file, _total: None
        return
    with progress(error_console()) as bars:
        task = bars.add_task("importing", total=files if files > 1 else None, told="")

        def show(file: int, total: ImportTotals) -> None:
            told = f"file {file + 1:,} of {files:,}, {total.loaded:,} loaded, {len(total.refused):,} refused"
            bars.update(task, completed=file, told=told)

        yield show


def _replacements(items: Iterable[Upload], show: Callable[[int, ImportTotals], None]) -> Iterator[Replacement]:
    """Yield the writes of the input."""
    for sent in items:
        show(sent.file, ImportTotals())
        if not sent.kind:
            yield Replacement(sent.where, name_and_age(sent)[0], bytes(sent.content), sent.file, sent.url)
            continue
        for at, entry in enumerate(msgspec.json.decode(sent.content, type=Bundle).entry):
            if entry.request.method in REPLACING_METHODS:
                content = bytes(entry.resource) if entry.request.method == "PUT" else b""
                yield Replacement(f"{sent.where}: Bundle.entry[{at}]", entry.request.url, content, sent.file)
            elif entry.request.method == "POST":
                yield Replacement(f"{sent.where}: Bundle.entry[{at}]", "", bytes(entry.resource), sent.file)
