"""`ropewalk clinical export`: write a site's records as NDJSON.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

from collections.abc import Sequence

import click
import msgspec

from ropewalk.cli import CommandClient, json_with, open_command_client, say
from ropewalk.systems.clinical.cli.options import FHIR, Resource, asked_by, bundles, patient_id, terms
from ropewalk.systems.clinical.cli.remote import issues_in
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.limits import PAGE_MAX
from ropewalk.systems.clinical.machine.audit_trail import TRAIL_KEY
from ropewalk.systems.clinical.machine.chunks import FILE_URL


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
