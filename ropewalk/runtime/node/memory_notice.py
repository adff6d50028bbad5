"""The notice that a process has used most of its memory, before the kernel ends it.

Checked by: tests/runtime/node/test_memory_notice.py
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ropewalk.core.attention import Finding
from ropewalk.host.memory_limit import private_bytes
from ropewalk.runtime.partition.local import LocalPartition

_USED_PERCENT_MAX: Final = 75
"""The rest is room for a snapshot, which copies the state that is in memory."""

_MB: Final = 1_000_000


def memory_notice(
    node: str, replicas: Iterable[LocalPartition], *, limit_bytes: int | None, workers: int
) -> Iterator[Finding]:
    """Yield a notice if this process uses most of its share of the memory that a node's workers have together."""
    if limit_bytes is None:
        return
    used, share = private_bytes(), limit_bytes // workers
    if used * 100 <= share * _USED_PERCENT_MAX:
        return
    if workers == 1:
        problem = f"{node} uses {used // _MB:,} MB of memory, and may use {share // _MB:,} MB."
    else:
        problem = f"A worker of {node} uses {used // _MB:,} MB of memory, and its share is {share // _MB:,} MB."
    sizes = [(each.replica.checkpoints.newest_bytes, each.log_name) for each in replicas]
    size, log = max(sizes, default=(0, ""))
    reason = f"Its largest state in memory is that of {log}, with a snapshot of {size // _MB:,} MB."
    yield Finding(
        "memory",
        node,
        problem,
        reason if size >= _MB else "",
        "Give it more memory, lower --cache-mb, or keep a large service's values on disk with `on_disk=True`.",
        is_notice=True,
    )
