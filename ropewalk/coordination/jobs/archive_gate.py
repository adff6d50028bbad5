"""Tells a job queue how far the archive can restore it, which releases the jobs with `after_archive`.

Promise:    such a job is leased only after a restore to the latest moment has it, with all that has caused it.
Checked by: tests/effects/test_after_archive.py
"""

from collections.abc import Iterator
from typing import cast

from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import NoteArchived
from ropewalk.core.attention import Finding
from ropewalk.core.codec import encode_message
from ropewalk.core.machine import NO_ID, Request
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition


async def release_archived(leader: LocalPartition, position: int) -> None:
    """Release a partition's jobs that were held up to an archived position."""
    if cast(JobMachine, leader.partition.machine).queues_with_holds():
        await leader.submit([Request(NO_ID, encode_message(NoteArchived(position)))], priority=Priority.CRITICAL)


def held_job_findings(own: Node) -> Iterator[Finding]:
    """Yield a finding for each queue whose jobs wait for an archive that has stopped."""
    archive = own.cluster.archive
    for replica in own.local_replicas if archive.is_stopped else ():
        for name in cast(JobMachine, replica.partition.machine).queues_with_holds():
            yield archive.finding(f"{own.name}/{name}", f"Jobs in the queue {name} of {own.name}")
