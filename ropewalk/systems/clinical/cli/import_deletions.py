"""The deletions in a history that is imported: each deletes the unedited copy of its record.

Checked by: tests/systems/clinical/cli/test_import_sources.py
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import groupby, islice
from typing import Final, NamedTuple

from ropewalk.cli import CommandClient, Denied, Refusal
from ropewalk.systems.clinical.cli.import_remote import delete_version, local_records
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.site.origins import Origin, has_same_content, last_imported, origins_of

_TOGETHER: Final = 100
"""The most ids in one search."""


class Deletion(NamedTuple):
    """A history's deletion, at the place `where` of the input. `origin` is the record and its time at the source."""

    where: str
    origin: Origin


def apply_deletions(
    client: CommandClient, deletions: Mapping[str, Deletion], *, replace: bool
) -> tuple[int, list[str]]:
    """Delete the records at these local keys. Return their count, and the reason for each that stays."""
    count, refused = 0, list[str]()
    for key in _stored_keys(client, deletions):
        deletion = deletions[key]
        try:
            history = [*local_records(client, f"{key}/_history")]
            imported = last_imported(history)
            if not replace and imported and deletion.origin.age.is_before(origins_of(imported)[-1].age):
                continue
            if not replace and (obstacle := _obstacle(history, imported, deletion.origin)):
                advice = "Check it. Then delete it, or pass --replace."
                refused.append(f"{deletion.where}: {key} was deleted at its source, but {obstacle}. {advice}")
                continue
            delete_version(client, history[0])
            count += 1
        except Denied:
            raise
        except Refusal as refusal:
            refused.append(f"{deletion.where}: The deletion of {key} was not applied: {refusal.message}")
    return count, refused


def _obstacle(history: list[Resource], imported: Resource | None, origin: Origin) -> str:
    if imported is None:
        return "the record here has no origin that shows it to be a copy"
    urls = {each.record for each in (origins_of(imported)[-1], origin) if "://" in each.record}
    if len(urls) > 1:
        return "the record here is from another server"
    return "" if has_same_content(history[0], imported) else "edited here"


def _stored_keys(client: CommandClient, deletions: Mapping[str, Deletion]) -> Iterator[str]:
    """Yield the keys of the records that the server has, or may have if the caller can't search for them all."""
    for type_, group in groupby(sorted(deletions), key=lambda key: key.partition("/")[0]):
        while keys := [*islice(group, _TOGETHER)]:
            search = f"{type_}?_elements=id&_id={','.join(key.partition('/')[2] for key in keys)}"
            with suppress(Refusal):
                keys = [f"{type_}/{each['id']}" for each in local_records(client, search)]
            yield from keys
