"""Notes, as a service with sites and as the same service without."""

from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Service
from ropewalk.replication.sites.service import with_sites


class Put(msgspec.Struct, frozen=True, tag=True):
    """Write a note."""

    key: str
    text: str


def apply(_: Mapping[str, str], entry: Entry[Put]) -> Applied[None]:
    """Keep the newest note."""
    return Applied(None, writes={entry.command.key: entry.command.text})


PLAIN = Service.keyed("notes", commands=Put, value=str, reply=None, apply=apply)
NOTES = with_sites(PLAIN)
