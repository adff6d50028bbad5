"""One member's gossip protocol, without I/O: time and datagrams in, datagrams and changes out.

    period    ping ──────────► one other member, in turn        answered: the next period
      0.3     ping again, and ask three others to ping it        "ask" ──► helper ──► ping ──► and back
      0.6     once more, with three others
      1.0     still no answer: it is suspected, which spreads; it has some periods to refute that

This is SWIM with suspicion (A. Das et al., 2002): a member's traffic does not depend on the group's size, and news is
piggybacked on the same datagrams. From "Lifeguard" (A. Dadgar et al., 2018) it takes local health awareness. Helpers
acknowledge a request at once, so a member that hears from none of them knows that it is cut off itself, and slows
down. So does one whose timers are late, or that others suspect.

A rumour can miss a member. So each periodically compares its member list with another member, and with one that it
believes dead, which lets two halves of a partitioned group merge again. Joining uses the same comparison.

There is no clock and no randomness here: `draw` returns numbers from 0 up to, but not including, 1.

Promise:    while members can reach each other, all learn who is alive; a live member is not believed dead forever,
            and refutes false rumours about itself. No datagram exceeds the size limit.
Not given:  that all members agree at any moment. Never use it to decide leadership, or what is true.
Checked by: tests/net/gossip/test_member.py, ropewalk.testing.gossip
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

import msgspec

from ropewalk.net.gossip.datagrams import DatagramPacker
from ropewalk.net.gossip.limits import (
    ASK_AT,
    AWARENESS_MAX,
    COMPARE_PERIODS,
    DATAGRAM_BYTES_MAX,
    FAREWELLS,
    HELPED_MAX,
    HELPERS,
    INCARNATION_AHEAD_MAX,
    LATE_SHARE,
    PERIOD_S,
    STRANGER_FACTOR,
    TAG_BYTES,
)
from ropewalk.net.gossip.membership import DIGESTS_BYTES, MemberList, News
from ropewalk.net.gossip.messages import (
    RUMOUR_FRAME_BYTES,
    Ack,
    Address,
    Ask,
    Compare,
    Datagram,
    Differs,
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

T = TypeVar("T")
Draw = Callable[[], float]


class Turn(NamedTuple):
    """The output of one protocol step: datagrams to send, and membership changes.

    `namesake` is the address of another member that uses this member's name, if one was detected.
    """

    sends: Sequence[tuple[Address, bytes]]
    news: Sequence[tuple[str, News]]
    namesake: Address | None = None


class _Probe(msgspec.Struct):
    """A liveness probe of one member, which lasts until the end of the period."""

    number: int
    member: str
    incarnation: int
    began_s: float
    ends_s: float
    rounds: int = 0
    asked: int = 0
    trying: int = 0
    is_answered: bool = False


class Gossip:
    """The protocol state of one member.

    Call `tick` at `due_s`, and re-read `due_s` after every method call.
    """

    def __init__(self, own: Member, *, draw: Draw, now_s: float, period_s: float = PERIOD_S) -> None:
        self.roster = MemberList(own)
        self.due_s = now_s
        self.awareness = 0
        self._clock_offset_ms = own.incarnation - int(now_s * 1_000)
        self._seeds: Sequence[Address] = ()
        self._draw = draw
        self._period_s = period_s
        self._periods = 0
        self._order: list[str] = []
        self._probe: _Probe | None = None
        self._helped: dict[int, tuple[Address, int]] = {}
        self._compared = 0
        self._after: int | None = None
        self._stranger: Address | None = None
        self._has_left = False
        self._packing = DatagramPacker(self.roster)
        self._packing.pass_on(own)
        self._news: list[tuple[str, News]] = []
        self._rival: Address | None = None
        self._namesake: Address | None = None

    @property
    def own(self) -> Member:
        """Return this member's current record."""
        return self.roster.own

    def tick(self, now_s: float) -> Turn:
        """Run the protocol step that is due."""
        late_s = now_s - self.due_s
        if late_s < 0:
            return self._turn()
        if late_s > LATE_SHARE * self._length_s:
            self._resume(late_s, now_s)
        elif self._probe and now_s < self._probe.ends_s:
            self._ask_others(self._probe)
        else:
            self._end_probe(now_s)
            self._begin_period(now_s)
        return self._turn()

    def join(self, seeds: Sequence[Address]) -> Turn:
        """Set the seed addresses, which are contacted while they are unreachable.

        New seeds are contacted now, and so are the others if no member is known.
        """
        known = {member.address for member in self.roster.members.values()}
        if known:
            known.update(self._seeds)
        self._seeds = seeds
        for seed in self._some([each for each in seeds if each not in known], HELPERS):
            self._compare(seed, after=-1)
        return self._turn()

    def describe(self, own: Member) -> Turn:
        """Update this member's record, and spread it."""
        self._describe(own)
        return self._turn()

    def leave(self) -> Turn:
        """Announce this member's departure to a few others, and stop the protocol."""
        self._has_left, self.due_s = True, float("inf")
        farewell = write(Left(self.own.name, self.own.incarnation))
        for member in self._some(list(self.roster.members.values()), FAREWELLS):
            self._packing.send(member.address, None, [farewell])
        return self._turn()

    def _turn(self) -> Turn:
        turn = Turn(self._packing.take(), self._news, self._namesake)
        self._news, self._namesake = [], None
        return turn

    # Probing.

    @property
    def _length_s(self) -> float:
        return self._period_s * (1 + self.awareness)

    def _begin_period(self, now_s: float) -> None:
        self._periods += 1
        for name in self.roster.conclude(now_s, period_s=self._period_s):
            self._news.append((name, News.DIED))
        self.roster.forget_gone(now_s)
        member = self._next_in_turn()
        if member is None:
            self._probe, self.due_s = None, now_s + self._length_s
        else:
            self._begin_probe(member, now_s)
        self._find_others()

    def _next_in_turn(self) -> Member | None:
        """Return the next member to probe, in shuffled round-robin order, so no failure goes unnoticed for long."""
        while True:
            if not self._order:
                self._order = self._some(list(self.roster.members), len(self.roster.members))
            if not self._order:
                return None
            member = self.roster.members.get(self._order.pop())
            if member:
                return member

    def _begin_probe(self, member: Member, now_s: float) -> None:
        length_s = self._length_s
        self._probe = _Probe(self._number(), member.name, member.incarnation, now_s, now_s + length_s)
        self.due_s = now_s + ASK_AT[0] * length_s
        self._ping(member, self._probe.number)

    def _ask_others(self, probe: _Probe) -> None:
        probe.rounds += 1
        length_s = probe.ends_s - probe.began_s
        self.due_s = probe.began_s + ASK_AT[probe.rounds] * length_s if probe.rounds < len(ASK_AT) else probe.ends_s
        member = self.roster.members.get(probe.member)
        if member is None:
            return
        self._ping(member, probe.number)
        others = [each for each in self.roster.members.values() if each is not member]
        for helper in self._some(others, HELPERS):
            probe.asked += 1
            self._packing.send(helper.address, Ask(probe.number, probe.member))

    def _end_probe(self, now_s: float) -> None:
        probe = self._probe
        if probe is None:
            return
        if probe.is_answered:
            self._doubt_itself(-1)
            return
        self._doubt_itself(probe.asked - probe.trying if probe.asked else 1)
        member = self.roster.members.get(probe.member)
        if member and member.incarnation == probe.incarnation:
            self._hear(Suspected(member.name, member.incarnation, (self.own.name,)), now_s)

    def _resume(self, late_s: float, now_s: float) -> None:
        """Resume after this process stalled. Missing replies during a stall say nothing about other members."""
        self._doubt_itself(1)
        self.roster.grant(late_s)
        member = self.roster.members.get(self._probe.member) if self._probe else None
        if member:
            self._begin_probe(member, now_s)
        else:
            self._begin_period(now_s)

    def _doubt_itself(self, change: int) -> None:
        self.awareness = min(AWARENESS_MAX, max(0, self.awareness + change))

    # Finding others, and what rumours have missed.

    def _find_others(self) -> None:
        """Sync member lists with another member, periodically or when this member's list seems incomplete."""
        turn = self._periods % COMPARE_PERIODS
        is_new = self._periods < COMPARE_PERIODS or not self.roster.members
        is_behind = self._after is not None and bool(self.roster.members)
        lost = self._lost() if not is_behind and (is_new or turn == COMPARE_PERIODS // 2) else []
        if lost:
            [(address, name)] = self._some(lost, 1)
            self._compare(address, after=-1, name=name)
        elif self._stranger and not is_behind:
            self._compare(self._stranger, after=-1)
            self._stranger = None
        elif self.roster.members and (is_behind or is_new or turn == 0):
            [member] = self._some(list(self.roster.members.values()), 1)
            self._compare(member.address, after=-1 if self._after is None else self._after)

    def _lost(self) -> list[tuple[Address, str]]:
        """Return the addresses of dead members and unconnected seeds, each with its name if known."""
        here = {member.address for member in self.roster.members.values()} if self._seeds else ()
        dead = [(gone.address, name) for name, gone in self.roster.gone.items() if not gone.has_left]
        return [*dead, *((seed, "") for seed in self._seeds if seed not in here)]

    def _compare(self, to: Address, *, after: int, name: str = "") -> None:
        """Ask another member for the records that differ, and introduce this one in case it is unknown there."""
        self._compared = self._number()
        message = Compare(self._compared, after, self.roster.digests)
        self._packing.send(to, message, [write(self.own), *self._believed(name)])

    # What arrives.

    def receive(self, data: bytes, source: Address, now_s: float) -> Turn:
        """Process a datagram. Unreadable ones, and non-members' rumours about others, are ignored."""
        datagram = read(data) if len(data) <= DATAGRAM_BYTES_MAX - TAG_BYTES else None
        if datagram is None or self._has_left:
            return self._turn()
        if datagram.sender == self.own.name:
            self._namesake = source
            return self._turn()
        message = datagram.message
        is_answer = isinstance(message, Differs) and message.number == self._compared
        incarnation_max = self._clock_offset_ms + int(now_s * 1_000) + INCARNATION_AHEAD_MAX
        for each in datagram.rumours:
            rumour = read_rumour(each)
            if rumour is None or rumour.incarnation > incarnation_max:
                continue
            if rumour.name == self.own.name:
                self._contradict(rumour)
            elif is_answer or rumour.name == datagram.sender or datagram.sender in self.roster.members:
                # A list of members is passed on to nobody: the others have it.
                is_listed = is_answer and isinstance(rumour, Member) and rumour.name != datagram.sender
                self._hear(rumour, now_s, passes_on=not is_listed or rumour.name in self.roster.gone)
        if datagram.sender not in self.roster.members:
            self._stranger = source
        if message:
            self._obey(message, datagram, source, len(data))
        return self._turn()

    def _hear(self, rumour: Rumour, now_s: float, *, passes_on: bool = True) -> None:
        news = self.roster.hear(rumour, now_s)
        if news is None:
            return
        self._news.append((rumour.name, news))
        if passes_on:
            self._packing.pass_on(self.roster.believed(rumour.name) or rumour)
        if news is News.CAME:
            self._order.insert(int(self._draw() * (len(self._order) + 1)), rumour.name)

    def _contradict(self, rumour: Rumour) -> None:
        """Refute a false or outdated rumour about this member by raising its incarnation above the rumour's."""
        if rumour.incarnation < self.own.incarnation or rumour == self.own:
            return
        if isinstance(rumour, Suspected):
            self._doubt_itself(1)
        elif isinstance(rumour, Member) and rumour.address != self.own.address:
            # The first time it may be an earlier process of this member. That one does not contradict.
            self._namesake = rumour.address if rumour.address == self._rival else None
            self._rival = rumour.address
        self._describe(self.own, above=rumour.incarnation)

    def _describe(self, own: Member, *, above: int = 0) -> None:
        own = msgspec.structs.replace(own, incarnation=max(above, self.own.incarnation) + 1)
        self.roster.change_own(own)
        self._packing.pass_on(own)

    def _obey(self, message: Message, datagram: Datagram, source: Address, length: int) -> None:
        match message:
            case Ping(number=number, to=to) if to == self.own.name:
                self._reply(Ack(number), datagram, source, length)
            case Ack(number=number) if self._probe and number == self._probe.number:
                self._probe.is_answered, self.due_s = True, self._probe.ends_s
            case Ack(number=number) if number in self._helped:
                address, asked = self._helped.pop(number)
                self._packing.send(address, Ack(asked))
            case Ask(number=number, member=name) if name in self.roster.members:
                self._help(source, number, self.roster.members[name])
                self._reply(Trying(number), datagram, source, length)
            case Trying(number=number) if self._probe and number == self._probe.number:
                self._probe.trying += 1
            case Compare():
                self._tell_differences(message, datagram, source)
            case Differs(number=number, after=after) if number == self._compared:
                self._after = after
                if after is not None:
                    self._compare(source, after=after)

    def _help(self, asker: Address, number: int, member: Member) -> None:
        if len(self._helped) == HELPED_MAX:
            del self._helped[next(iter(self._helped))]
        own_number = self._number()
        self._helped[own_number] = (asker, number)
        self._ping(member, own_number)

    def _tell_differences(self, message: Compare, datagram: Datagram, source: Address) -> None:
        if len(message.digests) != DIGESTS_BYTES:
            return
        told = self._objections(datagram)
        if message.after < 0 and message.digests != self.roster.digests:
            told.append(write(self.own))
        room = self._packing.room(Differs(message.number, _PLACE_MAX), told)
        after, last = None, max(0, message.after)
        for place, rumour in self.roster.differing(message.digests, message.after):
            written = write(rumour)
            room -= len(written) + RUMOUR_FRAME_BYTES
            if room < 0:
                after = last
                break
            told.append(written)
            last = place
        self._packing.send(source, Differs(message.number, after), told, has_news=False)

    # Sending.

    def _ping(self, member: Member, number: int) -> None:
        self._packing.send(member.address, Ping(number, member.name), self._believed(member.name))

    def _reply(self, message: Message, datagram: Datagram, source: Address, length: int) -> None:
        """Reply, including any rumour that the sender must refute.

        Replies to unknown addresses are size-limited.
        """
        sender = self.roster.members.get(datagram.sender)
        is_stranger = sender is None or sender.address != source
        bytes_max = STRANGER_FACTOR * length if is_stranger else DATAGRAM_BYTES_MAX
        self._packing.send(source, message, self._objections(datagram), bytes_max=bytes_max)

    def _objections(self, datagram: Datagram) -> list[bytes]:
        """Return the rumours about a datagram's sender that it must refute by raising its incarnation."""
        known = self.roster.members.get(datagram.sender)
        if known and known.incarnation > datagram.incarnation:
            return [write(known)]
        believed = self.roster.believed(datagram.sender)
        return [write(believed)] if believed and believed.incarnation >= datagram.incarnation else []

    def _believed(self, name: str) -> list[bytes]:
        believed = self.roster.believed(name)
        return [write(believed)] if believed else []

    # Drawing.

    def _number(self) -> int:
        """Return an unguessable 32-bit message number."""
        return int(self._draw() * 2**32)

    def _some(self, of: Sequence[T], count: int) -> list[T]:
        """Return a random sample of up to `count` items."""
        left = list(of)
        for place in range(min(count, len(left))):
            other = place + int(self._draw() * (len(left) - place))
            left[place], left[other] = left[other], left[place]
        return left[:count]


_PLACE_MAX: Final = 2**64 - 1
