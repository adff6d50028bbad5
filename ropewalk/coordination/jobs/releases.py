"""The order of an app's releases, by which code knows the values that it must leave to newer code.

A release's *parent* is the one that ran when it was first deployed. So a rollback begins a branch:

    old ─┬─ new                    rolled back
         └─ hotfix ── hotfix 2

Code can have removed a field on purpose only if the field's writer is in its `lineage`. All other releases count as
newer, so `new` and the hotfixes are newer than each other. An app's schema has such a tree too.

A release that only workers run joins the lineage with the nodes' next new release, unless a rollback comes first.

The queue doesn't read a job's stamp, except for the release with which that begins.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/database/evolution/test_workers.py, test_hotfixes.py, tests/coordination/jobs/test_releases.py
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import LeasedJob, Poll
from ropewalk.coordination.jobs.shard_marks import shard_of
from ropewalk.core.sealed_values import SEALED_START

_KEPT: Final = 64

_LEFT_BEHIND_KEPT: Final = 64
"""A forgotten release counts as older. So those outside the lineage have their own bound, which no deploy uses up."""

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


def lineage(parents: Mapping[bytes, bytes], release: bytes) -> list[bytes]:
    """Return a known release and its ancestors, oldest last."""
    line = []
    while release in parents:
        line.append(release)
        release = parents[release]
    return line


def unbranched(releases: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the parents of releases that have followed each other without a rollback."""
    return dict(zip(releases, [b"", *releases], strict=False))


def pruned(parents: Mapping[bytes, bytes], current: bytes, lineage_max: int) -> dict[bytes, bytes]:
    """Return a tree without the oldest ancestors of the current release, and the oldest of the other releases."""
    line = lineage(parents, current)
    left_behind = [each for each in parents if each not in line]
    kept = {*line[:lineage_max], *left_behind[-_LEFT_BEHIND_KEPT:]}
    # A forgotten parent may be deployed again as its own descendant.
    return {each: parent if parent in kept else b"" for each, parent in parents.items() if each in kept}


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
    parents: dict[bytes, bytes] | msgspec.UnsetType = msgspec.UNSET
    """Since version 12: the parent of each release in `seen`."""
    undeployed: list[bytes] | msgspec.UnsetType = msgspec.UNSET
    """Since version 12: the releases that were never `current`. Their deploy gives them a new parent."""
    pending: list[bytes] | msgspec.UnsetType = msgspec.UNSET
    """Since version 12: the `undeployed` releases that are in no other one's lineage yet, in the order of `seen`."""

    def add(self, release: bytes) -> None:
        """Take note of a release, unless it is known."""
        if release in self.seen:
            return
        if self.parents is msgspec.UNSET:
            self.seen = [*self.seen, release][-_KEPT:]
        else:
            self.undeployed = [*(self.undeployed or ()), release]
            self.pending = [*(self.pending or ()), release]
            self._keep(self.parents | {release: self.current}, self.current)

    def descend(self, release: bytes, newer: Collection[bytes], deployed: Collection[bytes]) -> None:
        """Give the nodes' next release a parent outside the `newer` ones, unless it has run before."""
        parents, undeployed = self.parents, self.undeployed or []
        if parents is msgspec.UNSET:
            # Up to version 11, only `current` told of a rollback.
            parents = unbranched(self.seen)
            line = lineage(parents, self.current)
            undeployed = [each for each in self.seen if each not in line]
            # Only the app's schema tells whether the later releases were rolled back, or ran only on workers.
            if self.current in deployed and not any(each in deployed and each != release for each in undeployed):
                parents |= dict.fromkeys(undeployed, self.current)
                self.parents, self.pending = parents, undeployed
        if release not in parents or release in undeployed:
            ancestors = (each for each in lineage(parents, self.current) if each not in (*newer, *undeployed))
            parents = self._inserted(parents, release, next(ancestors, b""), newer)
        self.undeployed = [each for each in undeployed if each != release]
        self._keep(parents, release)

    def _inserted(
        self, parents: Mapping[bytes, bytes], release: bytes, parent: bytes, newer: Collection[bytes]
    ) -> dict[bytes, bytes]:
        """Return a tree with a release below a parent, and among that one's `pending` children in the order seen."""
        # It may be in the lineage already, from the time when only workers ran it.
        tree = {each: parents[release] if above == release else above for each, above in parents.items()}
        earlier = [each for each in self._pending_before(release, parent) if each not in newer]
        tree |= zip([*earlier, release], [parent, *earlier], strict=True)
        self.pending = [each for each in self.pending or () if each not in (*earlier, release)]
        return tree | {each: release for each in self.pending if tree[each] == parent and each not in newer}

    def _pending_before(self, release: bytes, parent: bytes) -> list[bytes]:
        """Return a parent's `pending` children that were seen before a release."""
        before = self.seen[: self.seen.index(release)] if release in self.seen else self.seen
        return [each for each in self.pending or () if each in before and (self.parents or {})[each] == parent]

    def _keep(self, parents: Mapping[bytes, bytes], current: bytes) -> None:
        self.parents = pruned(parents, current, _KEPT)
        self.seen = [*self.parents]
        self.undeployed = [each for each in self.undeployed or () if each in self.parents]
        self.pending = [each for each in self.pending or () if each in self.parents] or msgspec.UNSET

    def as_of_version_11(self) -> Releases:
        """Return these releases as a partition with that version reads them in a message."""
        return msgspec.structs.replace(self, parents=msgspec.UNSET, undeployed=msgspec.UNSET, pending=msgspec.UNSET)

    def define(self, release: bytes, types: Mapping[str, bytes]) -> None:
        """Take note of the nodes' code."""
        self.add(release)
        self.current = release
        self.types = {name: each if self.types.get(name, each) == each else b"" for name, each in types.items()}

    def newer_than(self, release: bytes) -> tuple[bytes, ...]:
        """Return the releases whose values a worker must read whole. That of the nodes is among them."""
        self.add(release)
        if self.parents is msgspec.UNSET:
            later = dict.fromkeys([*self.seen[self.seen.index(release) + 1 :], self.current])
            return tuple([each for each in later if each not in (release, b"")])
        older = {*lineage(self.parents, self.current)[1:]}
        if release != self.current:
            # A hotfix's worker may have polled before the nodes were rolled back, so both lineages count.
            older.intersection_update(lineage(self.parents, release))
        if release in (self.pending or ()):
            older.update(self._pending_before(release, self.current))
        return tuple([each for each in self.seen if each not in older and each != release])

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
