"""The machine of a site: changes come after their causes, once, and sites that have the same changes are equal."""

from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from random import Random
from typing import Any

import msgspec
import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum, decode_value, encode_value
from ropewalk.core.effects import At
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.machine import NO_ID, Batch, Outcome, Received, Request
from ropewalk.core.site_messages import CHANGE_BYTES_MAX, ENVELOPE, check_seen, having_seen
from ropewalk.errors import Damaged, Rejected, Unseen
from ropewalk.replication.sites.changes import (
    ASK_CONFLICTS,
    ASK_KNOWN,
    ASK_MERGED,
    ASK_PIECES,
    ASK_STATE,
    ASK_UNMERGED,
    ASK_VERSIONS,
    Adoption,
    Arrival,
    Arrived,
    Cleanup,
    Known,
    Merged,
    Merging,
    Piece,
)
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.replication.sites.versions import Merge, Version, newest, seen_of
from ropewalk.runtime.partition import recovery

SECOND_NS = 1_000_000_000


class Put(msgspec.Struct, frozen=True, tag=True):
    key: str
    text: str | None


class Both(msgspec.Struct, frozen=True, tag=True):
    one: str
    other: str
    text: str


class Remind(msgspec.Struct, frozen=True, tag=True):
    """Put something three seconds later."""

    key: str
    text: str


class Where(msgspec.Struct, frozen=True, tag=True):
    """Write the site's name, and answer with it."""


def apply(state: Mapping[str, str], entry: Entry[Put | Both | Remind | Where]) -> Applied[str]:
    assert entry.settings == b"of the service"
    match entry.command:
        case Remind(key, text):
            return Applied(None, effects=[At(entry.time_ns + 3 * SECOND_NS, Put(key, text))])
        case Both(one, other, text):
            return Applied(None, writes={one: text, other: text})
        case Where():
            return Applied(entry.site, writes={"site": entry.site})
        case Put(key, text):
            return Applied(state.get(key), writes={key: text})


class Site:
    """A machine, and the changes that it has published."""

    def __init__(
        self, name: str, *, merge: Merge | None = None, table: MutableMapping[str, bytes] | None = None
    ) -> None:
        self.name = name
        self.changes: list[bytes] = []
        self.records: list[Batch] = []
        self.machine = SiteMachine(
            f"notes.{name}",
            service="notes",
            site=name,
            merge=merge,
            value=str,
            commands=Put | Both | Remind | Where,
            apply=apply,
            settings=b"of the service",
            table=table,
        )

    def run(self, *commands: bytes) -> Outcome:
        for command in commands:
            self.machine.vet(command)
        position = len(self.records) + 1
        requests = [Request(NO_ID, command) for command in commands]
        return self.apply(Batch(Position(position), position * SECOND_NS, requests, settings=self.machine.settings))

    def apply(self, record: Batch) -> Outcome:
        self.records.append(record)
        outcome = self.machine.apply(record)
        self.changes += [event.data for event in outcome.events]
        return outcome

    def put(self, key: str, text: str | None) -> bytes:
        return self.run(encode_value(Put(key, text))).replies[0]

    def take(self, changes: Sequence[bytes]) -> Arrived:
        arrival = ENVELOPE + encode_value(Arrival("feed", len(changes), tuple(changes)))
        arrived: Arrived = decode_value(self.run(arrival).replies[0], Arrived)
        return arrived

    def take_merged(self, changes: Sequence[bytes]) -> None:
        """Take changes with the values that they are merged to, as a running site does."""
        merged: tuple[Merged, ...] = ()
        while True:
            arrival = encode_value(Arrival("feed", len(changes), tuple(changes), merged=merged))
            arrived = decode_value(self.run(ENVELOPE + arrival).replies[0], Arrived | None)
            if arrived is not None:
                assert not arrived.problem
                return
            assert not merged
            merged = decode_value(self.machine.read(ASK_MERGED + arrival), tuple[Merged, ...])

    def raw_versions(self, key: str) -> list[list[Any]]:
        found: list[list[Any]] = msgspec.msgpack.decode(self.machine.read(ASK_VERSIONS + key.encode()))
        return found

    def names(self, key: str) -> list[str]:
        versions = decode_value(self.machine.read(ASK_VERSIONS + key.encode()), tuple[Version[str], ...])
        return [seen_of(key, versions)]

    def versions(self, key: str) -> list[Any]:
        return [value for _, _, _, value in self.raw_versions(key)]

    def read(self, key: str) -> object:
        return msgspec.msgpack.decode(self.machine.read(encode_value(key)))

    def known(self) -> Known:
        known: Known | None = decode_value(self.machine.read(ASK_KNOWN), Known | None)
        return known or Known("")

    def clock(self) -> dict[str, int]:
        return self.known().clock()


