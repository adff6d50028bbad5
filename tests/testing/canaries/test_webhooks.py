"""Planted bugs in webhooks: each loses events, or takes forged ones, and is found."""

import hmac
from collections.abc import Callable

import pytest

from ropewalk.events.webhooks import machine as delivery
from ropewalk.events.webhooks.messages import Failed, Progress
from ropewalk.events.webhooks.outcomes import AckWindow, Outcomes
from tests.events.webhooks.losses import losses
from tests.events.webhooks.test_signatures import BODY, SECRET, WRONG, headers
from tests.events.webhooks.test_signatures import (
    test_what_is_not_genuine_is_rejected_with_the_reason as check_forgeries,
)

SEEDS = range(6)


def answers_move_the_cursor(window: AckWindow, number: int) -> None:
    window.through = max(window.through, number)


def what_is_sent_is_done_with(window: AckWindow, number: int) -> None:
    window.taken = window.through = number


def failures_are_forgotten(outcomes: Outcomes, attempt: object, *, is_gone: bool) -> None:
    outcomes.delivered += 1


def failures_do_not_wait(progress: Progress, *_: object, **__: object) -> tuple[Progress, Failed | None]:
    return progress, None


@pytest.mark.parametrize(
    ("where", "name", "bug"),
    [
        (AckWindow, "finish", answers_move_the_cursor),
        (AckWindow, "take", what_is_sent_is_done_with),
        (Outcomes, "fail", failures_are_forgotten),
        (delivery, "_fail", failures_do_not_wait),
    ],
)
def test_a_planted_loss_is_found(
    monkeypatch: pytest.MonkeyPatch, where: object, name: str, bug: Callable[..., object]
) -> None:
    monkeypatch.setattr(where, name, bug)
    assert any(fails(seed) for seed in SEEDS)


def fails(seed: int) -> bool:
    try:
        losses(seed)
    except AssertionError, TimeoutError:
        return True
    return False


def test_without_a_bug_nothing_is_lost() -> None:
    for seed in SEEDS:
        losses(seed)


def test_a_verification_that_takes_any_signature_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hmac, "compare_digest", lambda *_: True)
    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        check_forgeries(BODY, headers(WRONG), SECRET, "no webhook-signature fits")
