"""The port through which an activation reads and writes journals. `JournalClient` implements it for workers.

Checked by: tests/coordination/workflows/
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol, cast

from ropewalk.coordination.workflows.messages import GetJournal, JournalPage, Note, Refused
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.errors import Rejected


class Journal(Protocol):
    """An activation's access to the journals. `name` is the name of the service that stores them."""

    name: str

    async def read(self, query: GetJournal) -> JournalPage | None:
        """Return a page of a journal, which includes all entries that were written before this call."""
        ...

    def replay_slots(self, id_: str) -> asyncio.Semaphore:
        """Return the limit that a run shares with others while it reads and replays more than one page."""
        ...

    def add(self, note: Note, then: Callable[[int], None], on_invalid: Callable[[Rejected], None]) -> None:
        """Write a note after all earlier ones. `then` gets its entry number, or 0 if it is refused.

        If the note itself can't be stored, `on_invalid` gets the error instead.
        """
        ...

    def watching(self, id_: str, notify: Callable[[], None]) -> AbstractContextManager[object]:
        """Call `notify` when others may have added an entry to a run's journal since it was read."""
        ...

    async def until_archived(self, id_: str, *, only_probes: bool) -> float:
        """Return 0 once the archive has a run's journal so far, or if it works and the caller `only_probes`.

        If it has stopped, return the seconds after which to ask again.
        """
        ...


class DirectJournal:
    """A `Journal` for tests, on functions that apply an encoded command or query to a run's partition at once."""

    def __init__(
        self, write: Callable[[str, bytes], bytes], read: Callable[[str, bytes], bytes], name: str = "workflows"
    ) -> None:
        self._write, self._read, self.name = write, read, name

    async def read(self, query: GetJournal) -> JournalPage | None:
        """Return a page of a journal."""
        return cast(JournalPage | None, decode_value(self._read(query.id, encode_value(query)), JournalPage | None))

    def replay_slots(self, id_: str) -> asyncio.Semaphore:
        """Return a free slot: a read here never lets another run begin."""
        del id_
        return asyncio.Semaphore()

    def add(self, note: Note, then: Callable[[int], None], on_invalid: Callable[[Rejected], None]) -> None:
        """Write a note, and pass its entry number to `then`. Any error is raised."""
        del on_invalid
        reply = decode_value(self._write(note.id, encode_value(note)), int | Refused)
        then(reply if isinstance(reply, int) else 0)

    def watching(self, id_: str, notify: Callable[[], None]) -> AbstractContextManager[object]:
        """Watch nothing: the entries of others are found with the next note, or by the next activation."""
        del id_, notify
        return nullcontext()

    async def until_archived(self, id_: str, *, only_probes: bool) -> float:
        """Return 0: tests have no archive."""
        del id_, only_probes
        return 0.0
