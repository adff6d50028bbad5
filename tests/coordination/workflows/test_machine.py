"""The journal of workflows as a pure machine: what is noted once, who may note it, and what is refused."""

from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from ropewalk.coordination.workflows import limits, machine, operator_actions, queries, run_entries, signals, starts
from ropewalk.coordination.workflows.machine import answer, apply, check
from ropewalk.coordination.workflows.messages import (
    Answer,
    Command,
    Forget,
    GetJournal,
    GetRun,
    GetSummary,
    Lead,
    Listed,
    ListRuns,
    Note,
    Operate,
    Refused,
    Start,
    Summary,
    TimeOver,
    Timer,
)
from ropewalk.coordination.workflows.state import State, Value, What, home_of
from ropewalk.core.chain import Position
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.effects import At
from ropewalk.core.keyed import Entry


class Partition:
    """The state, and the time of the next command in seconds."""

    def __init__(self) -> None:
        self.state: Mapping[str, Value] = {}
        self.now_s = 1
        self.settings = b""
        self.timers: list[At] = []

    def say(self, command: Command | Timer) -> Any:
        applied = apply(self.state, Entry(command, self.now_s * 10**9, Position(1), settings=self.settings))
        for value in applied.writes.values():
            assert repr(decode_value(encode_value(value), Value | None)) == repr(value), "values are exact"
        state = {**self.state, **applied.writes}
        self.state = {key: value for key, value in state.items() if value is not None}
        self.timers += [each for each in applied.effects if isinstance(each, At)]
        check(self.state)
        return applied.reply

    def reason(self, command: Command | Timer) -> str:
        before = self.state
        refused = self.say(command)
        assert isinstance(refused, Refused)
        assert self.state == before
        return refused.reason

    def journal(self, id_: str) -> list[tuple[What, str]]:
        return [(each.what, each.step) for each in answer(self.state, GetRun(id_)).journal]  # type: ignore[attr-defined]


@pytest.fixture
def partition() -> Partition:
    partition = Partition()
    assert partition.say(Lead()) == 1
    assert partition.say(Start("r", "order", {"cents": 1})).state is State.RUNNING
    return partition


def test_an_entry_is_noted_once_with_one_number(partition: Partition) -> None:
    charged = Note("r", 1, What.DONE, "charge", value=b"\x01", digest=b"d")
    assert [partition.say(charged) for _ in range(2)] == [2, 2]
    assert partition.say(Note("r", 1, What.REFUSED, "charge", why="too late")) == 2
    assert partition.say(Note("r", 1, What.DONE, "pack")) == 3
    assert partition.journal("r") == [(What.STARTED, ""), (What.DONE, "charge"), (What.DONE, "pack")]


def test_notes_of_a_node_that_was_replaced_are_refused(partition: Partition) -> None:
    assert partition.say(Lead()) == 2
    assert partition.reason(Note("r", 1, What.DONE, "charge")) == "superseded"
    assert partition.say(Note("r", 2, What.DONE, "charge")) == 2


def test_the_first_of_an_answer_and_a_timeout_counts(partition: Partition) -> None:
    for name in ("a", "b"):
        partition.say(Note("r", 1, What.WAITING, name, wait_ns=5 * 10**9))
    assert [timer.time_ns for timer in partition.timers] == [6 * 10**9] * 2
    partition.say(Answer("r", "a", True, "ada"))
    for timer in partition.timers:
        partition.say(timer.command)  # type: ignore[arg-type]
    assert partition.journal("r")[3:] == [(What.ANSWERED, "a"), (What.TIMED_OUT, "b")]
    assert partition.reason(Answer("r", "b", True, "ada")) == "answered"


def test_a_timer_of_an_older_run_with_the_same_id_means_nothing(partition: Partition) -> None:
    partition.say(Note("r", 1, What.SLEEPING, "sleep", wait_ns=10**18))
    partition.say(Note("r", 1, What.COMPLETED, kept_s=10))
    old, forget = (timer.command for timer in partition.timers)
    assert isinstance(old, TimeOver)
    assert isinstance(forget, Forget)
    partition.say(forget)
    assert set(partition.state) == {""}
    partition.now_s = 20
    partition.say(Start("r", "order", {"cents": 1}))
    partition.say(Note("r", 1, What.SLEEPING, "sleep", wait_ns=10**18))
    partition.say(old)
    partition.say(forget)
    assert partition.journal("r") == [(What.STARTED, ""), (What.SLEEPING, "sleep")]


def test_a_stuck_run_takes_notes_and_goes_on_when_it_is_retried_or_cancelled(partition: Partition) -> None:
    for operated in (What.RETRIED, What.CANCELLED):
        partition.say(Note("r", 1, What.STUCK, why="a mistake"))
        assert answer(partition.state, ListRuns(State.RUNNING)) == []
        partition.say(Note("r", 1, What.DONE, f"{operated}"))
        assert partition.say(Operate("r", operated, "ada")).state is State.RUNNING
        assert [each.id for each in answer(partition.state, ListRuns(State.RUNNING))] == ["r"]


