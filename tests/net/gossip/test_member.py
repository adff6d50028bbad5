"""One member of a group: what it sends when, what it believes of whom, and when it doubts itself."""

from collections.abc import Sequence
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.net.gossip.limits import (
    ASK_AT,
    AWARENESS_MAX,
    COMPARE_PERIODS,
    DATAGRAM_BYTES_MAX,
    HELPERS,
    INCARNATION_AHEAD_MAX,
    SUSPICION_PERIODS,
    SUSPICION_STRETCH,
    TAG_BYTES,
)
from ropewalk.net.gossip.member import Gossip, Turn
from ropewalk.net.gossip.membership import News
from ropewalk.net.gossip.messages import (
    Ack,
    Address,
    Ask,
    Compare,
    Datagram,
    Left,
    Member,
    Message,
    Ping,
    Rumour,
    Suspected,
    Trying,
    read,
    read_rumour,
    write,
)

PORTS = {"ada": 1, "ben": 2, "cyd": 3, "dan": 4, "eve": 5, "fay": 6}
STRANGE: Address = ("10.9.9.9", 9)


def member(name: str, incarnation: int = 0) -> Member:
    return Member(name, incarnation, "10.0.0.1", PORTS[name])


def ada(*others: str) -> Gossip:
    """Ada, who knows these. Her own news and first comparisons are over, so that only what is asked of her shows."""
    gossip = Gossip(member("ada"), draw=Random(1).random, now_s=0.0)
    for name in others:
        gossip.roster.hear(member(name), 0.0)
    gossip._packing._news.take(1_000, sends_max=1)
    gossip._periods = COMPARE_PERIODS
    return gossip


def sent(turn: Turn) -> list[tuple[Address, Datagram]]:
    found = [(to, read(data)) for to, data in turn.sends]
    return [(to, datagram) for to, datagram in found if datagram]


def rumours(datagram: Datagram) -> list[Rumour | None]:
    return [read_rumour(each) for each in datagram.rumours]


def tell(
    gossip: Gossip,
    sender: str,
    message: Message | None,
    *about: Rumour,
    source: Address | None = None,
    now_s: float = 0.0,
) -> Turn:
    """Let a datagram arrive."""
    data = write(Datagram(sender, 0, message, [write(each) for each in about]))
    return gossip.receive(data, source or member(sender).address, now_s)


def probe(gossip: Gossip, now_s: float = 0.0) -> tuple[str, int]:
    """Begin a period; return who is pinged, and the number."""
    [(_, datagram)] = sent(gossip.tick(now_s))
    assert isinstance(datagram.message, Ping)
    return datagram.message.to, datagram.message.number


def let_fail(gossip: Gossip, *, helpers_answer: bool) -> str:
    """Answer nothing for a period; return who was pinged."""
    target, number = probe(gossip, gossip.due_s)
    for _ in ASK_AT:
        for to, datagram in sent(gossip.tick(gossip.due_s)):
            if isinstance(datagram.message, Ask) and helpers_answer:
                name = next(name for name, port in PORTS.items() if port == to[1])
                tell(gossip, name, Trying(number), now_s=gossip.due_s)
    return target


def test_one_other_is_pinged_a_period_and_all_have_their_turn() -> None:
    gossip = ada("ben", "cyd", "dan")
    pinged = []
    for second in range(6):
        target, number = probe(gossip, float(second))
        tell(gossip, target, Ack(number), now_s=second + 0.1)
        pinged.append(target)
    assert sorted(pinged[:3]) == sorted(pinged[3:]) == ["ben", "cyd", "dan"]


def test_without_an_answer_others_are_asked_to_ping_and_then_it_is_suspected() -> None:
    gossip = ada("ben", "cyd", "dan", "eve", "fay")
    target, _ = probe(gossip)
    for part in ASK_AT:
        assert gossip.due_s == part
        messages = [datagram.message for _, datagram in sent(gossip.tick(part))]
        assert [type(message) for message in messages] == [Ping, *[Ask] * HELPERS]
    turn = gossip.tick(1.0)
    assert turn.news == [(target, News.SUSPECTED)]


