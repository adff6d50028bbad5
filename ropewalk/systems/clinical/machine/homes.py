"""The home site of a record: the site that created it, which decides its strong writes.

The first version in a record's history names that site. An entry overrides it:

    "home/Slot/9"    written before a strong write creates the record, or when its history is erased

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Checked by: tests/systems/clinical/test_strong.py
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from ropewalk.systems.clinical.machine.consent_index import keys_with
from ropewalk.systems.clinical.machine.ownership import record_key
from ropewalk.systems.clinical.machine.versions import ResourceVersion, Versions, earlier_behind, earlier_key

State = Mapping[str, Versions]

BY_NAME: Final = "@"
"""The prefix of a home that is a site's name. Other homes are the mark of a site's log, as in version ids."""

_ENTRY: Final = "home/"
_FIRST: Final = ResourceVersion(1, "", 0)


def home_of(state: State, key: str) -> str:
    """Return a record's home, or an empty string if it is unknown. Of concurrent creations, the earliest counts."""
    versions = state.get(_ENTRY + key, ())
    if not versions and (versions := state.get(key, ())) and any(each.number > 1 for each in versions):
        # Releases up to 0.3.0 erased first versions without leaving an entry.
        earlier = [*keys_with(state, earlier_key(key, _FIRST))] or [*keys_with(state, earlier_behind(key))][-1:]
        versions += tuple([version for each in earlier for version in state[each]])
    return min(versions, key=lambda each: (each.number, each.time_ms, each.site), default=_FIRST).site


def claimed(state: State, keys: Iterable[str], site: str, *, time_ms: int) -> dict[str, Versions]:
    """Return the writes that make `site` the home of the records that have none."""
    return {_ENTRY + key: (ResourceVersion(1, BY_NAME + site, time_ms),) for key in keys if not home_of(state, key)}


def after_erasure(state: State, erased: Collection[str]) -> dict[str, Versions | None]:
    """Return the writes that keep the homes of records whose history is erased, and remove those of erased ones."""
    writes: dict[str, Versions | None] = {}
    for key in dict.fromkeys(map(record_key, erased)):
        if key in erased and _ENTRY + key in state:
            writes[_ENTRY + key] = None
        elif key not in erased and key in state and _ENTRY + key not in state:
            writes[_ENTRY + key] = (ResourceVersion(1, home_of(state, key), 0),)
    return writes
