"""`ropewalk clinical conflicts` and `resolve`: versions that sites wrote concurrently.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

from pathlib import Path
from shlex import quote
from typing import Any, Final

import click
import msgspec

from ropewalk.cli import CommandClient, open_command_client, print_result, print_rows, say
from ropewalk.cli import conflicts as conflicts
from ropewalk.systems.clinical.cli.options import FHIR, Bundle, Versioned, asked_by, terms, text_in
from ropewalk.systems.clinical.machine.versions import is_of_several
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.resources import has_conflict_tag

_TITLES: Final = {"version": "version", "time": "changed", "resource": "content"}


def _record(_: click.Context, __: click.Parameter, given: str) -> str:
    """Validate a TYPE/ID argument. Raises BadParameter if the type or id is missing."""
    if not is_record(given):
        raise click.BadParameter(f"{given!r} is not a record. Use its type and id, as in Patient/17.")
    return given


@click.command()
@click.argument("record", metavar="TYPE/ID", callback=_record)
@click.option("--keep", metavar="VERSION", help="Keep this version.")
@click.option(
    "--file",
    "path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Write the resource in this file instead.",
)
@click.option("--seen", metavar="VERSIONS", help="Decide only if the record still has the versions that were shown.")
@asked_by
def resolve(
    *, record: str, keep: str | None, path: Path | None, seen: str | None, who: str, why: str, url: str, as_json: bool
) -> None:
    """Decide between versions that sites wrote independently.

    Without --keep and --file it shows the versions, and what to give as --seen. The decision replaces them at every
    site.
    """
    if keep is not None and path is not None:
        raise click.UsageError("Use --keep or --file, not both.")
    with open_command_client(url, headers=terms(who, why)) as client:
        versions, etag = _versions(client, record)
        if keep is None and path is None:
            print_rows(
                _TITLES,
                versions,
                as_json=as_json,
                shown=lambda each: {**each, "resource": _shown(each["resource"])},
            )
            if len(versions) > 1 and not as_json:
                say(f"To keep one: ropewalk clinical resolve {quote(record)} --keep VERSION --seen {_bare(etag)}")
            elif not as_json and has_conflict_tag(msgspec.json.decode(versions[0]["resource"] or b"{}")):
                say("This is a copy of an undecided record. Its other versions are at its source, under $siblings.")
                say(f"To confirm it: ropewalk clinical resolve {quote(record)} --keep {_bare(etag)}")
            return
        chosen: Any = None if path is None else msgspec.Raw(text_in(path))
        seen = seen or _seen_in(chosen)
        if seen and _bare(seen) != _bare(etag):
            told = (
                f"{record} has changed since you have seen it, so nothing was replaced. Look at its versions again."
            )
            raise click.ClickException(told)
        if path is None:
            kept = [each["resource"] for each in versions if each["version"] == keep]
            if not kept:
                known = ", ".join(each["version"] for each in versions)
                raise click.ClickException(f"{record} has no current version {keep}. It has {known}.")
            [chosen] = kept
    # The ETag is of the versions that were read: if another one has come since, nothing is replaced.
    with open_command_client(url, headers={**terms(who, why), "If-Match": etag}) as client:
        if chosen is None:
            client.remove(f"/fhir/{record}")
            written: dict[str, Any] = {"record": record, "deleted": True}
        else:
            written = client.put(f"/fhir/{record}", chosen, dict[str, Any])
    print_result(written, f"{record} has one version again, at every site that this one reaches.", as_json=as_json)


def _versions(client: CommandClient, record: str) -> tuple[list[dict[str, Any]], str]:
    """Return the current versions of a record, and the ETag that stands for all of them."""
    content, etag = client.tagged(f"/fhir/{record}/$siblings", media=FHIR)
    told = msgspec.json.decode(content, type=Bundle)
    versions = [
        {
            "version": _bare(entry.response.etag),
            "time": entry.response.lastModified,
            "resource": entry.resource or None,
            "seen": _bare(etag),
        }
        for entry in told.entry
    ]
    return versions, etag


def _bare(etag: str) -> str:
    """Return the version that an ETag names."""
    return etag.removeprefix("W/").strip('"')


def _seen_in(resource: msgspec.Raw | None) -> str:
    """Return the resource's version id if it stands for several conflicting versions, else an empty string."""
    try:
        seen = msgspec.json.decode(resource or b"{}", type=Versioned).meta.versionId
    except msgspec.DecodeError:
        # The service says what is wrong with it.
        return ""
    return seen if is_of_several(seen) else ""


def _shown(resource: msgspec.Raw | None) -> str:
    return "deleted" if not resource else bytes(resource).decode()
