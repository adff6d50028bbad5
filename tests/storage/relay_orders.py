"""Every order of events in small configurations of a relay, tried one by one on the rules that the product uses.

    python -m tests.storage.relay_orders    all configurations, with wider bounds than the tests have: some minutes

Processes write; any message may be lost, land late, land twice, or land with its answer lost; a process may forget
everything at any moment. Three things keep the search small, and lose nothing:

    Sending and landing are one step. Nobody reads what has not landed, so only the landing has an order. What was
    given up floats, and lands at any later step or never.
    Readers are not processes. For every pair of streams that can arise, every way to read them is tried: each reader,
    at every lag, in every order, and from every beginning that a trim leaves.
    Who takes over may take any segment that ever counted for the last one: it may have read an old state.

Checked:    S1  what was acknowledged at a position stays there, for every reader
            S2  of any two readers one has read a prefix of what the other has, also behind a trim
            S3  no record has two positions, and one that was refused has none
            S4  both streams answer: any process alone gets a record in. Only one answers from now on: the owner of
                the last segment gets a record in, unless a move had begun (its own opening, or a fence)
"""

import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from ropewalk.storage.failover import stream_failover
from ropewalk.storage.failover.stream_failover import (
    Acknowledge,
    Append,
    Claim,
    Course,
    Head,
    Item,
    Kind,
    Phase,
    Read,
    Refuse,
    Step,
)

Streams = tuple[int, int]
Told = tuple[int, tuple[bytes, ...]] | None


class State(NamedTuple):
    """Everything, at one moment."""

    streams: Streams
    """What the two contain: a number each, see `Orders.land`."""
    processes: tuple[Step, ...]
    """Each one's claim, and what it does next."""
    floating: tuple[tuple[int, Item], ...] = ()
    """Was given up, and may still land."""
    used: int = 0
    faults: int = 0
    takeovers: int = 0
    acknowledged: int = 0
    """The highest position that was."""
    refused: tuple[bytes, ...] = ()
    """Records that certainly are not in the log, as their callers were told."""


class Bounds(NamedTuple):
    """How much happens at most. `plain` records lie in stream 0 at first, as a log without a relay has them."""

    records: int
    segments: int
    faults: int
    takeovers: int
    writers: int = 2
    plain: int = 0
    trims: bool = False
    progress: bool = False
    ahead: int = 0
    """How many entries an owner may have sent ahead. Each floats."""


class Broken(Exception):
    """A property does not hold."""


IDLE: Step = (Claim(), Refuse.UNKNOWN)