def test_a_list_says_since_when_a_run_is_stuck_whatever_is_answered_later(partition: Partition) -> None:
    for retried_s in (1, 100):
        partition.now_s = retried_s
        partition.say(Note("r", 1, What.STUCK, why="a mistake"))
        partition.now_s += 60
        partition.say(Answer("r", f"approve {retried_s}", True, "ada"))
        [listed] = answer(partition.state, ListRuns(State.STUCK))  # type: ignore[misc]
        assert (listed.stuck_ns, listed.changed_ns) == (retried_s * 10**9, partition.now_s * 10**9)
        partition.say(Operate("r", What.RETRIED, "ada"))
    [listed] = answer(partition.state, ListRuns())  # type: ignore[misc]
    assert listed.stuck_ns is None


def test_the_journal_of_an_ended_run_is_one_value_and_says_the_same(partition: Partition) -> None:
    partition.say(Note("r", 1, What.DONE, "charge", value=b"\x07"))
    partition.say(Answer("r", "approve", True, "ada"))
    journal = partition.journal("r")
    assert [partition.say(Note("r", 1, What.COMPLETED, kept_s=10)) for _ in range(2)] == [4, 4]
    assert len(partition.state) == 3
    assert partition.journal("r") == [*journal, (What.COMPLETED, "")]
    assert isinstance(partition.say(Start("r", "order", {"cents": 1})), Summary)
    assert isinstance(partition.say(Answer("r", "approve", True, "ada")), Summary), "a repeat changes nothing"
    assert partition.reason(Answer("r", "approve", False, "ben")) == "answered"
    assert partition.reason(Answer("r", "other", 1)) == "ended"
    assert partition.reason(Start("r", "order", {"cents": 2})) == "id_used"


@pytest.mark.parametrize("limit", ["JOURNAL_PAGE_MAX", "JOURNAL_PAGE_BYTES"])
def test_a_large_journal_stays_as_it_is(partition: Partition, limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_entries, limit, 2)
    partition.say(Note("r", 1, What.DONE, "charge", value=b"\x07"))
    partition.say(Note("r", 1, What.COMPLETED, kept_s=10))
    assert len(partition.state) == 5
    partition.say(partition.timers[0].command)  # type: ignore[arg-type]
    assert set(partition.state) == {""}


def test_a_partition_has_room_for_so_many_runs(partition: Partition, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starts, "UNENDED_MAX", 2)
    monkeypatch.setattr(starts, "REMEMBERED_MAX", 3)
    partition.say(Start("s", "order"))
    assert partition.reason(Start("t", "order")) == "full"
    assert isinstance(partition.say(Start("s", "order")), Summary), "a repeat needs no room"
    partition.say(Note("s", 1, What.COMPLETED, kept_s=10))
    partition.say(Start("t", "order"))
    partition.say(Note("t", 1, What.COMPLETED, kept_s=10))
    assert partition.reason(Start("u", "order")) == "full"


def test_a_divided_partition_counts_its_own_runs_when_it_is_led(partition: Partition) -> None:
    partition.say(Start("s", "order"))
    kept = {key: value for key, value in partition.state.items() if home_of(key) in (None, "s")}
    partition.state = kept
    assert len(kept) == 3
    partition.say(Lead())


def test_a_long_journal_is_read_page_by_page(partition: Partition, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "JOURNAL_PAGE_MAX", 2)
    for number in range(4):
        partition.say(Note("r", 1, What.DONE, f"s{number}"))
    numbers, before = [], ""
    while True:
        page = answer(partition.state, GetJournal("r", before))
        numbers.append([entry.number for entry in page.entries])  # type: ignore[attr-defined]
        if not (before := page.next):  # type: ignore[attr-defined]
            break
    assert numbers == [[5, 4], [3, 2], [1]]
    view = answer(partition.state, GetRun("r"))
    assert (view.earlier, view.input) == (3, {"cents": 1})  # type: ignore[attr-defined]


def test_early_answers_are_bounded_and_keep_no_other_out(
    partition: Partition, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signals, "EARLY_MAX", 2)
    partition.say(Note("r", 1, What.WAITING, "approve"))
    for name in ("a", "b"):
        partition.say(Answer("r", name, 1))
    assert partition.reason(Answer("r", "c", 1)) == "too_many"
    partition.say(Answer("r", "approve", 1))
    partition.say(Note("r", 1, What.WAITING, "a"))
    partition.say(Answer("r", "c", 1))
    assert partition.reason(Answer("r", "d", 1)) == "too_many"


