"""Page cursors that name their search index. A rebuilt index has another order, so an old cursor would skip records.

Checked by: tests/systems/clinical/test_several_nodes.py
"""

import re
from http import HTTPStatus
from typing import Final

from ropewalk.storage import InvertedIndex
from ropewalk.systems.clinical.site.outcomes import refused

_GENERATION: Final = re.compile("[0-9a-f]{8}-")


class IndexCursor:
    """A caller's position `after` in an index. Raises Refused (410) if `text` is a cursor of another index."""

    def __init__(self, store: InvertedIndex, text: str) -> None:
        self._prefix = f"{store.generation:08x}-"
        # The cursors of earlier releases name no index.
        if _GENERATION.match(text) and not text.startswith(self._prefix):
            raise refused(
                HTTPStatus.GONE, "The search index was rebuilt since the last page. Begin at the first page."
            )
        self.after = text.removeprefix(self._prefix)

    def next(self, after: str | None) -> str | None:
        """Return the cursor for the page after this position, if there is one."""
        return None if after is None else self._prefix + after
