"""The rules of a log in two streams hold in every order of events, and each of them is needed."""

from collections.abc import Callable
from typing import Any

import pytest

from ropewalk.errors import Damaged
from ropewalk.storage.failover import stream_failover
from ropewalk.storage.failover.stream_failover import (
    Acknowledge,
    Claim,
    Course,
    Head,
    Item,
    Kind,
    Phase,
    Step,
    decode,
    encode,
)
from tests.storage.relay_orders import CHECKS, Bounds, Orders

SMALL = Bounds(records=4, segments=3, faults=2, takeovers=3)
PROGRESS = Bounds(records=3, segments=3, faults=2, takeovers=2, progress=True)
TRIMS = Bounds(records=4, segments=3, faults=1, takeovers=2, trims=True)
FOUR_SEGMENTS = Bounds(records=5, segments=4, faults=1, takeovers=2)


@pytest.mark.parametrize("name", CHECKS)
def test_no_order_of_events_breaks_a_promise(name: str) -> None:
    states, story = Orders(CHECKS[name]).explore()
    assert not story, "\n".join(story)
    assert states > 1_000


Rule = Callable[..., Any]


def any_of_mine(_: Rule) -> Rule:
    """An opening of this process is taken for the one that was just sent."""
    return lambda claim, course: course.id[:1] == claim.id[:1]


def no_turn(_: Rule) -> Rule:
    """An entry that landed twice counts twice."""
    return lambda *_: True


def strays_end(look: Rule) -> Rule:
    """A late entry of an earlier segment ends the one where it lands."""

    def planted(course: Course, side: int, place: int, item: Item) -> Course | None:
        is_stray = item.kind is Kind.ENTRY and (item.segment, item.opened) != course[:2]
        return None if side == course.here and is_stray else look(course, side, place, item)

    return planted


def no_probe(unanswered: Rule) -> Rule:
    """After one slow answer the owner moves to a stream that may be silent."""

    def planted(claim: Claim) -> Step:
        return stream_failover._open(claim, claim.course) if claim.phase is Phase.WRITING else unanswered(claim)

    return planted


def over_gaps(unread: Rule) -> Rule:
    """An owner acknowledges what lies behind places that were deleted: a fence may have been among them."""

    def planted(claim: Claim) -> Step:
        if claim.phase is not Phase.WRITING:
            return unread(claim)  # type: ignore[no-any-return]
        position = claim.course.position + 1
        return Claim(Phase.OWNER, claim.course._replace(position=position)), Acknowledge(position)

    return planted


def earlier_head(begin: Rule) -> Rule:
    """Behind a trim the earlier of the two segments is taken for the one to begin with."""

    def planted(heads: list[Head]) -> Course:
        known = [head for head in heads if head.item and head.item.kind in (Kind.ENTRY, Kind.OPENING)]
        if len(known) == 2:
            later = max(known, key=lambda head: head.item.segment if head.item else 0)
            heads = [Head(head.place, None) if head is later else head for head in heads]
        return begin(heads)  # type: ignore[no-any-return]

    return planted


def another_record(opening: Rule) -> Rule:
    """The next segment begins with another record than the one whose answer is missing."""

    def planted(claim: Claim) -> Item:
        item: Item = opening(claim)
        return item._replace(record=bytes([claim.record[0] + 50])) if claim.is_entered else item

    return planted


def no_fence(look: Rule) -> Rule:
    """Fences end nothing, so an owner goes on beside the next one."""

    def planted(course: Course, side: int, place: int, item: Item) -> Course | None:
        return look(course, side, place, stream_failover.PROBE if item.kind is Kind.FENCE else item)  # type: ignore[no-any-return]

    return planted


def lost_is_there(read: Rule) -> Rule:
    """Who lost the race for a segment takes its record for one that counts."""

    def planted(claim: Claim, course: Course) -> Step:
        if claim.phase is Phase.OPENING and not stream_failover.is_mine(claim, course):
            return Claim(), Acknowledge(claim.course.position + 1)
        return read(claim, course)  # type: ignore[no-any-return]

    return planted


def lost_is_gone(read: Rule) -> Rule:
    """An owner that lost the race appends its record again, though the new one may have found it."""
    return lambda claim, course: read(claim._replace(is_entered=False), course)


def oldest_only(opening: Rule) -> Rule:
    """An opening leaves out the records that were sent ahead."""
    return lambda claim: opening(claim)._replace(more=())


def early_entry_fits(begin: Rule) -> Rule:
    """Behind a trim, an entry counts that other readers have skipped because it came early."""
    return lambda heads: begin(heads)._replace(id=b"")


PLANTED: list[tuple[str, Callable[[Rule], Rule], Bounds, str]] = [
    ("is_mine", any_of_mine, SMALL, "S1"),
    ("is_next", no_turn, SMALL, "S3"),
    ("look", strays_end, PROGRESS, "S4"),
    ("unanswered", no_probe, PROGRESS, "S4"),
    ("unread", over_gaps, FOUR_SEGMENTS, "S1"),
    ("begin", earlier_head, TRIMS, "S2"),
    ("_opening", another_record, SMALL, "S"),
    ("look", no_fence, SMALL, "S"),
    ("read", lost_is_there, SMALL, "S1"),
    ("read", lost_is_gone, SMALL, "S3"),
    ("_opening", oldest_only, CHECKS["records in flight"], "S"),
    ("begin", early_entry_fits, CHECKS["records in flight"], "S2"),
]


@pytest.mark.parametrize(("rule", "planted", "bounds", "breaks"), PLANTED, ids=[each[1].__name__ for each in PLANTED])
def test_without_a_rule_a_promise_is_broken(
    rule: str, planted: Callable[[Rule], Rule], bounds: Bounds, breaks: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream_failover, rule, planted(getattr(stream_failover, rule)))
    _, story = Orders(bounds).explore()
    assert story, "the planted bug is not found"
    assert story[-1].startswith(breaks), "\n".join(story)


def test_items_are_read_as_they_were_written() -> None:
    for item in (
        Item(Kind.ENTRY, 3, 7, 12, record=b"record"),
        Item(Kind.OPENING, 4, 7, 12, bytes(range(16)), b"record"),
        Item(Kind.FENCE, 3, 7),
        stream_failover.PROBE,
    ):
        assert decode(encode(item)) == item
    assert decode(b"written without a relay") == Item(Kind.PLAIN, record=b"written without a relay")


def test_a_changed_item_is_damaged_and_not_passed_over() -> None:
    whole = encode(Item(Kind.ENTRY, 3, 7, 12, record=b"record"))
    for place in range(7, 36):
        with pytest.raises(Damaged, match="Restore this log"):
            decode(whole[:place] + bytes([whole[place] ^ 4]) + whole[place + 1 :])


def test_a_missing_record_is_noticed_at_the_next_one() -> None:
    course = Course(3, 7, position=12, places=(0, 9))
    with pytest.raises(Damaged, match="behind position 12 is missing"):
        stream_failover.look(course, 1, 10, Item(Kind.ENTRY, 3, 7, 13))
