"""The mark in the id of a workflow's run that names its shard of the journal: see `workflows.shards`.

    promote~=3:9f…            a run in partition 3
    promote~=3:9f…~41…        its child
    workflow/promote~=3:9f…/  the beginning of the ids of its jobs

No key gives such an id, since a key follows the colon, and a caller's name has no equals sign.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_shards.py
"""

import re
from typing import Final

_MARKED: Final = re.compile(r"((?:workflow/)?\w{1,64})~=([1-9][0-9]{0,2})(?=:[0-9a-f]{31})")


def shard_of(id_: str) -> int:
    """Return the shard that the id of a run, or of one of its jobs, names. Return 0 if it has no mark."""
    match = _MARKED.match(id_) if "~=" in id_ else None
    return int(match[2]) if match else 0


def marked(id_: str, shard: int) -> str:
    """Return a generated id with the mark of a shard, or for 0 as it is."""
    return id_.replace(":", f"~={shard}:", 1) if shard else id_


def unmarked(id_: str) -> str:
    """Return an id as idempotency keys have it. A command that a restore repeats may choose another shard."""
    match = _MARKED.match(id_) if "~=" in id_ else None
    return match[1] + id_[match.end() :] if match else id_