def conflicts(site: Site) -> object:
    return msgspec.msgpack.decode(site.machine.read(ASK_CONFLICTS))


def test_a_concurrent_change_is_kept_until_somebody_who_has_seen_both_decides() -> None:
    north, south = Site("north"), Site("south")
    north.put("drink", "tea")
    south.put("drink", "coffee")
    assert south.take(north.changes) == Arrived(1)
    assert sorted(south.versions("drink")) == ["coffee", "tea"]
    assert conflicts(south) == ["drink"]
    with pytest.raises(Unseen, match="'drink'"):
        check_seen(south.put("drink", "milk"))
    assert sorted(south.versions("drink")) == ["coffee", "tea"]
    check_seen(south.run(having_seen(south.names("drink"), encode_value(Put("drink", "milk")))).replies[0])
    assert south.versions("drink") == ["milk"]
    assert conflicts(south) == []
    north.take(south.changes)
    assert north.versions("drink") == ["milk"]


def test_a_write_that_names_an_older_version_is_refused() -> None:
    north = Site("north")
    north.put("drink", "tea")
    reply = north.run(having_seen([seen_of("drink", ())], encode_value(Put("drink", "milk")))).replies[0]
    with pytest.raises(Unseen):
        check_seen(reply)
    assert north.read("drink") == "tea"


def test_each_key_that_a_command_writes_has_versions_of_its_own_to_be_seen() -> None:
    north, south = Site("north"), Site("south")
    north.run(encode_value(Both("drink", "meal", "tea")))
    south.run(encode_value(Both("drink", "meal", "soup")))
    south.take(north.changes)
    both = encode_value(Both("drink", "meal", "bread"))
    for seen in (south.names("drink"), south.names("meal")):
        with pytest.raises(Unseen) as refused:
            check_seen(south.run(having_seen(seen, both)).replies[0])
        assert refused.value.keys == ("drink", "meal")
    check_seen(south.run(having_seen([*south.names("drink"), *south.names("meal")], both)).replies[0])
    check_seen(south.run(having_seen(south.names("drink"), both)).replies[0])
    assert south.versions("meal") == ["bread"]


def test_a_deletion_and_a_concurrent_change_are_both_kept() -> None:
    north, south = Site("north"), Site("south")
    north.put("drink", "tea")
    south.take(north.changes)
    north.put("drink", None)
    south.put("drink", "green tea")
    south.take(north.changes)
    assert sorted(map(str, south.versions("drink"))) == ["None", "green tea"]


def test_no_change_is_applied_before_its_causes_and_none_twice() -> None:
    north, south, east = Site("north"), Site("south"), Site("east")
    north.put("question", "tea?")
    south.take(north.changes)
    south.put("answer", "yes")
    answer = south.changes[-1]
    assert "its cause" in east.take([answer]).problem
    assert east.read("answer") is None
    assert east.take(south.changes) == Arrived(2)
    assert east.take(south.changes) == Arrived(0)
    assert east.read("answer") == "yes"


def test_a_change_that_contradicts_the_history_of_its_site_is_refused() -> None:
    north, south, copy = Site("north"), Site("south"), Site("north")
    north.put("drink", "tea")
    copy.put("drink", "wine")
    copy.put("drink", "beer")
    south.take(north.changes)
    assert "two different changes 1 of north" in south.take(copy.changes).problem
    assert "two different changes 1 of north" in south.take(copy.changes[1:]).problem
    assert south.read("drink") == "tea"


def test_a_gap_is_noticed() -> None:
    north, south = Site("north"), Site("south")
    for text in ("tea", "coffee", "milk"):
        north.put("drink", text)
    assert "change 2" in south.take([north.changes[0], north.changes[2]]).problem
    assert south.read("drink") == "tea"


