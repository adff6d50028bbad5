"""A payroll that comes twice is noticed, and can be held, though its batches belong to banks of several shards."""

from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ropewalk.core.codec import checksum
from ropewalk.systems.payments.banks.messages import Done
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.processing.messages import (
    AnyReply,
    DecideHeld,
    FileAccepted,
    FileError,
    FileRefused,
    FileUndecided,
    GetSubmission,
    ListHeld,
    Refused,
    SubmitFile,
    decode_reply,
)
from ropewalk.systems.payments.processing.views import HeldView
from ropewalk.systems.payments.rule_versions import REPEATS_ARE_ASKED_FOR
from tests.systems.payments.processing.branches import Branches
from tests.systems.payments.processing.test_cross_shard_files import (
    a_file,
    deliver_some,
    home_of,
    is_forgotten,
    kept,
    opened,
)
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW


def answer(town: Branches, content: bytes) -> AnyReply:
    """What became of a file, with the numbers that its sender sees."""
    town.settle()
    return decode_reply(town._read(home_of(town, content), GetSubmission(checksum(content))))


def taken(town: Branches, content: bytes) -> tuple[int, list[FileError]]:
    """The number of a file that is accepted, and what is odd about it."""
    told = town._told(home_of(town, content), SubmitFile(content))
    reply = answer(town, content) if isinstance(told, FileUndecided) else told
    assert isinstance(reply, FileAccepted)
    return reply.file, [] if reply.warnings is msgspec.UNSET else [*reply.warnings]


def hold(town: Branches, content: bytes) -> int:
    """The number under which a file waits for a person."""
    told = town._told(home_of(town, content), SubmitFile(content, holds_repeats=True))
    refused = answer(town, content) if isinstance(told, FileUndecided) else told
    assert isinstance(refused, FileRefused)
    assert (refused.reason, [error.line for error in refused.errors]) == ("held", [2, 5])
    assert not any("send a reversal" in error.message for error in refused.errors), "no money has moved"
    assert isinstance(refused.held, int)
    return refused.held


def listed(town: Branches, shard: int) -> list[HeldView]:
    """The files that are or were held in a shard."""
    return msgspec.msgpack.decode(town._read(shard, ListHeld()), type=list[HeldView])


def test_a_payroll_that_is_exported_again_is_taken_with_a_warning_for_each_batch() -> None:
    town = opened()
    first, warnings = taken(town, a_file(HARBOR, MEADOW, CAPSTAN))
    assert warnings == []
    _, warnings = taken(town, a_file(HARBOR, MEADOW, CAPSTAN, modifier="B"))
    assert [(warning.line, warning.code) for warning in warnings] == [(line, "repeated_batch") for line in (2, 5, 8)]
    assert all(f"of file {first}, which came on 2026-11-24" in warning.message for warning in warnings)


def test_a_batch_that_only_another_shard_knows_is_noticed() -> None:
    town = opened()
    first, _ = taken(town, a_file(MEADOW))
    _, [warning] = taken(town, a_file(HARBOR, MEADOW, modifier="B"))
    assert warning.line == 5
    assert f"of file {first}, " in warning.message


def test_a_payroll_that_comes_twice_at_the_same_time_is_noticed() -> None:
    town = opened()
    first, second = a_file(HARBOR, MEADOW), a_file(HARBOR, MEADOW, modifier="B")
    for content in (first, second):
        assert isinstance(town._told(home_of(town, content), SubmitFile(content)), FileUndecided)
    replies = [answer(town, content) for content in (first, second)]
    assert sum(isinstance(reply, FileAccepted) and bool(reply.warnings) for reply in replies) == 1


@pytest.mark.parametrize("dies", [0.0, 0.2])
def test_a_held_file_is_taken_by_all_shards_when_a_person_releases_it(dies: float) -> None:
    town = opened(dies=dies)
    taken(town, a_file(HARBOR, MEADOW))
    again = a_file(HARBOR, MEADOW, modifier="B")
    home = home_of(town, again)
    held = hold(town, again)
    assert hold(town, again) == held, "a file that comes again is held once"
    assert is_forgotten(town)
    assert len(kept(town)) == 2
    release = DecideHeld(held, release=True, who="ADA", why="a second payday")
    assert town._told(home, release) == FileUndecided(checksum(again))
    discard = town._told(home, DecideHeld(held, release=False, who="BOB"))
    assert isinstance(discard, Refused)
    assert discard.reason == "undecided"
    released = answer(town, again)
    assert isinstance(released, FileAccepted)
    [file] = listed(town, home)
    assert (file.state, file.who, file.why, file.file) == ("released", "ADA", "a second payday", released.file)
    assert len(kept(town)) == 4
    assert town._told(home, release) == msgspec.structs.replace(released, repeated=True)


