"""Planted bugs in what banks of several shards do with each other: runs of them, which hold without, find each."""

from collections.abc import Callable
from typing import Any

import msgspec
import numpy as np
import pytest

from ropewalk.systems.payments.activity import events
from ropewalk.systems.payments.banks.accounts import Party
from ropewalk.systems.payments.cards import completions, reversals
from ropewalk.systems.payments.cards.commands import Answer
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.stand_in import StandIns
from ropewalk.systems.payments.instant import credit_transfers, instant, recalls, returns
from ropewalk.systems.payments.instant.cross_shard_messages import Concluded
from ropewalk.systems.payments.instant.cross_shard_postings import post_half
from ropewalk.systems.payments.instant.record import Waiting
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.processing import cross_shard_entries, cross_shard_files, processing
from ropewalk.systems.payments.processing.cross_shard_messages import FileDecided, FilePlaced, PartTaken, Settled
from ropewalk.systems.payments.processing.cross_shard_state import DividedFiles
from ropewalk.systems.payments.processing.postings import pay_leg
from ropewalk.systems.payments.workloads.ach_files import Files
from ropewalk.systems.payments.workloads.banks import Banks, Trade
from ropewalk.systems.payments.workloads.cards import Authorisations
from ropewalk.systems.payments.workloads.instant import Instants, OmnibusInstants
from ropewalk.testing.simulation.multi_partition import run_simulation
from ropewalk.testing.verdict import Violation
from tests.support.known_seeds import known_first

SEEDS = 6


def claim_found(trade: Callable[[], Trade]) -> str:
    """The first broken promise in so many simulations."""
    verdicts = (run_simulation(Banks(trade()), seed) for seed in known_first(range(SEEDS)))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_a_creditor_s_shard_that_pays_what_was_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    hear_concluded = credit_transfers.hear_concluded

    def pay_anyway(*given: Any, **more: Any) -> None:
        with monkeypatch.context() as planted:
            planted.setattr(credit_transfers, "void_half", post_half)
            hear_concluded(*given, **more)

    monkeypatch.setattr(instant, "hear_concluded", pay_anyway)
    assert "an account has what has moved" in claim_found(Instants)


def test_a_creditor_s_shard_that_is_not_told(monkeypatch: pytest.MonkeyPatch) -> None:
    tell = credit_transfers.tell

    def tell_no_end(record: Any, shard: int, message: Any) -> None:
        if not isinstance(message, Concluded) or not message.reason:
            tell(record, shard, message)

    monkeypatch.setattr(credit_transfers, "tell", tell_no_end)
    assert "every payment has ended" in claim_found(Instants)


def test_a_time_limit_that_does_not_survive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Waiting, "load", lambda *_: None)
    assert "KeyError" in claim_found(Instants)


def test_a_debtor_who_is_not_paid_back(monkeypatch: pytest.MonkeyPatch) -> None:
    def keep(record: Any, message: Any, *, time_ns: int) -> None:
        returns.hear_return_concluded(record, msgspec.structs.replace(message, returned=None), time_ns=time_ns)

    monkeypatch.setattr(instant, "hear_return_concluded", keep)
    assert "both shards of a payment say the same" in claim_found(Instants)


def test_a_payment_that_is_told_to_be_accepted_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    def accept(*given: Any, **more: Any) -> Any:
        report = credit_transfers.take_payment(*given, **more)
        return msgspec.structs.replace(report, status="ACCC") if report.status == "PDNG" else report

    monkeypatch.setattr(instant, "take_payment", accept)
    assert "a payment has ended as was told" in claim_found(Instants)


def test_a_reversal_that_gives_nothing_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reversals, "create", lambda *_, **__: [TransferStatus.CREATED])
    assert claim_found(Authorisations).startswith("Bug")


def test_a_repeat_that_is_answered_by_what_is_so_now(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_again = completions._answer_again

    def tell_now(*given: Any, **more: Any) -> Answer | None:
        before = answer_again(*given, **more)
        return Answer(Reason.ALREADY_COMPLETED) if before is not None and before.approval else before

    monkeypatch.setattr(completions, "_answer_again", tell_now)
    assert claim_found(Authorisations).startswith("Bug")


def test_an_issuer_that_is_not_told_who_stood_in_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    decide = StandIns.decide
    monkeypatch.setattr(StandIns, "decide", lambda *given, **more: (decide(*given, **more)[0], None))
    assert "the issuer learns of each decision" in claim_found(Authorisations)


def test_a_receiver_who_is_paid_though_the_entry_is_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    settle = cross_shard_entries.settle_there

    def refuse_after_all(*given: Any, **more: Any) -> Settled:
        reply = settle(*given, **more)
        return Settled(reply.number, np.full(len(reply.codes), 3, "u1").tobytes())

    monkeypatch.setattr(processing, "settle_there", refuse_after_all)
    assert "net positions over all shards sum to zero" in claim_found(Files)


@pytest.mark.third_tier
def test_a_return_that_the_suspense_account_pays_is_no_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def pay_from_suspense(ledger: Any, entry: Any, party: Party, **more: Any) -> None:
        paid.append(more["amount"])
        pay_leg(ledger, entry, Party(-1, party.institution), **more)

    paid: list[int] = []
    monkeypatch.setattr("ropewalk.systems.payments.processing.returns.pay_leg", pay_from_suspense)
    for seed in known_first(range(SEEDS)):
        assert not isinstance(run_simulation(Banks(Files()), seed), Violation)
        if paid:
            break
    assert paid


def test_an_entry_that_is_posted_to_another_customer(monkeypatch: pytest.MonkeyPatch) -> None:
    post_receivers = cross_shard_entries.post_receivers

    def post_to_the_first(ledger: Any, legs: Any, **more: Any) -> Any:
        legs.rows["receiver"] = 0
        return post_receivers(ledger, legs, **more)

    monkeypatch.setattr(cross_shard_entries, "post_receivers", post_to_the_first)
    assert "an account has what has moved" in claim_found(Files)


def test_a_file_that_a_shard_objects_to_and_all_take_in(monkeypatch: pytest.MonkeyPatch) -> None:
    hear_taken = cross_shard_files.hear_taken

    def hear_no_objection(state: Any, shard: int, message: PartTaken, **more: Any) -> None:
        hear_taken(state, shard, msgspec.structs.replace(message, errors=()), **more)

    monkeypatch.setattr(processing, "hear_taken", hear_no_objection)
    assert "what nothing was against can be taken in" in claim_found(Files)


def test_a_file_of_which_a_shard_forgets_its_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    def forget(state: Any, home: int, message: FileDecided, **_: Any) -> None:
        state.divided.forget(message.checksum)
        if message.file is not None:
            state.caller.tell(home, FilePlaced(message.checksum, message.file + 1))

    monkeypatch.setattr(processing, "hear_decided", forget)
    assert "a file" in claim_found(Files)


def test_a_file_that_waits_and_does_not_survive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DividedFiles, "load", lambda *_: None)
    claim = claim_found(Files)
    assert "payments is not deterministic" in claim or "can't apply the record" in claim


def test_a_feed_that_reports_holds_as_posted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "_effect_of", lambda _: "posted")
    assert "events add up to the balance" in claim_found(Instants)


@pytest.mark.third_tier
def test_an_answer_that_decides_another_recall(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recalls, "_answers_newest", lambda *_: True)
    assert "an answer decides its own case" in claim_found(OmnibusInstants)
