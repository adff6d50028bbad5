"""The console panel of media: its titles, and how many copies of their files there are.

Checked by: tests/console/test_systems.py
"""

from typing import Final

from ropewalk.core import Page
from ropewalk.http import Endpoint, ServiceClient
from ropewalk.replication.blobs import COPIES
from ropewalk.replication.caches import Group
from ropewalk.runtime import Fact, Panel, Rows, ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.media.messages import ListTitles, Title

_LISTED: Final = 100
_WAIT_S: Final = 2.0


async def show(group: Group, titles: Endpoint[ListTitles, Page[Title]], service: ServiceHandle) -> Panel:
    """Build the media console panel."""
    found = (
        await ServiceClient(service).ask(titles, ListTitles(limit=_LISTED), level=ANY_STALENESS, deadline_s=_WAIT_S)
    ).items
    edges = [each for each in group.edges if each.state == "up"]
    copies = 1 + min(COPIES, len(edges))
    rows = [
        (each.title, "live" if each.is_live else "recorded", each.files, f"{each.bytes / 10**6:,.1f} MB")
        for each in found
    ]
    facts = [
        Fact("Titles", f"{len(found)}{' or more' if len(found) == _LISTED else ''}"),
        Fact("Live now", str(sum(each.is_live for each in found))),
        Fact("Edge nodes", str(len(edges)), ", ".join(each.url for each in edges[:5])),
    ]
    told = (
        "One node may be lost without losing a segment." if len(edges) else "Start an edge node to have another one."
    )
    tables = [Rows("Titles", ("Title", "Kind", "Files", "Size"), rows, "Nothing is published yet.", (2, 3))]
    return Panel(f"{copies} {'copy' if copies == 1 else 'copies'} of each segment", told, facts, tables)