def in_conflict(merge: Merge | None) -> Site:
    """Return a site that has written to a key which another one had changed too."""
    north, south = Site("north", merge=merge), Site("south")
    north.put("drink", "tea")
    south.put("drink", "coffee")
    north.take(south.changes)
    north.put("drink", "milk")
    return north


@pytest.mark.parametrize(
    ("before", "after"), [(None, newest), (None, max), (newest, None), (newest, max), (max, max)]
)
def test_a_log_is_replayed_by_the_rule_it_was_written_under(before: Merge | None, after: Merge | None) -> None:
    north, again = in_conflict(before), Site("north", merge=after)
    for record in north.records:
        again.apply(record)
    assert again.machine.digest() == north.machine.digest()
    assert again.changes == north.changes


def test_merge_counts_from_the_first_command_after_it_was_added() -> None:
    north, again = in_conflict(None), Site("north", merge=newest)
    for record in north.records:
        again.apply(record)
    assert len(again.versions("drink")) == 2
    check_seen(again.put("drink", "water"))
    assert again.versions("drink") == ["water"]


@pytest.mark.parametrize("after", [None, newest])
def test_a_log_whose_commands_read_merged_values_needs_the_function_that_merged_them(after: Merge | None) -> None:
    north, again = in_conflict(max), Site("north", merge=after)
    for record in north.records[:-1]:
        again.apply(record)
    with pytest.raises(Damaged, match="`merge`"):
        again.apply(north.records[-1])


def replayed(site: Site, *, merge: Merge | None) -> Site:
    """Return the site after a crash, with a program that merges otherwise."""
    again = Site(site.name, merge=merge)
    for record in site.records:
        again.apply(record)
    assert again.machine.digest() == site.machine.digest()
    assert again.changes == site.changes
    return again


def merge_again(site: Site) -> None:
    merged, _ = decode_value(site.machine.read(ASK_UNMERGED), tuple[tuple[Merged, ...], str])
    site.run(ENVELOPE + encode_value(Merging(merged)))


@pytest.mark.parametrize("after", [None, newest, min, max])
def test_merged_values_are_in_the_log_so_that_the_function_may_change(after: Merge | None) -> None:
    north, south = Site("north", merge=max), Site("south")
    for key in ("drink", "meal"):
        north.put(key, "tea")
        south.put(key, "coffee")
    north.take_merged(south.changes)
    assert msgspec.msgpack.decode(north.put("drink", "milk")) == "tea"
    again = replayed(north, merge=after)
    assert again.read("drink") == "milk"
    merge_again(again)
    assert again.read("meal") == {None: "coffee", newest: "coffee", min: "coffee", max: "tea"}[after]
    replayed(again, merge=None)


def test_a_merged_value_is_of_the_versions_that_are_there_when_it_comes() -> None:
    north, south, west = Site("north", merge=max), Site("south"), Site("west")
    for number, site in enumerate((north, south, west)):
        site.put("drink", f"tea {number}")
    first = encode_value(Arrival("feed", 1, tuple(south.changes), merged=()))
    merged = decode_value(north.machine.read(ASK_MERGED + first), tuple[Merged, ...])
    north.take_merged(west.changes)
    late = encode_value(Arrival("feed", 1, tuple(south.changes), merged=merged))
    assert north.run(ENVELOPE + late).replies == [encode_value(None)]
    assert len(north.versions("drink")) == 2
    north.take_merged(south.changes)
    assert north.read("drink") == "tea 2"


def test_a_function_that_fails_keeps_no_change_away() -> None:
    def fails(_: object, __: object) -> object:
        raise ZeroDivisionError

    north, south = Site("north", merge=fails), Site("south")
    north.put("drink", "tea")
    south.put("drink", "coffee")
    north.take_merged(south.changes)
    assert north.versions("drink") == ["coffee", "tea"]


def test_a_timer_decides_no_conflict() -> None:
    north, south = Site("north"), Site("south")
    north.put("drink", "tea")
    south.run(encode_value(Remind("drink", "milk")), encode_value(Put("drink", "coffee")))
    south.take(north.changes)
    assert south.run().failures == []
    [failure] = south.run().failures
    assert "'drink'" in failure.error
    assert sorted(south.versions("drink")) == ["coffee", "tea"]


def undecided() -> Site:
    """Return a site with a key that another one has changed too."""
    north, south = Site("north"), Site("south")
    north.put("drink", "tea")
    south.put("drink", "coffee")
    south.take(north.changes)
    return south