def test_a_helper_pings_says_so_and_brings_the_answer_back() -> None:
    gossip = ada("ben", "cyd")
    (to_cyd, ping), (to_ben, trying) = sent(tell(gossip, "ben", Ask(7, "cyd")))
    assert isinstance(ping.message, Ping)
    assert (to_cyd, to_ben, trying.message) == (member("cyd").address, member("ben").address, Trying(7))
    [(to, answer)] = sent(tell(gossip, "cyd", Ack(ping.message.number)))
    assert (to, answer.message) == (member("ben").address, Ack(7))


def test_a_helper_pings_only_members_that_it_knows_itself() -> None:
    assert tell(ada("ben"), "ben", Ask(7, "cyd")).sends == []


def test_only_the_member_that_is_meant_answers() -> None:
    gossip = ada("ben")
    assert tell(gossip, "ben", Ping(7, "the one who was here before")).sends == []
    assert [datagram.message for _, datagram in sent(tell(gossip, "ben", Ping(7, "ada")))] == [Ack(7)]


def test_a_suspected_member_is_told_with_the_next_ping_and_contradicts() -> None:
    gossip = ada("ben")
    gossip.roster.hear(Suspected("ben", 0, ("ada",)), 0.0)
    [(_, ping)] = sent(gossip.tick(0.0))
    assert Suspected("ben", 0, ("ada",)) in rumours(ping)
    ben = Gossip(member("ben"), draw=Random(2).random, now_s=0.0)
    ben.receive(write(ping), member("ada").address, 0.0)
    assert ben.own.incarnation == 1
    tell(gossip, "ben", None, ben.own)
    assert gossip.roster.suspicions == {}


def test_who_starts_again_is_told_what_is_known_of_it_and_raises_its_number() -> None:
    gossip = ada("ben")
    tell(gossip, "ben", None, member("ben", 5))
    [(_, answer)] = sent(tell(gossip, "ben", Ping(1, "ada")))
    assert member("ben", 5) in rumours(answer)
    ben = Gossip(member("ben"), draw=Random(2).random, now_s=0.0)
    ben.receive(write(answer), member("ada").address, 0.0)
    assert ben.own.incarnation == 6


def test_a_member_that_is_believed_dead_or_gone_hears_of_it_when_it_speaks() -> None:
    gossip = ada("ben", "cyd")
    tell(gossip, "cyd", None, Left("ben", 0))
    [(_, answer)] = sent(tell(gossip, "ben", Ping(1, "ada"), source=member("ben").address))
    assert Left("ben", 0) in rumours(answer)


def test_what_a_stranger_says_of_others_is_passed_over_and_what_it_says_of_itself_is_not() -> None:
    gossip = ada("ben")
    assert tell(gossip, "eve", None, Left("ben", 0), source=STRANGE).news == []
    assert tell(gossip, "eve", None, member("eve"), source=STRANGE).news == [("eve", News.CAME)]


def test_a_stranger_gets_a_short_answer() -> None:
    gossip = ada("ben")
    gossip.describe(Member("ada", 0, "10.0.0.1", 1, "u" * 400))
    question = write(Datagram("eve", 0, Ping(1, "ada")))
    [(_, answer)] = gossip.receive(question, STRANGE, 0.0).sends
    assert len(answer) <= 3 * len(question)
    [(_, answer)] = tell(gossip, "ben", Ping(1, "ada")).sends
    assert len(answer) > 400


def test_a_member_whose_timers_are_late_accuses_nobody_and_slows_down() -> None:
    gossip = ada("ben", "cyd", "dan")
    target, _ = probe(gossip)
    turn = gossip.tick(30.0)
    assert turn.news == []
    assert [datagram.message.to for _, datagram in sent(turn) if isinstance(datagram.message, Ping)] == [target]
    assert gossip.awareness == 1


def test_a_member_that_stood_still_gives_those_that_it_suspects_the_time_back() -> None:
    gossip = ada("ben", "cyd")
    tell(gossip, "cyd", None, Suspected("ben", 0, ("cyd",)))
    probe(gossip)
    gossip.tick(1_000.0)
    assert "ben" in gossip.roster.members


def test_a_member_that_hears_nothing_of_its_helpers_doubts_itself_and_takes_longer() -> None:
    gossip = ada("ben", "cyd", "dan", "eve", "fay")
    let_fail(gossip, helpers_answer=False)
    began_s = gossip.due_s
    gossip.tick(began_s)
    assert gossip.awareness == min(AWARENESS_MAX, len(ASK_AT) * HELPERS)
    assert gossip.due_s == pytest.approx(began_s + ASK_AT[0] * (1 + gossip.awareness))


