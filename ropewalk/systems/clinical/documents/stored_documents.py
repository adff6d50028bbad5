"""The originals and the records of the documents that are already unpacked.

Not given:  a check of the caller's rights or consents, and an audit event.
Checked by: tests/systems/clinical/test_unpack_missing.py, test_unpack_patients.py
"""

import asyncio
from collections.abc import Sequence

from ropewalk.systems.clinical.documents.documents import DocumentBundle, original_of
from ropewalk.systems.clinical.routes.search_routes import searched
from ropewalk.systems.clinical.search.search import ALL, all_matches
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import resource_in


async def stored_document(caller: FhirRequest, key: str) -> DocumentBundle | None:
    """Return an unpacked document, or None if its original was deleted, or replaced by something else."""
    await asyncio.sleep(0)
    versions = await caller.current_versions(key) if key.startswith("Bundle/") else ()
    try:
        return DocumentBundle(resource_in(versions), key.partition("/")[2]) if versions else None
    except Refused:
        return None


async def unpacked_keys(caller: FhirRequest, finder: Finder, type_: str, patients: Sequence[str]) -> list[str]:
    """Return the keys of these patients' records of one type that documents have created."""
    search = searched(type_, [("patient", ",".join(patients))], base=caller.base)
    hits = await all_matches(await finder.caught_up(caller.service), search, limit=ALL)
    return [each.key for each in hits if original_of(each.key)]
