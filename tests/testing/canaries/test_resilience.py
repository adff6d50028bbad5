"""Planted bugs in the machines of the communication layer: what compares them with their tables finds each."""

from collections.abc import Callable
from types import ModuleType

import pytest

from ropewalk.errors import OutcomeUnknown, RopewalkError
from ropewalk.net.resilience import (
    admission,
    bulkhead,
    circuit_breaker,
    deadlines,
    hedging,
    load_balancer,
    retries,
    retry_budget,
)
from ropewalk.net.resilience.admission import Admission, Priority
from ropewalk.net.resilience.bulkhead import Bulkhead
from ropewalk.net.resilience.circuit_breaker import CircuitBreaker, Permit
from ropewalk.net.resilience.deadlines import Deadline
from ropewalk.net.resilience.hedging import Hedging
from ropewalk.net.resilience.load_balancer import LoadBalancer, TargetHealth
from ropewalk.net.resilience.outcomes import HealthSignal
from ropewalk.net.resilience.retries import Idempotency
from ropewalk.net.resilience.retry_budget import RetryBudget
from tests.net.resilience import (
    test_admission,
    test_bulkhead,
    test_circuit_breaker,
    test_deadlines,
    test_hedging,
    test_load_balancer,
    test_retries,
    test_retry_budget,
)
from tests.net.resilience.tables import Row, rows_of


def wrong_rows(module: ModuleType, follows_its_table: Callable[[Row], None]) -> list[str]:
    """The rows of a table that a machine does not follow."""
    wrong = []
    for row in rows_of(module):
        try:
            follows_its_table(row)
        except AssertionError:
            wrong.append(row.name)
    return wrong


def test_a_breaker_that_opens_on_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    tell = CircuitBreaker.tell

    def planted(self: CircuitBreaker, permit: Permit, sign: HealthSignal, *, now_s: float) -> None:
        tell(self, permit, HealthSignal.SICK if sign is HealthSignal.BUSY else sign, now_s=now_s)

    monkeypatch.setattr(CircuitBreaker, "tell", planted)
    found = wrong_rows(circuit_breaker, test_circuit_breaker.test_a_breaker_follows_its_table)
    assert found == ["closed: a busy sign", "half-open: a busy sign, others under way"]


def test_a_breaker_that_loses_the_probe_of_who_goes_away(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CircuitBreaker, "give_up", lambda *_: None)
    with pytest.raises(AssertionError):
        test_circuit_breaker.test_a_probe_given_up_may_be_made_by_another()


def test_a_budget_that_may_be_overdrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    def planted(self: RetryBudget, now_s: float) -> bool:
        self._tokens -= 1.0
        return self._tokens >= -1.0

    monkeypatch.setattr(RetryBudget, "spend", planted)
    assert wrong_rows(retry_budget, test_retry_budget.test_a_budget_follows_its_table) == ["empty: a spending"]


def test_a_bulkhead_with_one_place_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = Bulkhead.__init__

    def planted(self: Bulkhead, *, running_max: int, waiting_max: int) -> None:
        begin(self, running_max=running_max + 1, waiting_max=waiting_max)

    monkeypatch.setattr(Bulkhead, "__init__", planted)
    assert "full: a call" in wrong_rows(bulkhead, test_bulkhead.test_a_bulkhead_follows_its_table)


def test_a_deadline_that_grows_on_its_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Deadline, "for_next_hop", lambda self, *_, **__: Deadline(self.at_s + 0.005))
    found = wrong_rows(deadlines, test_deadlines.test_a_deadline_follows_its_table)
    assert found == ["open: a hop with room", "open: a hop without room"]


def test_hedging_of_what_is_not_a_stale_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Hedging, "begin", lambda self, *_, **__: self.late_after_s)
    found = wrong_rows(hedging, test_hedging.test_hedging_follows_its_table)
    assert {"ready: a strong read", "ready: a write"} <= set(found)


def test_a_retry_of_a_write_that_may_have_happened(monkeypatch: pytest.MonkeyPatch) -> None:
    def planted(error: RopewalkError, nature: Idempotency) -> bool:
        return isinstance(error, OutcomeUnknown) or retries.is_safe_to_repeat(error, nature)

    monkeypatch.setattr(test_retries, "is_safe_to_repeat", planted)
    with pytest.raises(AssertionError):
        test_retries.test_what_is_repeated_follows_the_table("OutcomeUnknown", "write", "never")


def test_a_balancer_that_ejects_whoever_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LoadBalancer, "_may_eject", lambda *_: True)
    found = wrong_rows(load_balancer, test_load_balancer.test_a_target_follows_the_table)
    assert found == ["sound: a failure, too many are ejected"]


def test_a_balancer_that_calls_who_asked_to_be_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load_balancer.Member, "rest", lambda *_: None)
    assert TargetHealth.BUSY not in {member.standing(0.0) for member in test_load_balancer.all_busy().members}
    with pytest.raises(AssertionError):
        test_load_balancer.test_a_target_that_refuses_quickly_does_not_draw_requests_to_it()


def test_an_admission_that_shrinks_again_before_it_can_know(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Admission.state

    def planted(self: Admission, now_s: float) -> admission.State:
        found = state(self, now_s)
        return admission.State.FREE if found is admission.State.SETTLING else found

    monkeypatch.setattr(Admission, "state", planted)
    assert "settling: a late answer" in wrong_rows(admission, test_admission.test_admission_follows_its_table)


def test_an_admission_that_lets_whoever_is_first_take_what_a_record_frees(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Admission, "_share_out", lambda *_: None)
    with pytest.raises(AssertionError):
        test_admission.test_when_all_classes_come_at_once_the_most_important_is_answered_whole()


def test_an_admission_that_favours_the_lower_classes(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = dict.fromkeys(Priority, 1.0)
    monkeypatch.setattr(admission, "_WHOLE", {**whole, Priority.CRITICAL: 0.5})
    with pytest.raises(AssertionError):
        test_admission.test_what_is_refused_of_a_class_is_refused_of_every_lower_one()
