"""The document Bundles of an import, which `--unpack` has the server store as separate records.

Checked by: tests/systems/clinical/test_unpack.py
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from ropewalk.cli import UPLOAD_S, CommandClient, json_with
from ropewalk.systems.clinical.cli.remote import printable
from ropewalk.systems.clinical.site.resources import UNPACKED_FOR

NOT_UNPACKED: Final = "is a document. Searches won't find its contents. Import it with --unpack."

_PARAMETERS: Final = json_with(parameter=[json_with(name=str)])


class _Header(msgspec.Struct):
    resourceType: str
    type: str = ""


class Unpacked(NamedTuple):
    """The result for one document: the keys of its `original` and its `patients`, and how much was `written`.

    `missing` are the records of earlier summaries that it lacks and that stay current, unlike the `retired` ones.
    """

    original: str
    patients: list[str]
    written: int
    warnings: list[str]
    missing: list[str]
    retired: list[str]


def is_packed_document(content: bytes) -> bool:
    """Return True for a document Bundle, except an exported original: the export has its records too."""
    if b'"document"' not in content or UNPACKED_FOR.encode() in content:
        return False
    try:
        header = msgspec.json.decode(content, type=_Header)
    except msgspec.DecodeError:
        return False
    return (header.resourceType, header.type) == ("Bundle", "document")


def unpack_document(client: CommandClient, content: msgspec.Raw, options: Mapping[str, str | bool]) -> Unpacked:
    """Have the server unpack a document, with those parameters of `$unpack` that are set. Raises Refusal."""
    body: object = content
    if any(options.values()):
        given = [
            {"name": name, "valueBoolean" if it is True else "valueString": it} for name, it in options.items() if it
        ]
        body = {"resourceType": "Parameters", "parameter": [{"name": "resource", "resource": content}, *given]}
    parameters = client.post("/fhir/Bundle/$unpack", body, _PARAMETERS, within_s=UPLOAD_S)["parameter"]

    def keys(name: str) -> list[str]:
        return [each["valueReference"]["reference"] for each in parameters if each["name"] == name]

    named = {each["name"]: each for each in parameters}
    return Unpacked(
        named["document"]["valueReference"]["reference"],
        keys("patient"),
        named["count"]["valueInteger"],
        [printable(each["valueString"]) for each in parameters if each["name"] == "warning"],
        keys("missing"),
        keys("retired"),
    )
