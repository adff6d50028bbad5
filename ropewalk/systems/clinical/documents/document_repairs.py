"""The repair of a document whose sender can't be mended: invalid narratives are dropped, and invalid ids replaced.

Promise:    no coded or measured value changes, and a link to a replaced id leads to the same resource.
Checked by: tests/systems/clinical/test_unpack_repairs.py
"""

from typing import Any, Final

from ropewalk.core import checksum
from ropewalk.systems.clinical.fhir.codec import Resource, read, write
from ropewalk.systems.clinical.fhir.primitives import FORMATS
from ropewalk.systems.clinical.fhir.validation import fault_of_element
from ropewalk.systems.clinical.site.links import relinked

_IS_ID: Final = FORMATS["id"][0]


def repaired(sent: Resource) -> tuple[Resource, list[str]]:
    """Return a copy of a Bundle with these repairs, and a warning for each. It may still be invalid."""
    repair, bundle = _Repair(), _parsed(write(sent))
    repair.resource(bundle, "Bundle")
    return _parsed(relinked(write(bundle), repair.links)), repair.warnings


class _Repair:
    """One pass over a Bundle, which changes it in place."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.links: dict[str, str] = {}
        """The new form of each link to a replaced id."""

    def resource(self, resource: Resource, path: str, *, is_contained: bool = False) -> None:
        if "id" in resource and not _IS_ID(resource["id"]):
            old, new = resource["id"], checksum(write(resource["id"])).hex()
            prefix = "#" if is_contained else f"{resource.get('resourceType')}/"
            resource["id"] = new
            if old:
                self.links[f"{prefix}{old}"] = prefix + new
            self.warnings.append(f"{path}.id is invalid, and was replaced.")
        meta = resource.get("meta")
        if isinstance(meta, dict) and "versionId" in meta and not _IS_ID(meta["versionId"]):
            meta["versionId"] = checksum(write(meta["versionId"])).hex()
            self.warnings.append(f"{path}.meta.versionId is invalid, and was replaced.")
        self._narratives(resource, path)
        for number, each in _objects(resource, "contained"):
            self.resource(each, f"{path}.contained[{number}]", is_contained=True)
        for number, entry in _objects(resource, "entry"):
            if isinstance(entry.get("resource"), dict):
                self._entry(entry, f"{path}.entry[{number}]")

    def _entry(self, entry: Resource, path: str) -> None:
        resource, url = entry["resource"], entry.get("fullUrl")
        old = f"{resource.get('resourceType')}/{resource.get('id')}"
        self.resource(resource, f"{path}.resource")
        if old in self.links and isinstance(url, str) and url.endswith(f"/{old}"):
            self.links[url] = url.removesuffix(old) + self.links[old]
            entry["fullUrl"] = self.links[url]

    def _narratives(self, element: Resource, path: str) -> None:
        """Drop the invalid narratives of a resource and its sections."""
        if "text" in element and (fault := fault_of_element("Narrative", element["text"])):
            del element["text"]
            self.warnings.append(f"{path}.text was dropped, and is only in the original. {fault[:200]}")
        for number, section in _objects(element, "section"):
            self._narratives(section, f"{path}.section[{number}]")


def _objects(element: Resource, name: str) -> list[tuple[int, Any]]:
    """Return the objects in a member that should be an array of them, with their indexes."""
    items = element.get(name)
    return [(at, each) for at, each in enumerate(items) if isinstance(each, dict)] if isinstance(items, list) else []


def _parsed(content: bytes) -> Resource:
    return read(content, bytes_max=len(content))