def test_a_timer_that_is_tried_again_is_set_aside_again() -> None:
    south = undecided()
    again = Received("", encode_value(Put("drink", "milk")))
    [failure] = south.apply(Batch(Position(9), 9 * SECOND_NS, [], [again], settings=south.machine.settings)).failures
    assert "'drink'" in failure.error


def test_a_timer_that_an_earlier_release_forgot_is_forgotten_by_a_replay() -> None:
    south = undecided()
    again = Received("", encode_value(Put("drink", "milk")))
    before = encode_value(("", b"of the service"))
    outcome = south.apply(Batch(Position(9), 9 * SECOND_NS, [], [again], settings=before))
    assert outcome.failures == []
    with pytest.raises(Unseen):
        check_seen(outcome.replies[0])


def test_stored_values_of_an_unknown_type_are_compared_only_within_a_program_and_a_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = SiteMachine(
        "notes.north", service="notes", site="north", merge=None, value=object, commands=Put, apply=apply
    )
    shapes = set()
    for program, release in ((b"one", b"old"), (b"other", b"old"), (b"one", b"new")):
        monkeypatch.setattr(recovery, "program_digest", lambda _, digest=program: digest)
        monkeypatch.setattr(recovery, "release_digest", lambda digest=release: digest)
        shapes.add(recovery.shape_of(machine).writes)
    assert len(shapes) == 3


def test_what_sites_send_is_checked_before_it_is_written() -> None:
    with pytest.raises(Rejected, match="another site"):
        Site("north").run(ENVELOPE + encode_value(Arrival("feed", 1, (b"\x00",))))


def test_a_service_can_not_write_what_the_machine_keeps_for_itself() -> None:
    north = Site("north")
    [failure] = north.run(encode_value(Put("\x00sites", "mine"))).failures
    assert "null character" in failure.error


