"""US Core's `$docref` operation as a search of a patient's stored documents. No document is generated.

Checked by: tests/systems/clinical/test_docref.py
"""

from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from ropewalk.systems.clinical.fhir.index_entries import time_span
from ropewalk.systems.clinical.fhir.search import Pairs, Search, with_ids
from ropewalk.systems.clinical.search.bundles import AFTER
from ropewalk.systems.clinical.site.outcomes import refused

DOCUMENT: Final = "DocumentReference"

_SUMMARY: Final = "http://loinc.org|34133-9"
"""The type of a Continuity of Care Document (CCD), which is returned if the caller gives only a patient."""

_SINGLE: Final = ("patient", "start", "end", "on-demand")
_OF_PAGES: Final = ("_count", "_format", "_pretty")


def docref_query(pairs: Pairs) -> list[tuple[str, str]]:
    """Translate the parameters of `$docref` into those of a search. Raises Refused if they are invalid."""
    pairs = list(pairs)
    names, given = [name for name, _ in pairs], dict(pairs)
    for name in given:
        if name not in (*_SINGLE, *_OF_PAGES, "type", AFTER):
            text = f"$docref has no parameter {name!r} here. It has patient, start, end, type and on-demand."
            raise refused(HTTPStatus.BAD_REQUEST, text, expression=name)
        if name in _SINGLE and names.count(name) > 1:
            raise refused(HTTPStatus.BAD_REQUEST, f"$docref takes {name} once.", expression=name)
    if not given.get("patient") or "," in given["patient"]:
        raise refused(HTTPStatus.BAD_REQUEST, "$docref needs one patient, as in patient=17.", expression="patient")
    if given.get("on-demand", "false") not in ("true", "false"):
        text = f"Invalid on-demand {given['on-demand']!r}. Use true or false."
        raise refused(HTTPStatus.BAD_REQUEST, text, expression="on-demand")
    query = [("patient", given["patient"]), ("_sort", "-date")]
    query += [(name, value) for name, value in pairs if name in _OF_PAGES]
    for name, prefix in (("start", "ge"), ("end", "le")):
        if name in given:
            if time_span(given[name].replace(" ", "+")) is None:
                text = f"Invalid {name} {given[name]!r}. Use a date or a time, as in 2020-01-31T09:10:11Z."
                raise refused(HTTPStatus.BAD_REQUEST, text, expression=name)
            query.append(("period", prefix + given[name]))
    types = [value for name, value in pairs if name == "type"]
    if wants_latest(pairs):
        return [*query, ("type", ",".join(types or [_SUMMARY])), ("status", "current")]
    return [*query, *([("type", ",".join(types))] if types else []), ("status:not", "entered-in-error")]


def wants_latest(pairs: Pairs) -> bool:
    """Return whether only the most recent document is in scope, because no dates are given."""
    return not any(name in ("start", "end") for name, _ in pairs)


def in_scope(search: Search, pairs: Pairs) -> Search:
    """Return the `$docref` search, changed to match nothing if only on-demand documents are requested."""
    if ("on-demand", "true") in pairs:
        return replace(search, conditions=(*search.conditions, with_ids(DOCUMENT, ())))
    return search
