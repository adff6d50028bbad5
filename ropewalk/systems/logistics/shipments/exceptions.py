"""The EPCIS events that give their items the status `exception`.

Logs are replayed, so a change of these rules needs a new version of the machine.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/shipments/test_capture.py
"""

from typing import Final

import msgspec

from ropewalk.systems.logistics.shipments.epcis.keys import canonical
from ropewalk.systems.logistics.shipments.epcis.vocabulary import DISPOSITIONS, PARTIES, STEPS

RECEIVED_ELSEWHERE: Final = "received_elsewhere"
"""The disposition that is shown for goods that were received at another place. The CBV has none for that."""

_EXCEPTIONAL: Final = frozenset(
    {
        "damaged", "destroyed", "disposed", "expired", "mismatch_class", "mismatch_instance", "mismatch_quantity",
        "needs_replacement", "no_pedigree_match", "non_conformant", "non_sellable_other", "recalled", "stolen",
        "unavailable",
    }
)  # fmt: skip
"""The dispositions of the CBV that say that something is wrong with the goods."""


class _Persistent(msgspec.Struct, frozen=True):
    set: tuple[str, ...] = ()


class _Destination(msgspec.Struct, frozen=True):
    type: str
    destination: str


class _Location(msgspec.Struct, frozen=True):
    id: str


class Circumstances(msgspec.Struct, frozen=True, rename="camel"):
    """The fields of a valid EPCIS event that say in which condition its goods are, and where."""

    biz_step: str = ""
    disposition: str = ""
    persistent_disposition: _Persistent = _Persistent()
    destination_list: tuple[_Destination, ...] = ()
    biz_location: _Location | None = None
    read_point: _Location | None = None

    @property
    def condition(self) -> str:
        """The disposition that says what is wrong with the goods, or an empty string."""
        words = map(DISPOSITIONS.word_of, (self.disposition, *self.persistent_disposition.set))
        implied = "destroyed" if STEPS.word_of(self.biz_step) == "destroying" else ""
        return next((each for each in words if each in _EXCEPTIONAL), implied)

    @property
    def is_elsewhere(self) -> bool:
        """True if the event names a destination, and happened at another site."""
        listed = [each.destination for each in self.destination_list if PARTIES.word_of(each.type) == "location"]
        places = [_site(each.id) for each in (self.biz_location, self.read_point) if each is not None]
        # Coordinates say nothing about the identifier of a site.
        sites = {each for each in places if not each.startswith("geo:")}
        return bool(listed and sites) and sites.isdisjoint(map(_site, listed))


def circumstances_of(event: bytes) -> Circumstances:
    """Parse the JSON of a valid event of a standard type."""
    return msgspec.json.decode(event, type=Circumstances)


def _site(location: str) -> str:
    """Return a location in its canonical notation, without the GLN extension that names a door or a shelf."""
    return canonical(location).partition("/254/")[0]
