"""Planted bugs in following: each is found by a test."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import pytest

from ropewalk.core.machine import Received
from ropewalk.core.mailbox import Delivery, Envelope, Mailbox
from ropewalk.events import subscriptions
from ropewalk.testing.simulation.multi_partition import run_simulation
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.subscribers import Points
from tests.events import test_subscriptions as following
from tests.support.known_seeds import known_first

parcels_of, take_in = subscriptions._parcels, Mailbox.take_in


def brings_the_first_twice(letters: Sequence[tuple[int, Envelope]], *, after: int, through: int) -> Iterator[Any]:
    for parcel in parcels_of(letters, after=after, through=through):
        yield parcel._replace(letters=[*parcel.letters[:1], *parcel.letters])


def takes_in_whatever_comes(mailbox: Mailbox, delivery: Delivery) -> Sequence[Received]:
    mailbox._inbox.pop(delivery.sender, None)
    return take_in(mailbox, Delivery(delivery.sender, delivery.receiver, 1, delivery.letters))


@pytest.mark.parametrize(
    ("where", "name", "bug", "test"),
    [
        (
            subscriptions,
            "_parcels",
            brings_the_first_twice,
            following.test_every_event_of_every_partition_takes_effect_once_across_restarts,
        ),
        (
            Mailbox,
            "take_in",
            takes_in_whatever_comes,
            partial(following.test_events_are_followed_from_a_url_and_by_several_at_once, partitions=1),
        ),
    ],
    ids=lambda value: getattr(value, "__name__", value),
)
def test_a_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, where: object, name: str, bug: object, test: Callable[[], None]
) -> None:
    test()
    monkeypatch.setattr(where, name, bug)
    # With the bug, what is to happen never does.
    monkeypatch.setattr(following, "WAIT_S", 1.0)
    with pytest.raises((AssertionError, TimeoutError)):
        test()


def claim_found(seeds: int = 12) -> str:
    """The first broken promise in so many simulations with subscribers."""
    verdicts = (run_simulation(Points(), seed) for seed in known_first(range(seeds)))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_without_a_bug_nothing_is_found_in_simulations() -> None:
    # More such simulations are run by tests/testing/simulation/test_multi_partition.py.
    assert claim_found(seeds=2) == "nothing was found"


def test_an_event_that_is_brought_to_another_partition_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    receiver_of = subscriptions._receiver_of
    monkeypatch.setattr(
        subscriptions, "_receiver_of", lambda heard, own: receiver_of(heard, own) if heard.number % 7 else 0
    )
    assert "a delivery holds what was sent under its numbers" in claim_found()


def test_a_partition_that_waits_behind_others_for_what_has_happened_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def page_behind(own: Any, after: int) -> Any:
        async with own._newest:
            return own._kept(after) or await own._read(after, wait_s=20.0)

    monkeypatch.setattr(subscriptions._Followed, "_page_behind", page_behind)
    assert "at rest every event has counted" in claim_found()


def test_a_cursor_that_passes_over_the_next_event_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def passes_over(letters: Sequence[tuple[int, Envelope]], *, after: int, through: int) -> Iterator[Any]:
        return parcels_of(letters, after=after, through=through + (through % 5 == 0))

    monkeypatch.setattr(subscriptions, "_parcels", passes_over)
    assert "a delivery holds what was sent under its numbers" in claim_found()