def test_a_held_file_that_is_being_taken_as_saved_otherwise_is_released_twice() -> None:
    town = opened()
    taken(town, a_file(HARBOR, MEADOW))
    again = a_file(HARBOR, MEADOW, modifier="B")
    held = hold(town, again.replace(b"\n" + b"9" * 94, b""))
    home, release = home_of(town, again), DecideHeld(held, release=True, who="ADA")
    undecided = town._told(home, SubmitFile(again))
    while not town.shards[home].machine.processing.state.files.with_checksum(checksum(again)):
        deliver_some(town, Random(1))
    assert town._told(home, release) == msgspec.structs.replace(undecided, repeated=True)
    assert town._told(home, release) == msgspec.structs.replace(undecided, repeated=True)
    accepted = answer(town, again)
    assert isinstance(accepted, FileAccepted)
    assert town._told(home, release) == msgspec.structs.replace(accepted, repeated=True)
    assert [(file.state, file.who, file.file) for file in listed(town, home)] == [("released", "ADA", accepted.file)]


def test_a_discarded_file_is_taken_by_no_shard() -> None:
    town = opened()
    taken(town, a_file(HARBOR, MEADOW))
    again = a_file(HARBOR, MEADOW, modifier="B")
    held = hold(town, again)
    assert town._told(home_of(town, again), DecideHeld(held, release=False, who="ADA")) == Done()
    town.settle()
    assert len(kept(town)) == 2


def test_a_held_file_that_is_sent_without_the_wish_to_hold_it_waits_no_longer() -> None:
    town = opened()
    taken(town, a_file(HARBOR, MEADOW))
    again = a_file(HARBOR, MEADOW, modifier="B")
    hold(town, again)
    number, warnings = taken(town, again)
    assert len(warnings) == 2
    assert [(file.state, file.who, file.file) for file in listed(town, home_of(town, again))] == [
        ("released", "", number)
    ]


def test_records_of_an_older_program_come_to_what_they_came_to(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PaymentsMachine, "version", REPEATS_ARE_ASKED_FOR - 1)
    town = opened()
    taken(town, a_file(HARBOR, MEADOW))
    again = a_file(HARBOR, MEADOW, modifier="B")
    assert isinstance(town._told(home_of(town, again), SubmitFile(again, holds_repeats=True)), FileUndecided)
    reply = answer(town, again)
    assert isinstance(reply, FileAccepted)
    assert reply.warnings is msgspec.UNSET


SAVED = (
    lambda content: content,
    lambda content: content.replace(b"\n", b"\r\n"),
    lambda content: content.replace(b"\n" + b"9" * 94, b""),
    lambda content: b"\n" + content.replace(b"\n5", b"\n\n5"),
)
"""Ways in which a program or an editor may save the same file."""


@settings(max_examples=10, deadline=None)
@given(st.integers(0, 10**6))
def test_no_order_of_submissions_and_decisions_stops_a_shard(seed: int) -> None:
    random = Random(seed)
    town = opened(seed=seed, dies=0.0)
    for _ in range(30):
        home = home_of(town, a_file(HARBOR))
        if random.random() < 0.4:
            banks = random.choice([(HARBOR,), (HARBOR, MEADOW)])
            content = random.choice(SAVED)(a_file(*banks, modifier=random.choice("AB")))
            town._told(home, SubmitFile(content, holds_repeats=random.random() < 0.6))
        elif held := listed(town, home):
            decision = DecideHeld(random.choice(held).number, release=random.random() < 0.8, who="ADA")
            town._told(home, decision)
        deliver_some(town, random)
    town.settle()
    assert is_forgotten(town)
    assert all(each.state != "released" or each.file is not None for each in listed(town, home))