def test_a_command_that_writes_more_than_sites_exchange_is_refused() -> None:
    north = Site("north")
    outcome = north.run(encode_value(Both("drink", "meal", "x" * (CHANGE_BYTES_MAX // 2))))
    assert outcome.failures == []
    with pytest.raises(Rejected, match=f"up to {CHANGE_BYTES_MAX:,}"):
        check_seen(outcome.replies[0])
    assert north.clock() == {}


def test_a_caller_sees_no_versions_of_what_the_machine_keeps_for_itself() -> None:
    north = Site("north")
    north.put("drink", "tea")
    assert north.raw_versions("\x00sites") == []


def test_keys_are_listed_without_deleted_ones_and_those_of_the_machine() -> None:
    north = Site("north")
    for key in ("", "a", "b", "c", "d"):
        north.put(key, "x")
    north.put("b", None)
    assert list(north.machine.keys(after=None, limit=3))[-1] == ["", "a", "c"]
    assert list(north.machine.keys(after="c", limit=3))[-1] == ["d"]


def test_a_token_names_the_sites_whose_changes_are_missing() -> None:
    north, south = Site("north"), Site("south")
    north.put("drink", "tea")
    token = north.machine.clock
    assert south.machine.missing(token) == ["north"]
    south.take(north.changes)
    assert south.machine.missing(token) == []
    assert south.machine.missing({"seats.north~1": Position(9), "notes.north/0": Position(9)}) == []


def test_a_site_that_lost_its_log_has_another_name_for_its_counters() -> None:
    north, again = Site("north"), Site("north")
    again.run()
    before, after = (decode_value(site.run(encode_value(Where())).replies[0], str) for site in (north, again))
    assert (before, after) == (north.known().own, again.known().own)
    assert before != after
    assert decode_value(north.run(encode_value(Where())).replies[0], str) == before


def test_a_saved_state_goes_on_where_it_was() -> None:
    north, again = Site("north"), Site("north")
    north.put("drink", "tea")
    again.machine.load(north.machine.save().parts)
    assert again.machine.digest() == north.machine.digest()
    assert again.clock() == north.clock()


def test_two_states_that_come_at_the_same_time_are_both_taken_over() -> None:
    north, south, east = Site("north"), Site("south"), Site("east")
    for number in range(20):
        north.put(f"north {number}", "x" * number)
        south.put(f"south {number}", "y" * number)
    states = [each.machine.read(ASK_STATE + encode_value({})) for each in (north, south)]
    parts = [[state[start : start + 100] for start in range(0, len(state), 100)] for state in states]
    for number in range(max(map(len, parts))):
        for state, of in zip(states, parts, strict=True):
            if number < len(of):
                east.run(ENVELOPE + encode_value(Piece(checksum(state), number, of[number])))
    for state, of in zip(states, parts, strict=True):
        east.run(ENVELOPE + encode_value(Adoption(checksum(state), len(of), "feed", 0)))
    assert len(list(east.machine.keys(after=None, limit=100))[-1]) == 40


class ReadInPages(dict[str, bytes]):
    """A table that may have too many keys to look at each."""

    def __iter__(self) -> Iterator[str]:
        raise AssertionError

    def keys_after(self, after: str | None, *, limit: int) -> list[str]:
        return sorted(key for key in super().__iter__() if after is None or key > after)[:limit]


def test_pieces_on_disk_are_found_and_forgotten_without_a_look_at_every_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.replication.sites.machine._KEYS_AT_ONCE", 2)
    north = Site("north", table=ReadInPages())
    north.put("drink", "tea")
    one, other = sorted(map(checksum, (b"one", b"other")))
    for whole, count in ((one, 5), (other, 3)):
        north.run(*[ENVELOPE + encode_value(Piece(whole, number, b"piece")) for number in range(count)])
    assert decode_value(north.machine.read(ASK_PIECES), list[bytes]) == [one, other]
    north.run(ENVELOPE + encode_value(Cleanup((one,))))
    assert decode_value(north.machine.read(ASK_PIECES), list[bytes]) == [other]
    assert north.read("drink") == "tea"


def test_a_state_that_is_not_whole_is_not_taken_over() -> None:
    north, east = Site("north"), Site("east")
    north.put("drink", "tea")
    state = north.machine.read(ASK_STATE + encode_value({}))
    east.run(ENVELOPE + encode_value(Piece(checksum(state), 0, state[:10])))
    reply = east.run(ENVELOPE + encode_value(Adoption(checksum(state), 2, "feed", 0))).replies[0]
    assert "missing" in decode_value(reply, Arrived).problem
    assert east.clock() == {}


@pytest.mark.parametrize("seed", range(60))
def test_sites_that_have_the_same_changes_are_equal_in_whatever_order_they_came(seed: int) -> None:
    """Sites write, and read one another's feeds in random portions. Now and then one takes over a whole state."""
    random = Random(seed)
    sites = [Site(name) for name in ("north", "south", "east", "west")[: random.choice([2, 3, 4])]]
    read = {(one.name, other.name): 0 for one in sites for other in sites}
    adoptions = random.choice([0.0, 0.2])

    def exchange(one: Site, other: Site, count: int) -> None:
        if random.random() < adoptions or count_behind(one.clock(), dict(other.known().base)):
            adopt(one, other)
            return
        begins = read[one.name, other.name]
        assert one.take(other.changes[begins : begins + count]).problem == ""
        read[one.name, other.name] = min(begins + count, len(other.changes))

    for _ in range(60):
        one, other = random.sample(sites, 2)
        if random.random() < 0.6:
            key = random.choice("ab")
            check_seen(one.run(having_seen(one.names(key), encode_value(Put(key, f"{random.random()}")))).replies[0])
        else:
            exchange(one, other, random.randint(1, 5))
    for _ in sites:
        for one in sites:
            for other in sites:
                exchange(one, other, 1_000)
    assert all(site.clock() == sites[0].clock() for site in sites)
    for key in "ab":
        assert all(site.raw_versions(key) == sites[0].raw_versions(key) for site in sites)


def count_behind(one: Mapping[str, int], other: Mapping[str, int]) -> int:
    return sum(number > one.get(site, 0) for site, number in other.items())


def adopt(one: Site, other: Site) -> None:
    """Have a site take over the state of another, in many pieces."""
    state = other.machine.read(ASK_STATE + encode_value(one.clock()))
    parts = [state[start : start + 100] for start in range(0, len(state), 100)]
    whole = checksum(state)
    one.run(*[ENVELOPE + encode_value(Piece(whole, number, part)) for number, part in enumerate(parts)])
    reply = one.run(ENVELOPE + encode_value(Adoption(whole, len(parts), "feed", 0))).replies[0]
    arrived: Arrived = decode_value(reply, Arrived)
    assert arrived.problem == ""