class Orders:
    """One configuration, and what was found out about its streams."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        # A stream's content is a number, so that states are small: content -> items, and (content, item) -> content.
        self.items: list[tuple[Item, ...]] = [()]
        self.longer: dict[tuple[int, Item], int] = {}
        self.shorter = [0]
        self.read: dict[Streams, frozenset[tuple[Course, tuple[bytes, ...]]]] = {(0, 0): frozenset({(Course(), ())})}
        self.logs: dict[Streams, tuple[bytes, ...]] = {}
        self.rows: dict[Streams, list[Course]] = {}
        self.alone: dict[object, bool] = {}

    def land(self, streams: Streams, side: int, item: Item) -> tuple[Streams, int]:
        """Return the streams with an item behind the others, and its place."""
        content = streams[side]
        new = self.longer.get((content, item))
        if new is None:
            new = self.longer[content, item] = len(self.items)
            self.items.append((*self.items[content], item))
            self.shorter.append(content)
        return (new, streams[1]) if side == 0 else (streams[0], new), len(self.items[new])

    # Reading.

    def readers(self, streams: Streams) -> frozenset[tuple[Course, tuple[bytes, ...]]]:
        """Return what any reader that has looked at all of both streams may have: its course and its log."""
        found = self.read.get(streams)
        if found is None:
            each = set()
            for side in (0, 1):
                if not streams[side]:
                    continue
                items = self.items[streams[side]]
                for course, log in self.readers(self.less(streams, side)):
                    further = stream_failover.look(course, side, len(items), items[-1])
                    if further is not None:
                        each.add((further, (*log, *gained(course, further, items[-1]))))
            found = self.read[streams] = frozenset(each)
        return found

    def less(self, streams: Streams, side: int) -> Streams:
        """Return the streams as they were before the last item of one."""
        return (self.shorter[streams[0]], streams[1]) if side == 0 else (streams[0], self.shorter[streams[1]])

    def log(self, streams: Streams) -> tuple[bytes, ...]:
        """Return the longest log that a reader of these streams has, at any lag. Broken if two disagree."""
        longest = self.logs.get(streams)
        if longest is None:
            logs = [log for _, log in self.readers(streams)]
            logs += [self.log(self.less(streams, side)) for side in (0, 1) if streams[side]]
            longest = max(logs, key=len, default=())
            for log in logs:
                if longest[: len(log)] != log:
                    raise Broken(f"S2: one reader has {shown(log)}, another {shown(longest)}")
            if len(set(longest)) < len(longest):
                raise Broken(f"S3: a record has two positions: {shown(longest)}")
            self.logs[streams] = longest
            if self.bounds.trims:
                self.check_trims(streams, longest)
        return longest

    def follow(self, streams: list[tuple[Item, ...]], course: Course, log: list[bytes]) -> list[Course]:
        """Read all that there is from a course on, and return the courses at each record that counts."""
        passed = []
        while True:
            before = course
            for side in (course.here, course.there):
                items = streams[side]
                while course.places[side] < len(items):
                    place = course.places[side] + 1
                    further = stream_failover.look(course, side, place, items[place - 1])
                    if further is None:
                        break
                    if further.position > course.position:
                        log += gained(course, further, items[place - 1])
                        passed += [further] * (further.position - course.position)
                    course = further
            if course == before:
                return passed

    def row(self, streams: Streams) -> list[Course]:
        """Return the courses at each record that counts."""
        found = self.rows.get(streams)
        if found is None:
            found = self.rows[streams] = self.follow([self.items[content] for content in streams], Course(), [])
        return found

    def check_trims(self, streams: Streams, longest: tuple[bytes, ...]) -> None:
        """Each stream may have been trimmed for any position, and a server may not know yet of the other's end."""
        cuts = [sorted({max(1, each.counted[side]) for each in self.row(streams)} | {1}) for side in (0, 1)]
        full = [self.items[content] for content in streams]
        for first in cuts[0]:
            for second in cuts[1]:
                for ends in (
                    *((end, len(full[1])) for end in range(first, len(full[0]) + 1)),
                    *((len(full[0]), end) for end in range(second, len(full[1]))),
                ):
                    self.check_begin((first, second), [full[0][: ends[0]], full[1][: ends[1]]], streams, longest)

    def check_begin(
        self, begins: Streams, items: list[tuple[Item, ...]], streams: Streams, longest: tuple[bytes, ...]
    ) -> None:
        """Read two streams that begin at these places."""
        heads = [
            Head(begin, each[begin - 1] if begin <= len(each) else None)
            for begin, each in zip(begins, items, strict=True)
        ]
        course, log = stream_failover.begin(heads), list[bytes]()
        self.follow(items, course, log)
        if tuple(log) != longest[course.position : course.position + len(log)]:
            raise Broken(
                f"S2: behind a trim to {begins} a reader has {shown(tuple(log))} from {course.position + 1} on, "
                f"others {shown(longest)}"
            )
        is_full = items == [self.items[content] for content in streams]
        if is_full and course.position + len(log) < len(self.row(streams)):
            raise Broken(f"S2: behind a trim to {begins} a reader misses the end of {shown(longest)}")

    # What happens next.

    def steps(self, state: State) -> Iterator[tuple[str, State, Told]]:
        """Return all that can: what, the new state, and the position and record that were acknowledged."""
        for who, (claim, _) in enumerate(state.processes):
            if (
                claim.phase is Phase.OWNER
                and len(claim.ahead) < self.bounds.ahead
                and state.used < self.bounds.records
            ):
                yield self.send_ahead(state, who)
            match claim.phase:
                case Phase.OPENING:
                    yield from self.open(state, who)
                case _ if state.used == self.bounds.records and not claim.ahead:
                    continue
                case Phase.OWNER:
                    yield from self.append(state, who)
                case _:
                    yield from self.take_over(state, who)
        for index, (side, item) in enumerate(state.floating):
            if index and state.floating[index - 1] == (side, item):
                continue
            streams, _ = self.land(state.streams, side, item)
            rest = (*state.floating[:index], *state.floating[index + 1 :])
            yield f"late: {named(item)} lands", state._replace(streams=streams, floating=rest), None

    def turn(
        self,
        state: State,
        who: int,
        step: Step,
        streams: Streams,
        *,
        floats: tuple[tuple[int, Item], ...] = (),
        fault: int = 0,
    ) -> tuple[State, Told]:
        """Return the state after a process did this, and what it acknowledged."""
        claim, effect = step
        told, refused = None, state.refused
        before = state.processes[who][0]
        record = before.record or (*before.ahead, bytes([state.used]))[0]
        if effect in (Refuse.NOT_ACCEPTED, Refuse.OVERTAKEN):
            refused = tuple(sorted((*refused, record)))
        if isinstance(effect, Acknowledge):
            told = effect.position, (record, *effect.more)
        if isinstance(effect, Acknowledge | Refuse):
            # A process that idles is the same whatever it was told, and whatever it has read if it owns nothing.
            step = (claim, Refuse.UNKNOWN) if claim.phase is Phase.OWNER else IDLE
        return (
            State(
                streams,
                (*state.processes[:who], step, *state.processes[who + 1 :]),
                tuple(sorted((*state.floating, *floats))) if floats else state.floating,
                state.used,
                state.faults - fault,
                state.takeovers,
                max(state.acknowledged, told[0] + len(told[1]) - 1 if told else 0),
                refused,
            ),
            told,
        )

    def settle(self, streams: Streams, step: Step) -> Step:
        """Carry out what needs no decision: reads, and probes, which are answered and leave nothing."""
        while True:
            claim, effect = step
            match effect:
                case Read(through):
                    course = claim.course
                    for side, place, _ in through:
                        course = self.read_to(streams, course, side, place)
                    step = stream_failover.read(claim, course)
                case Append(((side, Item(Kind.PROBE)),)) | Append((_, (side, Item(Kind.PROBE)))):
                    step = stream_failover.answered(claim, side, 0)
                case _:
                    return step

    def read_to(self, streams: Streams, course: Course, side: int, place: int) -> Course:
        """Read a stream up to a place, or to the end of its segment, and of the other one what comes before."""
        while course.places[side] < place:
            further = self.look_on(streams, course, side, place)
            if further == course:
                if side == course.here:
                    break
                further = self.look_on(streams, course, course.here, len(self.items[streams[course.here]]))
                assert further != course, "what was answered can be read"
            course = further
        return course

    def look_on(self, streams: Streams, course: Course, side: int, place: int) -> Course:
        """Look at the items of one stream up to a place."""
        items = self.items[streams[side]]
        unread = range(course.places[side] + 1, place + 1)
        return stream_failover.look_through(course, side, [(each, items[each - 1]) for each in unread])

    def take_over(self, state: State, who: int) -> Iterator[tuple[str, State, Told]]:
        if not state.takeovers:
            return
        record = bytes([state.used + 1])
        state = state._replace(takeovers=state.takeovers - 1, used=state.used + 1)
        known = {0: Course()}
        for course in self.row(state.streams):
            known.setdefault(course.segment, course)
        for segment, course in known.items():
            if segment >= self.bounds.segments:
                continue
            step = self.settle(state.streams, stream_failover.write(Claim(), record, bytes([who]) + record, course))
            claim, effect = step
            assert isinstance(effect, Append), "it appends a fence"
            [(side, item)] = effect.items
            streams, place = self.land(state.streams, side, item)
            step = self.settle(streams, stream_failover.answered(claim, side, place))
            what = f"P{who} fences segment {item.segment} for record {claim.record[0]}"
            yield what, *self.turn(state, who, step, streams)
            if state.faults:
                yield f"{what}, forgets all", *self.turn(state, who, IDLE, streams, fault=1)

    def send_ahead(self, state: State, who: int) -> tuple[str, State, Told]:
        claim, state = state.processes[who][0], state._replace(used=state.used + 1)
        claim, item = stream_failover.write_ahead(claim, bytes([state.used]), stream_failover.sent_through(claim))
        sent = self.turn(state, who, (claim, Refuse.UNKNOWN), state.streams, floats=((claim.course.here, item),))
        return f"P{who} sends {state.used} ahead", *sent

    def append(self, state: State, who: int) -> Iterator[tuple[str, State, Told]]:
        ahead = state.processes[who][0].ahead
        record = ahead[0] if ahead else bytes([state.used + 1])
        state = state._replace(used=state.used + (not ahead))
        claim, effect = stream_failover.write(state.processes[who][0], record, bytes([who]) + record, Course())
        assert isinstance(effect, Append), "it appends an entry"
        [(side, item)] = effect.items
        streams, place = self.land(state.streams, side, item)
        movable = claim.course.segment < self.bounds.segments
        what = f"P{who} appends {record[0]}"
        step = self.settle(streams, stream_failover.answered(claim, side, place))
        if movable or isinstance(step[1], Acknowledge):
            yield what, *self.turn(state, who, step, streams)
        if ahead and item in (landed := self.items[state.streams[side]]):
            early = self.settle(state.streams, stream_failover.answered(claim, side, landed.index(item) + 1))
            if movable or isinstance(early[1], Acknowledge):
                yield f"P{who} gets the answer to {record[0]}", *self.turn(state, who, early, state.streams)
        if movable and self.may_be_trimmed(streams, claim.course):
            gone = self.settle(streams, stream_failover.unread(claim))
            yield f"{what}, places before it are gone", *self.turn(state, who, gone, streams)
        if not state.faults:
            return
        copy = ((side, item),)
        if isinstance(step[1], Acknowledge):
            yield f"{what}, a copy floats", *self.turn(state, who, step, streams, floats=copy, fault=1)
            again, place = self.land(streams, side, item)
            step = self.settle(again, stream_failover.answered(claim, side, place))
            if movable or isinstance(step[1], Acknowledge):
                yield f"{what} twice", *self.turn(state, who, step, again, fault=1)
        yield f"P{who} forgets all", *self.turn(state, who, IDLE, state.streams, fault=1)
        if movable:
            leaving = self.settle(streams, stream_failover.unanswered(claim))
            yield f"{what}, no answer, leaves", *self.turn(state, who, leaving, streams, fault=1)
            late = self.turn(state, who, leaving, state.streams, floats=copy, fault=1)
            yield f"{what}, which floats, leaves", *late

    def may_be_trimmed(self, streams: Streams, course: Course) -> bool:
        """Whether a later record in its stream counts, so that a trim may delete what this owner has not read."""
        return any(
            each.segment > course.segment and each.counted[course.here] > course.places[course.here]
            for each in self.row(streams)
        )

    def open(self, state: State, who: int) -> Iterator[tuple[str, State, Told]]:
        claim, effect = state.processes[who]
        assert isinstance(effect, Append), "it appends an opening"
        [(side, item)] = effect.items
        copy = ((side, item),)
        streams, place = self.land(state.streams, side, item)
        step = self.settle(streams, stream_failover.answered(claim, side, place))
        what = f"P{who} appends {named(item)}"
        yield what, *self.turn(state, who, step, streams)
        if state.faults:
            yield f"{what}, no answer", *self.turn(state, who, stream_failover.unanswered(claim), streams, fault=1)
            yield f"{what}, a copy floats", *self.turn(state, who, step, streams, floats=copy, fault=1)
            lost = self.turn(state, who, IDLE, state.streams, floats=copy, fault=1)
            yield f"{what}, which floats, forgets all", *lost

    # Going on without faults.

    def gets_in(self, streams: Streams, step: Step, alive: tuple[int, ...]) -> bool:
        """Whether a process gets a record in, if only the streams in `alive` answer and nobody else moves."""
        key = streams, step, alive
        if key not in self.alone:
            self.alone[key] = self._gets_in(streams, step, alive)
        return self.alone[key]

    def _gets_in(self, streams: Streams, step: Step, alive: tuple[int, ...]) -> bool:
        for number in range(100, 130):
            claim, effect = step
            match effect:
                case Acknowledge():
                    return True
                case Refuse():
                    known = max([Course(), *self.row(streams)][-1], claim.course, key=lambda course: course.segment)
                    step = stream_failover.write(claim, bytes([number]), bytes([9, number]), known)
                case Append(items):
                    able = [(side, item) for side, item in items if side in alive]
                    if able:
                        # A stream that answers a probe may be chosen though the other one answers too.
                        side, item = able[-1]
                        if item.kind is Kind.PROBE:
                            step = stream_failover.answered(claim, side, len(self.items[streams[side]]))
                        else:
                            streams, place = self.land(streams, side, item)
                            step = stream_failover.answered(claim, side, place)
                    else:
                        step = stream_failover.unanswered(claim)
                case Read():
                    step = self.settle(streams, step)
        return False

    def check_progress(self, state: State) -> None:
        """S4."""
        streams, processes = state.streams, state.processes
        for who, step in enumerate(processes):
            if not self.gets_in(streams, step, (0, 1)):
                raise Broken(f"S4: both streams answer, and P{who} can't go on")
        last = [Course(), *self.row(streams)][-1]
        if Item(Kind.FENCE, last.segment, last.opened) in self.items[streams[last.here]]:
            return
        for claim, effect in processes:
            if claim.phase is Phase.OWNER and claim.course[:2] == last[:2]:
                slow = stream_failover.unanswered(stream_failover.write(claim, b"\x63", b"\x09\x63", last)[0])
                for side in (0, 1):
                    if not self.gets_in(streams, (claim, effect), (side,)):
                        raise Broken(f"S4: only stream {side} answers, and the owner of the last segment is stuck")
                    if not self.gets_in(streams, slow, (side,)):
                        raise Broken(f"S4: only stream {side} answers, once slowly, and the last owner is stuck")

    # The search.

    def start(self) -> State:
        """Return streams in which nobody has written yet but for plain records, and a probe before any opening."""
        streams, _ = self.land((0, 0), 1, stream_failover.PROBE)
        for number in range(self.bounds.plain):
            streams, _ = self.land(streams, 0, Item(Kind.PLAIN, record=bytes([200 + number])))
        bounds = self.bounds
        return State(streams, (IDLE,) * bounds.writers, (), 0, bounds.faults, bounds.takeovers)

    def explore(self) -> tuple[int, list[str]]:
        """Breadth first, so a story is as short as can be: return how many states there are, and what broke."""
        # These records are single bytes. A real one says that it was sent ahead.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(stream_failover, "confirmed_in", lambda _: min(1, self.bounds.ahead))
            return self._explore()

    def _explore(self) -> tuple[int, list[str]]:
        start = self.start()
        came_from: dict[State, State | None] = {start: None}
        level = [start]
        while level:
            coming = []
            for state in level:
                what = ""
                try:
                    if self.bounds.progress:
                        self.check_progress(state)
                    for what, new, told in self.steps(state):  # noqa: B007
                        if new.streams != state.streams or told or new.refused != state.refused:
                            self.check(new, told)
                        if new not in came_from:
                            came_from[new] = state
                            coming.append(new)
                except (Broken, AssertionError, stream_failover.Damaged) as broken:
                    return len(came_from), [*self.story(came_from, state), what, str(broken)]
            level = coming
        return len(came_from), []

    def check(self, state: State, told: Told) -> None:
        """S1 to S3, after a step."""
        log = self.log(state.streams)
        if told and log[told[0] - 1 :][: len(told[1])] != told[1]:
            raise Broken(f"S1: {shown(told[1])} was acknowledged at {told[0]}, and the log is {shown(log)}")
        if found := {*state.refused} & {*log}:
            raise Broken(f"S3: {shown(tuple(found))} was refused, and the log is {shown(log)}")
        if len(self.row(state.streams)) < state.acknowledged:
            raise Broken(f"S1: a reader misses a record that was acknowledged at {state.acknowledged}")

    def story(self, came_from: dict[State, State | None], state: State) -> list[str]:
        """Return what led to a state."""
        story: list[str] = []
        while old := came_from[state]:
            story.append(next(what for what, new, _ in self.steps(old) if new == state))
            state = old
        return story[::-1]


