"""The order of an app's releases, by which a worker knows the jobs that it must leave to newer code.

The queue doesn't read a job's stamp, except for the release with which that begins.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/database/evolution/test_workers.py
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import LeasedJob, Poll
from ropewalk.coordination.jobs.shard_marks import shard_of
from ropewalk.core.sealed_values import SEALED_START

_KEPT: Final = 64

NO_STAMPS: Final = "Its worker runs Ropewalk 0.5.0 or earlier, which can't convert its values."

UNREADABLE: Final = "Its worker runs an earlier release of Ropewalk, which can't read the run."

ACTIVATION_FORM: Final = 16
"""The newest form of a workflow's activation. It is the version of the journal's machine that has introduced it."""

_FORM_OF_06: Final = 9
_FORM_OF_SHARDS: Final = 15
_FORM_OF_SEALED_DIGESTS: Final = 16
_FORM: Final = re.compile(rb"\[(\d{1,9}),")


def can_read(poll: Poll, job: LeasedJob) -> bool:
    """Return False for an activation whose form an app's worker doesn't know. Polls of 0.6.0 have no `reads`."""
    if poll.release and poll.reads < _FORM_OF_SHARDS and job.id.startswith("workflow/") and shard_of(job.id):
        # Even a step's job would get another key there.
        return False
    form = _FORM.match(job.arguments) if job.queue.startswith("workflow/") else None
    if form is None:
        return True
    return int(form[1]) <= (poll.reads or (_FORM_OF_06 if poll.release else 0))


def may_misread(poll: Poll, job: LeasedJob) -> bool:
    """Return True if an app's worker may take a sealed digest for a plain one, and so fail the job for good."""
    is_earlier = bool(poll.release) and poll.reads < _FORM_OF_SEALED_DIGESTS
    return is_earlier and (SEALED_START in job.receipts or SEALED_START in job.context)


class Releases(msgspec.Struct):
    """The releases that a partition has `seen`, oldest first, and the `current` one of the nodes.

    `types` has a checksum of each queue's types, which is empty once they have changed. `declined` has the id of the
    job that a queue's workers last left to others, and their reason. Until it ends, `takers` has their release, and a
    worker of another one.
    """

    seen: list[bytes] = []
    current: bytes = b""
    types: dict[str, bytes] = {}
    declined: dict[str, tuple[str, str]] = {}
    takers: dict[str, tuple[bytes, str]] | msgspec.UnsetType = msgspec.UNSET
    withheld: dict[str, list[str]] | msgspec.UnsetType = msgspec.UNSET
    """Since version 11: for a listed worker, the queues that give it no jobs because its code has stricter limits."""

    def add(self, release: bytes) -> None:
        """Take note of a release, unless it is known."""
        if release not in self.seen:
            self.seen = [*self.seen, release][-_KEPT:]

    def define(self, release: bytes, types: Mapping[str, bytes]) -> None:
        """Take note of the nodes' code."""
        self.add(release)
        self.current = release
        self.types = {name: each if self.types.get(name, each) == each else b"" for name, each in types.items()}

    def newer_than(self, release: bytes) -> tuple[bytes, ...]:
        """Return the releases whose values a worker must read whole. That of the nodes is among them."""
        self.add(release)
        later = dict.fromkeys([*self.seen[self.seen.index(release) + 1 :], self.current])
        return tuple([each for each in later if each not in (release, b"")])

    def decline(self, queue: str, id_: str, reason: str, release: bytes) -> None:
        """Take note that a worker of a release has left a job to others."""
        self.declined[queue], self.takers = (id_, reason), self.takers or {}
        if queue not in self.takers or self.takers[queue][0] != release:
            self.takers[queue] = release, ""

    def queues_for(self, poll: Poll, is_present: Callable[[str], bool]) -> Sequence[str]:
        """Return a poll's queues, without those that it must leave to a taker, which might lose every race."""
        takers, withheld = self.takers or {}, set()
        for queue, (release, taker) in list(takers.items()):
            if queue not in self.declined:
                del takers[queue]
            elif poll.release == release and taker and is_present(taker):
                withheld.add(queue)
            elif poll.release not in (release, b"") and queue in poll.queues:
                takers[queue] = release, poll.worker
        return [each for each in poll.queues if each not in withheld]
