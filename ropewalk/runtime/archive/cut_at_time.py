"""The cut at an exact time, between two that the archive has stored.

Records are added in the order of their times, and the longest causally closed prefix wins. Without running them,
a message is known to be sent only from a stored cut or from the sender's receipt. So the result may be earlier than
the time, but never earlier than the stored cut.

Checked by: tests/runtime/archive/test_archive.py, test_cut_at_time.py
"""

import heapq
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.core.chain import NO_CHECKSUM, START, Head, Position, follow
from ropewalk.core.codec import VERSION_MAX, Kind, Stored, decode_record
from ropewalk.core.consistent_cut import Reached, is_closed, known_logs
from ropewalk.core.mailbox import Delivery, MailCounts, Receipt
from ropewalk.runtime.archive.layout import Moment

_EMPTY: Final = Reached(START, MailCounts({}, {}, {}), checksum=NO_CHECKSUM)


def cut_at(time_ns: int, before: Moment, after: Moment, payloads: Mapping[str, Iterable[bytes]]) -> Moment:
    """Return the newest closed cut up to a time, with the last time at which it held.

    `payloads` are each log's records between the two stored cuts.
    """
    logs = [_valid_records(log, before.cut.get(log), each) for log, each in payloads.items()]
    # A split's new logs begin empty, so that no receipt from one passes without its cause.
    added = known_logs({log: after.cut[log] for log in before.cut})
    cut = {log: before.cut.get(log, _EMPTY) for log in after.cut if log in added}
    best, left_ns = dict(cut), None
    for record_ns, log, stored in heapq.merge(*logs, key=lambda each: each[0]):
        if record_ns > time_ns:
            break
        left_ns = left_ns or record_ns
        if log not in cut:
            break  # A new service counts from the first stored cut that has all its partitions.
        cut[log] = after.cut[log] if stored.link.position == after.cut[log].position else _advanced(cut[log], stored)
        if is_closed(cut):
            best, left_ns = dict(cut), None
    existing = known_logs({log: at for log, at in best.items() if at is not _EMPTY})
    best = {log: at for log, at in best.items() if log in existing}
    until_ns = time_ns if left_ns is None else left_ns - 1
    complete_ns = max(before.complete_ns, min(until_ns, after.complete_ns))
    until_ns = max(before.time_ns, until_ns)
    return Moment(until_ns, best, until_ns - complete_ns)


def confirmed_ns(moment: Moment, later: Mapping[str, Iterable[bytes]]) -> int:
    """Return the time before which a cut has all acknowledged writes, given each log's `later` records.

    A stalled leader may have reported its position after a successor had begun. The cut is then complete only until
    that successor's term.
    """
    complete_ns = moment.complete_ns
    for log, payloads in later.items():
        for time_ns, _, stored in _valid_records(log, moment.cut[log], payloads):
            if time_ns >= complete_ns or stored.record.kind is Kind.TERM:
                complete_ns = min(complete_ns, time_ns)
                break
    return complete_ns


def _valid_records(log: str, start: Reached | None, payloads: Iterable[bytes]) -> Iterator[tuple[int, str, Stored]]:
    head, time_ns = Head(start.position, start.checksum) if start else Head(), 0
    for position, payload in enumerate(payloads, head.position + 1):
        stored = decode_record(Position(position), payload, machine_version_max=VERSION_MAX)
        if (following := follow(head, stored.link)) is not None:
            head, time_ns = following, max(time_ns, stored.record.time_ns)
            yield time_ns, log, stored


def _advanced(at: Reached, stored: Stored) -> Reached:
    """Return the progress after a record, with lower bounds for the messages sent and the events published."""
    accepted, sent, settled = dict(at.mail.accepted), dict(at.mail.sent), dict(at.mail.settled)
    for note in stored.record.notes:
        if isinstance(note, Delivery) and note.first <= accepted.get(note.sender, 0) + 1 <= note.last:
            accepted[note.sender] = note.last
        elif isinstance(note, Receipt):
            for counts in (sent, settled):
                counts[note.receiver] = max(counts.get(note.receiver, 0), note.through)
    mail = MailCounts(accepted, sent, settled)
    return replace(at, position=stored.link.position, mail=mail, results=b"", checksum=stored.link.checksum)