def test_a_full_journal_takes_answers_and_notes_and_can_be_resumed_and_cancelled(
    partition: Partition, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition.say(Note("r", 1, What.WAITING, "approve"))
    partition.say(Operate("r", What.PAUSED, "ada"))
    monkeypatch.setattr(operator_actions, "ENTRIES_MAX", 3)
    partition.say(Operate("r", What.RESUMED, "ada"))
    assert partition.reason(Operate("r", What.PAUSED, "ada")) == "too_many"
    partition.say(Answer("r", "approve", 1))
    partition.say(Note("r", 1, What.DONE, "charge"))
    assert partition.say(Operate("r", What.CANCELLED, "ada")).state is State.RUNNING


def test_a_stuck_run_can_be_abandoned_and_is_forgotten_after_a_day(partition: Partition) -> None:
    assert partition.reason(Operate("r", What.ABANDONED, "ada")) == "not_stuck"
    partition.say(Note("r", 1, What.STUCK, why="its code is gone"))
    ended = partition.say(Operate("r", What.ABANDONED, "ada", "refunded by hand"))
    assert (ended.state, ended.stuck) == (State.ABANDONED, "its code is gone")
    assert partition.journal("r")[-1] == (What.ABANDONED, "")
    assert partition.reason(Operate("r", What.RETRIED, "ada")) == "ended"
    assert partition.reason(Note("r", 1, What.DONE, "charge")) == "ended"
    [forget] = partition.timers
    assert forget.time_ns == (1 + limits.WORKFLOWS_KEPT_S) * 10**9
    partition.say(forget.command)  # type: ignore[arg-type]
    assert set(partition.state) == {""}


@pytest.mark.parametrize("kept_s", [0, 60, limits.WORKFLOWS_KEPT_S, 30 * 86_400])
def test_an_abandoned_run_is_kept_as_long_as_the_settings_of_its_record_say(
    partition: Partition, kept_s: int
) -> None:
    partition.settings = machine.settings_of(kept_s)
    partition.say(Note("r", 1, What.STUCK, why="its code is gone"))
    partition.say(Operate("r", What.ABANDONED, "ada"))
    assert [timer.time_ns for timer in partition.timers] == [(1 + kept_s) * 10**9]


def test_a_long_run_shows_its_open_waits_in_order(partition: Partition, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "JOURNAL_PAGE_MAX", 1)
    partition.say(Answer("r", "early", 1))
    for name in ("first", "early", "answered", "last"):
        partition.say(Note("r", 1, What.WAITING, name))
    partition.say(Answer("r", "answered", 1))
    for number in range(3):
        partition.say(Note("r", 1, What.DONE, f"s{number}"))
    view = answer(partition.state, GetRun("r"))
    assert view.waits_for == ["first", "last"]  # type: ignore[attr-defined]
    assert answer(partition.state, GetSummary("r")) == view.summary  # type: ignore[attr-defined]


@pytest.mark.parametrize("before", ["garbage", "r", "", "r\nend\nother", "s\nstart\n"])
def test_a_journal_is_read_on_from_its_own_entries_only(partition: Partition, before: str) -> None:
    partition.say(Start("s", "order"))
    assert (answer(partition.state, GetJournal("r", before)) is None) == bool(before)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (Start("a\nb", "order"), "bad_id"),
        (Start("", "order"), "bad_id"),
        (Start("x" * (limits.RUN_ID_CHARS_MAX + 1), "order"), "bad_id"),
        (Start("r", "order", {"cents": 2}), "id_used"),
        (Start("r", "other", {"cents": 1}), "id_used"),
        (Start("s", "order", "x" * limits.DATA_BYTES_MAX), "too_large"),
        (Answer("r", "a", "x" * limits.DATA_BYTES_MAX), "too_large"),
        (Answer("r", "", 1), "bad_words"),
        (Answer("s", "a", 1), "unknown"),
        (Operate("r", What.RESUMED, "ada"), "not_paused"),
        (Operate("r", What.RETRIED, "ada"), "not_stuck"),
        (Operate("r", What.DONE, "ada"), "bad_input"),
        (Note("s", 1, What.DONE, "charge"), "unknown"),
    ],
)
def test_what_can_not_be_is_refused_and_changes_nothing(partition: Partition, command: Command, reason: str) -> None:
    assert partition.reason(command) == reason


def test_runs_are_listed_page_by_page(partition: Partition) -> None:
    for id_ in ("c", "a", "b", "a-1"):
        partition.say(Start(id_, "order"))
        partition.say(Note(id_, 1, What.DONE, "charge"))
    partition.say(Operate("b", What.PAUSED, "ada"))
    listed = [answer(partition.state, ListRuns(None, "a", 2)), answer(partition.state, ListRuns(State.PAUSED))]
    assert [[each.id for each in page] for page in listed] == [["a-1", "b"], ["b"]]  # type: ignore[attr-defined]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(listed[1]), type=list[Listed]) == listed[1]
