"""What a member believes: every row of the table, and that the order of rumours does not matter."""

from collections.abc import Callable
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.net.gossip import membership as roster_module
from ropewalk.net.gossip.limits import GONE_KEPT_S, SUSPICION_PERIODS, SUSPICION_STRETCH
from ropewalk.net.gossip.membership import MemberList, News
from ropewalk.net.gossip.messages import Left, Member, Rumour, Suspected
from tests.net.resilience.tables import Row, rows_of

LONG_S = SUSPICION_PERIODS * SUSPICION_STRETCH


def member(name: str, incarnation: int = 1) -> Member:
    return Member(name, incarnation, "10.0.0.1", 7946)


def suspected(*accusers: str, incarnation: int = 1) -> Suspected:
    return Suspected("eve", incarnation, accusers)


def roster(*rumours: Rumour) -> MemberList:
    """What Ada believes, who knows Ben and Cyd, after these rumours."""
    made = MemberList(member("ada"))
    for rumour in (member("ben"), member("cyd"), *rumours):
        made.hear(rumour, 0.0)
    return made


def dead() -> MemberList:
    made = roster(member("eve"), suspected("ben"))
    assert made.conclude(LONG_S, period_s=1.0) == ["eve"]
    return made


def state_of(given: MemberList) -> str:
    if "eve" in given.gone:
        return "left" if given.gone["eve"].has_left else "dead"
    if "eve" in given.suspicions:
        return "suspected"
    return "alive" if "eve" in given.members else "unknown"


BEFORE: dict[str, Callable[[], MemberList]] = {
    "unknown": roster,
    "alive": lambda: roster(member("eve")),
    "suspected": lambda: roster(member("eve"), suspected("ben")),
    "dead": dead,
    "left": lambda: roster(member("eve"), Left("eve", 1)),
}
RUMOURS: dict[str, Rumour | None] = {
    "alive": member("eve"),
    "alive, and there is no room": member("eve"),
    "alive, newer": member("eve", 2),
    "alive, not newer": member("eve"),
    "suspected": suspected("ben"),
    "suspected, older": suspected("ben", incarnation=0),
    "suspected by another": suspected("cyd"),
    "suspected by the same": suspected("ben"),
    "left": Left("eve", 1),
    "left, older": Left("eve", 0),
    "none, and its time is up": None,
}


@pytest.mark.parametrize("row", rows_of(roster_module), ids=lambda row: row.name)
def test_beliefs_follow_their_table(row: Row, monkeypatch: pytest.MonkeyPatch) -> None:
    given = BEFORE[row.state]()
    assert state_of(given) == row.state
    if "no room" in row.event:
        monkeypatch.setattr(roster_module, "MEMBERS_MAX", 2)
    rumour = RUMOURS[row.event]
    news = given.hear(rumour, 0.0) if rumour else News.DIED if given.conclude(LONG_S, period_s=1.0) else None
    assert (state_of(given), news.value if news else "-") == (row.becomes, row.answer)


def time_until_dead_s(given: MemberList) -> float:
    """The first whole second at which Eve is dead."""
    return next(float(time_s) for time_s in range(1_000) if given.conclude(time_s, period_s=1.0))


def test_more_accusers_leave_less_time() -> None:
    times = [
        time_until_dead_s(roster(member("eve"), *(suspected(each) for each in accusers)))
        for accusers in (["ben"], ["ben", "cyd"], ["ben", "cyd", "ada"])
    ]
    assert times == sorted(times, reverse=True)
    assert (times[0], times[-1]) == (LONG_S, SUSPICION_PERIODS)


def test_accusers_that_nobody_knows_do_not_count() -> None:
    assert time_until_dead_s(roster(member("eve"), suspected("x", "y", "z"))) == LONG_S


def test_of_two_members_one_has_to_decide_alone() -> None:
    alone = MemberList(member("ada"))
    alone.hear(member("eve"), 0.0)
    alone.hear(suspected("ada"), 0.0)
    assert time_until_dead_s(alone) == SUSPICION_PERIODS


def test_time_in_which_nobody_listened_is_given_back() -> None:
    given = roster(member("eve"), suspected("ben"))
    given.grant(10.0)
    assert time_until_dead_s(given) == LONG_S + 10.0


def test_the_gone_are_forgotten_in_the_end() -> None:
    given = dead()
    given.forget_gone(LONG_S + GONE_KEPT_S - 1.0)
    assert state_of(given) == "dead"
    given.forget_gone(LONG_S + GONE_KEPT_S)
    assert state_of(given) == "unknown"
    assert given.hear(member("eve"), 0.0) is News.CAME


def test_the_gone_make_room_for_a_new_member(monkeypatch: pytest.MonkeyPatch) -> None:
    given = dead()
    monkeypatch.setattr(roster_module, "MEMBERS_MAX", 3)
    assert given.hear(member("fay"), 0.0) is News.CAME
    assert state_of(given) == "unknown"


names = st.sampled_from(["ben", "cyd", "dan"])
lasting = st.builds(member, names, st.integers(0, 4)) | st.builds(Left, names, st.integers(0, 4))


@given(st.lists(lasting, max_size=4))
def test_the_order_of_rumours_does_not_matter(rumours: list[Rumour]) -> None:
    """Those that say who has left come behind those that introduce it: members are learned of from themselves."""
    introduced = [member(name, 0) for name in ("ben", "cyd", "dan")]
    known = set()
    for order in permutations(rumours):
        given = MemberList(member("ada"))
        for rumour in [*introduced, *order]:
            given.hear(rumour, 0.0)
        known.add((tuple(sorted((each.name, each.incarnation) for each in given.members.values())), given.digests))
    assert len(known) == 1


def learn(learner: MemberList, teacher: MemberList, at_once: int) -> int:
    """Let one ask another for differences, so many at a time, until there are none; return how often it asked."""
    after, asked = -1, 0
    while True:
        asked += 1
        listed = list(teacher.differing(learner.digests, after))
        for _, rumour in listed[:at_once]:
            if rumour.name != learner.own.name:
                learner.hear(rumour, 0.0)
        if len(listed) <= at_once:
            return asked
        after = listed[at_once - 1][0]


def test_a_newcomer_learns_of_all_in_pages() -> None:
    teacher = MemberList(member("teacher"))
    for number in range(300):
        teacher.hear(member(f"site-{number}"), 0.0)
    learner = MemberList(member("learner"))
    teacher.hear(learner.own, 0.0)
    assert learn(learner, teacher, 10) <= 32
    assert learner.digests == teacher.digests
    assert list(teacher.differing(learner.digests, -1)) == []


def test_only_buckets_that_differ_are_told() -> None:
    one, other = (MemberList(member(name)) for name in ("one", "other"))
    for number in range(300):
        one.hear(member(f"site-{number}"), 0.0)
        other.hear(member(f"site-{number}"), 0.0)
    one.hear(other.own, 0.0)
    other.hear(one.own, 0.0)
    one.hear(member("site-7", 2), 0.0)
    told = [rumour for _, rumour in one.differing(other.digests, -1)]
    assert member("site-7", 2) in told
    assert len(told) < 30


def test_one_that_missed_a_death_is_told_to_suspect() -> None:
    behind = roster(member("eve"))
    learn(behind, dead(), 10)
    assert state_of(behind) == "suspected"
