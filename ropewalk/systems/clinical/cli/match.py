"""`ropewalk clinical match`: the candidates for a local patient at another FHIR server.

Checked by: tests/systems/clinical/cli/test_remote.py
"""

import sys
from typing import Any, Final
from urllib.parse import quote

import click
import msgspec

from ropewalk.cli import open_command_client, print_rows, say
from ropewalk.systems.clinical.cli.options import FHIR, Entry, asked_by, patient_id, terms
from ropewalk.systems.clinical.cli.remote import RemoteLogin, issues_in, open_remote, printable, remote_options
from ropewalk.systems.clinical.fhir.codec import read, write
from ropewalk.systems.clinical.machine.messages import IMPORT, MATCH, MATCH_GRADE

_SENT: Final = (
    "resourceType", "identifier", "name", "telecom", "gender", "birthDate", "address", "multipleBirthBoolean",
    "multipleBirthInteger",
)  # fmt: skip
_COLUMNS: Final = {"grade": "grade", "name": "name", "born": "born", "url": "url"}


class _Name(msgspec.Struct):
    given: list[str | None] = []
    family: str = ""
    text: str = ""


class _Candidate(msgspec.Struct):
    resourceType: str
    id: str = ""
    name: list[_Name] = []
    birthDate: str = ""


@click.command()
@click.argument("patient", metavar="PATIENT", callback=patient_id)
@click.option("--from", "base", required=True, metavar="URL", help="The base URL of the other FHIR server.")
@remote_options
@asked_by
def match(*, patient: str, base: str, who: str, why: str, url: str, as_json: bool, **login: Any) -> None:
    """Find a patient at another organisation.

    It sends the identifiers, names, birth date, gender, addresses and contacts of the local PATIENT to that server's
    Patient/$match, and lists the candidates. Nothing is changed. Exits with 1 without a match.
    """
    with (
        open_remote(base, RemoteLogin(**login), who=who, why=why) as server,
        open_command_client(url, headers={**terms(who, why), IMPORT: f"{MATCH} {quote(base, safe=':/')}"}) as client,
    ):
        local = read(client.content(f"/fhir/Patient/{patient}", media=FHIR))
        sent = {"name": "resource", "resource": {name: each for name, each in local.items() if name in _SENT}}
        pages = server.pages("Patient/$match", write({"resourceType": "Parameters", "parameter": [sent]}))
        entries = [entry for page in pages for entry in page.entry if entry.resource]
    for warning in (text for each in entries for text in issues_in(bytes(each.resource))):
        say(warning, err=True)
    if not (rows := [row for each in entries if (row := _row(each, server.base))]):
        say(f"{server.base} has no candidate that this caller may see.", err=True)
        sys.exit(1)
    print_rows(_COLUMNS, rows, as_json=as_json)


def _row(entry: Entry, base: str) -> dict[str, str] | None:
    try:
        candidate = msgspec.json.decode(entry.resource, type=_Candidate)
    except msgspec.DecodeError as error:
        raise click.ClickException(f"{base} answered with an invalid candidate: {error}.") from error
    names = [" ".join(filter(None, (*each.given, each.family))) or each.text for each in candidate.name]
    grade = next(
        (str(each.get("valueCode")) for each in entry.search.extension if each.get("url") == MATCH_GRADE), ""
    )
    cells = (grade, ", ".join(names), candidate.birthDate, f"{base}/Patient/{candidate.id}")
    return dict(zip(_COLUMNS, map(printable, cells), strict=True)) if candidate.resourceType == "Patient" else None
