"""Background scrubbing of blobs: every byte is read, at a rate that does not disturb the node's work.

Checked by: tests/runtime/partition/test_checkpoints.py, tests/replication/blobs/test_replicated_store.py
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from ropewalk.errors import Damaged, NotAccepted

LOG = logging.getLogger("ropewalk")

_BYTES_PER_S: Final = 128 * 1_048_576
"""The scrubbing rate: 10 GB take 80 s, at 2 % of a CPU with fast checksums or 10 % with SHA-256."""


async def check_slowly(
    names: Iterable[str],
    check: Callable[[str], Awaitable[int]],
    *,
    log_name: str,
    damaged: Callable[[Damaged], None] = lambda _: None,
) -> list[str]:
    """Check blobs one by one, log the damaged ones, and return their error messages.

    `check` returns how many bytes it read; it raises KeyError for a blob that was removed meanwhile. `damaged` is
    called as soon as damage is found.
    """
    left, found = deque(names), list[str]()
    while left:
        name, pause_s = left.popleft(), 0.0
        try:
            pause_s = await check(name) / _BYTES_PER_S
        except KeyError:
            LOG.debug("%s: blob %s was removed before it was checked", log_name, name)
        except NotAccepted as error:
            left.append(name)
            pause_s = error.retry_after_s
        except Damaged as error:
            LOG.error("%s: %s", log_name, error)
            damaged(error)
            found.append(str(error))
        await asyncio.sleep(pause_s)
    return found