def gained(course: Course, further: Course, item: Item) -> tuple[bytes, ...]:
    """Return the records of an item that a reader has not had before."""
    if further.position < course.position:
        raise Broken(f"S2: a reader goes back from position {course.position} to {further.position}")
    return (item.record, *item.more)[1 + len(item.more) - further.position + course.position :]


def shown(log: tuple[bytes, ...]) -> list[int]:
    """Return the numbers of records."""
    return [record[0] for record in log]


def named(item: Item) -> str:
    """Return a text for a person."""
    record = f" with {item.record[0]} behind {item.before}" if item.record else ""
    return f"{item.kind.name.lower()} {item.segment}{record}"


CHECKS = {
    "two writers": Bounds(records=4, segments=3, faults=2, takeovers=2),
    "four segments": Bounds(records=5, segments=4, faults=1, takeovers=2),
    "three writers": Bounds(records=3, segments=3, faults=1, takeovers=3, writers=3),
    "a log without a relay before": Bounds(records=3, segments=2, faults=2, takeovers=3, plain=2),
    "trims": Bounds(records=4, segments=3, faults=1, takeovers=2, trims=True, plain=1),
    "progress": Bounds(records=3, segments=3, faults=2, takeovers=2, progress=True),
    "records in flight": Bounds(records=4, segments=2, faults=0, takeovers=2, trims=True, ahead=2),
}
"""What the tests try."""