def test_a_member_whose_helpers_were_heard_trusts_itself() -> None:
    gossip = ada("ben", "cyd", "dan", "eve", "fay")
    target = let_fail(gossip, helpers_answer=True)
    assert gossip.tick(gossip.due_s).news == [(target, News.SUSPECTED)]
    assert gossip.awareness == 0


def test_one_that_has_spoken_meanwhile_is_not_accused() -> None:
    gossip = ada("ben", "cyd")
    target = let_fail(gossip, helpers_answer=True)
    tell(gossip, target, None, member(target, 1), now_s=gossip.due_s)
    assert gossip.tick(gossip.due_s).news == []


def test_without_an_answer_to_anything_a_member_is_alone_in_the_end() -> None:
    gossip, news = ada("ben"), list[tuple[str, News]]()
    while gossip.due_s < SUSPICION_PERIODS * SUSPICION_STRETCH * (1 + AWARENESS_MAX):
        news += gossip.tick(gossip.due_s).news
    assert news == [("ben", News.SUSPECTED), ("ben", News.DIED)]


def test_the_dead_are_called_again() -> None:
    gossip = ada("ben", "cyd")
    gossip.roster.hear(Suspected("ben", 0, ("cyd",)), -1_000.0)
    called = []
    for _ in range(20 * COMPARE_PERIODS):
        called += [to for to, each in sent(gossip.tick(gossip.due_s)) if isinstance(each.message, Compare)]
    assert member("ben").address in called


def test_who_leaves_tells_some_and_says_nothing_more() -> None:
    gossip = ada("ben", "cyd")
    farewells = sent(gossip.leave())
    assert {to for to, _ in farewells} == {member("ben").address, member("cyd").address}
    assert all(Left("ada", 0) in rumours(datagram) for _, datagram in farewells)
    assert tell(gossip, "ben", Ping(1, "ada")).sends == []


def test_another_member_of_the_same_name_is_reported() -> None:
    assert tell(ada("ben"), "ada", Ping(1, "ada"), source=STRANGE).namesake == STRANGE


names = st.integers(0, 30).map(lambda number: f"{number:0>64}")
members = st.builds(
    Member, names, st.integers(0, 2**62), st.just("10.0.0.1"), st.integers(1, 65_535), st.text("u", max_size=390)
)
said = st.lists(
    members
    | st.builds(Suspected, names, st.integers(0, 2**62), st.lists(names, max_size=4).map(tuple))
    | st.builds(Left, names, st.integers(0, 2**62)),
    max_size=8,
)
asked: Sequence[Message] = (Ping(2**62, "0" * 64), Ask(2**62, f"{1:0>64}"), Compare(1, -1, b"\1" * 512))


@given(st.lists(st.tuples(names, st.sampled_from(asked), said), max_size=20))
def test_no_datagram_is_larger_than_its_bound(arriving: list[tuple[str, Message, list[Rumour]]]) -> None:
    gossip = Gossip(Member("0" * 64, 0, "10.0.0.1", 1, "u" * 390), draw=Random(1).random, now_s=0.0)
    turns = []
    for sender, message, about in arriving:
        data = write(Datagram(sender, 0, message, [write(each) for each in about]))
        turns += [gossip.receive(data, STRANGE, 0.0), gossip.tick(gossip.due_s)]
    turns.append(gossip.leave())
    lengths = [len(data) + TAG_BYTES for turn in turns for _, data in turn.sends]
    assert max(lengths, default=0) <= DATAGRAM_BYTES_MAX


def test_a_rumour_is_accepted_only_if_its_member_can_refute_it() -> None:
    gossip = ada("ben", "cyd")
    tell(gossip, "cyd", None, Left("ben", 2**62), Left("ada", 2**62))
    assert ("ben" in gossip.roster.members, gossip.own.incarnation) == (True, 0)
    tell(gossip, "cyd", None, Left("ben", INCARNATION_AHEAD_MAX))
    assert "ben" not in gossip.roster.members
    tell(gossip, "ben", None, member("ben", INCARNATION_AHEAD_MAX + 1), now_s=1.0)
    assert "ben" in gossip.roster.members
