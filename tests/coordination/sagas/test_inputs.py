"""What a try of a step was given is found again, whatever has happened to the saga since."""

from collections.abc import Mapping
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from ropewalk.coordination.sagas.definition import Replies, Saga, Step, Task
from ropewalk.coordination.sagas.messages import (
    Answer,
    Compensate,
    GetInputs,
    GetSaga,
    ListTasks,
    Resolve,
    Retry,
    Start,
)
from ropewalk.testing.workloads.travel_services import TRIP, Stock, Trip, travel
from tests.coordination.joined import Joined

SAGAS = "flights-sagas"
NAMES = ("first", "second", "third")


def tell(_: object, replies: Replies) -> Task:
    """Have somebody do a step who is told all replies so far."""
    return Task("tell", dict(replies))


TOLD = Saga(
    "told", [Step(name, do=tell, done="yes", undo=tell, undone="yes", timeout_s=5, retries=1) for name in NAMES]
)
RESOLVED = [
    *(("yes", name) for name in NAMES), ("compensate", ""), ("no", "third"), ("later", ""), ("no", "third"),
    ("resolve", "first"), ("retry", ""),
]  # fmt: skip
"""The undo of the last step is tried again after the first step was resolved by hand."""

VERBS = ("yes", "yes", "yes", "no", "later", "compensate", "retry", "resolve")


@settings(max_examples=200, deadline=None)
@example(RESOLVED)
@given(st.lists(st.tuples(st.sampled_from(VERBS), st.sampled_from(NAMES)), max_size=30))
def test_the_input_of_each_try_is_what_was_asked_then(doings: list[tuple[str, str]]) -> None:
    joined = Joined(travel(TOLD))
    asked: dict[tuple[str, int], Any] = {}
    for verb, step in [("start", ""), *doings]:
        match verb:
            case "start":
                joined.call(SAGAS, Start("t1", "told"))
            case "later":
                joined.settle(seconds=6)
            case "compensate":
                joined.call(SAGAS, Compensate("t1", "ada", "because"))
            case "retry":
                joined.call(SAGAS, Retry("t1", "ada"))
            case "resolve":
                joined.call(SAGAS, Resolve("t1", step, "ada", "by hand"))
            case _:
                joined.call(SAGAS, Answer("t1", step, verb))
        asked |= {(task["step"], task["tries"]): task["data"] for task in joined.read(SAGAS, ListTasks())}
    history = joined.read(SAGAS, GetInputs("t1"))["history"]
    tries = dict.fromkeys(NAMES, 0)
    for entry in history:
        if entry["what"] in ("do_asked", "undo_asked"):
            tries[entry["step"]] += 1
            assert entry["input"] == asked[entry["step"], tries[entry["step"]]], history


def test_a_message_an_event_and_a_step_without_input_are_told_apart() -> None:
    joined = Joined(travel())
    joined.call("flights", Stock("F1", 1))
    joined.call(SAGAS, Start("t1", "trip", {"id": "t1", "flight": "F1", "hotel": ""}))
    joined.settle()
    view: Mapping[str, Any] = joined.read(SAGAS, GetInputs("t1"))
    assert {each["what"]: each["input"] for each in view["history"]} == {
        "started": None,
        "do_sent": {"type": "Book", "house": "F1", "trip": "t1"},
        "do_answered": None,
        "do_published": {"flight": "booked"},
        "completed": None,
    }
    plain = joined.read(SAGAS, GetSaga("t1"))
    assert [{**each, "input": None} for each in plain["history"]] == [
        {**each, "input": None} for each in view["history"]
    ]
    assert {**view, "history": []} == {**plain, "history": []}


def test_without_the_definition_or_with_one_that_raises_the_history_has_no_inputs() -> None:
    def fail(trip: Trip, _: Replies) -> Task:
        raise LookupError(trip.id)

    begun = Joined(travel())
    begun.call(SAGAS, Start("t1", "trip", {"id": "t1", "flight": "F1", "hotel": ""}))
    begun.settle()
    steps = [Step(each.name, do=fail) for each in TRIP.steps]
    for saga in (TOLD, Saga("trip", steps, input=Trip)):
        other = Joined(travel(saga))
        for log, partition in begun.partitions.items():
            other.partitions[log].load(partition.save().parts)
        history = other.read(SAGAS, GetInputs("t1"))["history"]
        assert len(history) > 1
        assert [each["input"] for each in history] == [None] * len(history)


def test_to_show_inputs_changes_nothing_though_a_function_changes_what_it_is_given() -> None:
    def take(_: object, replies: Replies) -> Task | None:
        return Task("take", replies["first"].pop()) if replies["first"] else None

    steps = [Step("first", do=lambda _, __: Task("list"), done=bool), Step("second", do=take, done="yes")]
    joined = Joined(travel(Saga("taking", steps)))
    joined.call(SAGAS, Start("t1", "taking"))
    joined.call(SAGAS, Answer("t1", "first", [1, 2, 3]))
    before = joined.partitions[f"{SAGAS}/0"].digest()
    joined.read(SAGAS, GetInputs("t1"))
    assert joined.partitions[f"{SAGAS}/0"].digest() == before