WIDE = {
    "two writers": Bounds(records=5, segments=3, faults=2, takeovers=3),
    "four segments": Bounds(records=6, segments=4, faults=2, takeovers=2),
    "three writers": Bounds(records=4, segments=3, faults=2, takeovers=3, writers=3),
    "a log without a relay before": Bounds(records=4, segments=3, faults=3, takeovers=3, plain=2),
    "trims": Bounds(records=5, segments=4, faults=2, takeovers=2, trims=True, plain=1),
    "progress": Bounds(records=4, segments=3, faults=2, takeovers=3, progress=True),
    "records in flight": Bounds(records=4, segments=3, faults=1, takeovers=2, trims=True, ahead=3),
}


def main() -> int:
    """Try the wide bounds, or with an argument those of the tests, and print what was found."""
    broken = 0
    for name, bounds in (CHECKS if sys.argv[1:] else WIDE).items():
        begun, orders = time.process_time(), Orders(bounds)
        states, story = orders.explore()
        broken += bool(story)
        took = f"{states:,} states, {len(orders.logs):,} pairs of streams, {time.process_time() - begun:.1f} s"
        sys.stdout.write("\n         ".join([f"{'BROKEN' if story else 'holds '}  {name}: {took}", *story]) + "\n")
        sys.stdout.flush()
    return broken


if __name__ == "__main__":
    sys.exit(main())
