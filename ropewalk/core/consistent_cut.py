"""A consistent cut across partitions that exchange messages: each one's progress at the same moment.

    bank/0   1 ── 2 ── 3 ── 4 ─┊─ 5        message 7 to bank/1 was sent in 3
    bank/1   1 ── 2 ─┊─ 3 ── 4             and accepted in 2: both are in the cut

A system restored from a cut must be able to continue by itself. So no receiver may have accepted more than its sender
sent, and no sender may have dropped a message that its receiver lacks.

Checked by: tests/core/test_consistent_cut.py
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.mailbox import ANCHOR_BITS, ANCHORS, EVENTS, MailCounts
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import count_of, log_name
from ropewalk.errors import Damaged


class Reached(msgspec.Struct, frozen=True):
    """A partition's progress: its last applied position, its message counts, and its newest encoded results.

    `checksum` is that of the record at `position`, and `events` the number of its last event. Once an online split
    has begun, `logs` is the service's number of logs, of which the last `dormant` have no keys yet. `parent` is the
    partition from which this one got its keys.
    """

    position: Position
    mail: MailCounts
    results: bytes = b""
    checksum: bytes = b""
    events: int = 0
    logs: int = 0
    dormant: int = 0
    parent: int | None = None


def reached(partition: Partition) -> Reached:
    """Return a partition's current progress."""
    position = partition.applied.position
    # Of commands that raised nobody was told anything yet, so a replay may come to something else.
    results = b"" if partition.results.has_unnoted_failures else partition.marked(position)
    at = Reached(position, partition.mailbox.counts(), results, partition.applied.checksum, partition.feed.last)
    if (topology := partition.topology) is None or topology.logs <= partition.partitions:
        return at
    dormant = topology.logs - count_of(topology.partitioning)
    return msgspec.structs.replace(at, logs=topology.logs, dormant=dormant, parent=topology.parent)


def known_logs(cut: Mapping[str, Reached]) -> set[str]:
    """Return the logs of a cut, and those that its partitions know to exist."""
    counts = sorted({(log.rpartition("/")[0], at.logs) for log, at in cut.items()})
    return {*cut, *(log_name(service, number) for service, count in counts for number in range(count))}


def missing_logs(cut: Mapping[str, Reached], expected: Iterable[str] = ()) -> list[str]:
    """Return the known or `expected` logs that a cut lacks.

    It needs no dormant log that no partition has heard from: that one's messages are all still in their outboxes. So
    a split that can't create a log stops no backup.
    """
    if not (missing := known_logs(cut).union(expected) - cut.keys()):
        return []
    dormant = {
        log_name(log.removesuffix("/0"), number)
        for log, at in cut.items()
        if log.endswith("/0")
        for number in range(at.logs - at.dormant, at.logs)
    }
    return [
        log
        for log in sorted(missing)
        if log not in dormant or any(at.mail.accepted.get(log) or at.mail.settled.get(log) for at in cut.values())
    ]


def check_cut(cut: Mapping[str, Reached]) -> None:
    """Raise Damaged if the partitions' progress, keyed by log name, is not a consistent cut."""
    for wrong in _differences(cut):
        raise Damaged(f"The partitions' states are not from one moment: {wrong}")


def newest_closed_cut(traces: Mapping[str, Sequence[Reached]]) -> Mapping[str, Reached] | None:
    """Return the newest causally closed cut from each partition's successive states, or None if there is none."""
    remaining = {log: list(trace) for log, trace in traces.items()}
    while all(remaining.values()):
        cut = {log: trace[-1] for log, trace in remaining.items()}
        if not (ahead := [log for log in cut if _is_ahead(log, cut)]):
            return cut
        for log in ahead:
            remaining[log].pop()
    return None


def is_closed(cut: Mapping[str, Reached]) -> bool:
    """Return True if a cut has the cause of each of its messages, events and receipts."""
    return not any(_is_ahead(log, cut) for log in cut)


def _is_ahead(log: str, cut: Mapping[str, Reached]) -> bool:
    """Return True if a partition has a message, event or receipt whose cause is not in the cut."""
    mail = cut[log].mail
    for sender, accepted in mail.accepted.items():
        followed = sender.removeprefix(ANCHORS).removeprefix(EVENTS).rpartition("@")[0]
        source = cut.get(followed if sender.startswith(EVENTS) else sender)
        number = accepted >> ANCHOR_BITS if sender.startswith(ANCHORS) else accepted
        if source and number > (source.events if sender.startswith(EVENTS) else source.mail.sent.get(log, 0)):
            return True
    if any(_is_later_companion_log(to, log, cut) for to in mail.sent.keys() - cut.keys()):
        return True
    return any(to in cut and settled > cut[to].mail.accepted.get(log, 0) for to, settled in mail.settled.items())


def _is_later_companion_log(log: str, sender: str, cut: Mapping[str, Reached]) -> bool:
    """Return True for a log that the sender's companion has added after the cut. No message has told the sender."""
    service, own = log.rpartition("/")[0], sender.rpartition("/")[0]
    return service.startswith(f"{own}-") and log_name(service, 0) in cut and log not in known_logs(cut)


def _differences(cut: Mapping[str, Reached]) -> Iterator[str]:
    for log in missing_logs(cut):
        yield f"a split has added {log}, which is missing"
    for receiver, there in cut.items():
        for sender, here in cut.items():
            accepted = there.mail.accepted.get(sender, 0)
            sent, settled = here.mail.sent.get(receiver, 0), here.mail.settled.get(receiver, 0)
            if accepted > sent:
                yield f"{receiver} has received {accepted} messages from {sender}, which has sent only {sent}"
            if settled > accepted:
                yield f"{sender} has removed {settled} messages to {receiver}, which has received only {accepted}"
