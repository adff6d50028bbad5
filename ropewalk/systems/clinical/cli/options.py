"""Shared parts of the clinical commands: the `--who` and `--why` options, and reading bundles unchanged.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from ropewalk.cli import READ_ERRORS, CommandClient, client_options, read_error, say, source_of, stacked, unpacked
from ropewalk.systems.clinical.fhir.primitives import FORMATS
from ropewalk.systems.clinical.machine.messages import BEHIND_TAG, WHO, WHY
from ropewalk.text import UnreadableText, decode

FHIR: Final = "application/fhir+json"


NOTHING: Final = msgspec.Raw(b"")


class Resource(msgspec.Struct):
    """The fields of a resource that these commands use."""

    resourceType: str
    id: str = ""


class _Meta(msgspec.Struct, frozen=True):
    versionId: str = ""
    lastUpdated: str = ""


class Versioned(msgspec.Struct, frozen=True):
    """The version and time of a resource."""

    meta: _Meta = _Meta()


class Asked(msgspec.Struct, frozen=True):
    """The `request` element of a bundle entry."""

    method: str = ""
    url: str = ""
    ifNoneExist: str = ""
    ifNoneMatch: str = ""
    ifMatch: str = ""


class Found(msgspec.Struct, frozen=True):
    """The `search` element of an entry: why it is in a search result."""

    mode: str = ""
    extension: tuple[dict[str, Any], ...] = ()


class Done(msgspec.Struct, frozen=True):
    """The `response` element of an entry."""

    lastModified: str = ""
    etag: str = ""


class Entry(msgspec.Struct):
    """A bundle entry, with its resource left undecoded."""

    resource: msgspec.Raw = NOTHING
    fullUrl: str = ""
    request: Asked = Asked()
    search: Found = Found()
    response: Done = Done()


class Link(msgspec.Struct):
    """A link of a bundle."""

    relation: str
    url: str


class Bundle(msgspec.Struct):
    """The fields of a bundle that these commands use."""

    type: str = ""
    entry: list[Entry] = []
    link: list[Link] = []

    @property
    def is_suppressed(self) -> bool:
        """True if a search warns that a patient whom it names denies access."""
        outcomes = [msgspec.json.decode(each.resource) for each in self.entry if each.search.mode == "outcome"]
        return any(issue.get("code") == "suppressed" for each in outcomes for issue in each.get("issue", []))


class _Page(Bundle):
    meta: dict[str, Any] = {}


asked_by: Final = stacked(
    click.option("--why", default="", help="Why: a code of HL7's purposes of use.  [default: TREAT]"),
    click.option("--who", default="", envvar="ROPEWALK_WHO", help="Who asks, as Practitioner/17."),
    client_options,
)
"""Add the `--who`, `--why` and client options to a command that accesses records."""


def patient_id(_: click.Context, __: click.Parameter, given: str | None) -> str:
    """Parse a patient given as 17 or Patient/17 into the id. Raises BadParameter if it is invalid."""
    id_ = (given or "").removeprefix("Patient/")
    if given and not FORMATS["id"][0](id_):
        raise click.BadParameter(f"{given!r} is not a patient. Use the id, as in 17 or Patient/17.")
    return id_


def terms(who: str, why: str) -> Mapping[str, str]:
    """Return the headers with the caller's identity and purpose of use."""
    return {name: value for name, value in ((WHO, who), (WHY, why)) if value}


def text_in(file: Path) -> bytes:
    """Read a file, decompress it, and convert it to UTF-8. Raises ClickException if that fails."""
    try:
        with source_of(file).open("rb") as stream:
            return decode(unpacked(stream).read()).encode()
    except (*READ_ERRORS, UnreadableText) as error:
        raise read_error(file, error) from error


def bundles(client: CommandClient, path: str, *, warns: bool = True) -> Iterator[Bundle]:
    """Yield the pages of a search. With `warns`, print a warning if the site is behind others."""
    while path:
        page = msgspec.json.decode(client.content(path, media=FHIR), type=_Page)
        for tag in page.meta.get("tag", []) if warns else ():
            # An export has many searches, and warns once.
            if tag.get("system") == BEHIND_TAG and BEHIND_TAG not in (shown := click.get_current_context().meta):
                shown[BEHIND_TAG] = True
                say(str(tag.get("display")), err=True)
        yield page
        path = next((link.url for link in page.link if link.relation == "next"), "")
