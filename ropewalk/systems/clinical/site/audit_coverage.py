"""Which audit trails exist. A trail stays at its site, so a site that starts empty again begins another.

Checked by: tests/systems/clinical/cli/test_lost_trails.py
"""

import msgspec


class KnownTrail(msgspec.Struct, frozen=True):
    """An audit trail of a `site`, identified by `since`: when the site first wrote a record or heard from a peer.

    `is_here` marks the trail of the server that answers. A site with several trails has lost all but one. One with
    `until` is the period of a trail that a restore has lost.
    """

    site: str
    since: str
    is_here: bool = False
    until: str | msgspec.UnsetType = msgspec.UNSET

    @property
    def warning(self) -> str:
        """The text for a report that lacks this trail."""
        if self.until:
            period = f"{self.since} to {self.until}"
            return (
                f"The audit trail of {self.site} is incomplete: it was restored, and lacks the events from {period}."
            )
        return f"The audit trail of {self.site} is incomplete: the part that began at {self.since} is missing."


def lost_here(trails: list[KnownTrail]) -> list[KnownTrail]:
    """Return the other trails and the lost periods of the site that has listed these."""
    own = {each.site for each in trails if each.is_here}
    return [each for each in trails if each.until or (each.site in own and not each.is_here)]
