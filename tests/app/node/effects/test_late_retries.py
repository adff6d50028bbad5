"""A job's or step's later attempts, and the work that waits behind it."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.coordination.jobs.messages import CancelJobs, RetryJobs
from ropewalk.coordination.workflows.state import State, What
from tests.app.node.effects.journals import operate, settle, view


@dataclass
class Wallet:
    id: str
    euros: int = 0


def bonuses():
    app, results, undos = App("wallets"), [], []
    wallets = app.table(Wallet)

    @app.command
    def credit(euros: int) -> Decimal:
        wallet = wallets.get("ada") or wallets.add(Wallet("ada"))
        wallet.euros += euros
        return Decimal(wallet.euros)

    def plain() -> None:
        try:
            results.append(credit.using(key=this_step().key).call_sync(b.euros))
            results.append(credit.using(key=f"{this_step().key}/tip").call_sync(1))
        except Refuse as refusal:
            results.append(refusal.code)
        if b.errors:
            raise b.errors.pop(0)

    def take_back() -> None:
        undos.append(this_step().result)

    job = app.job(name="job", tries=2, reuse="new")(plain)

    @app.workflow
    async def award(flow: Flow, kind: str) -> None:
        await flow.sleep(1)
        await flow.do(getattr(b, kind), tries=2, undo=take_back)

    @app.command
    def begin() -> str:
        return job.using(key="ada", after=timedelta(seconds=1)).enqueue()

    @app.command
    def stop() -> None:
        job.cancel("ada")

    b = SimpleNamespace(**locals(), errors=[OSError(), OSError()], euros=50)
    return b


def days_later(b, test):
    settle(test)
    settle(test, days=3)
    # Keys expire with the next write.
    b.credit.call_sync(0)


@pytest.mark.parametrize(("euros", "result"), [(50, 51), (60, "key_reused")])
def test_a_dead_letters_commands_take_effect_once(euros, result):
    b = bonuses()
    with b.app.test() as test:
        id_ = b.begin.call_sync()
        days_later(b, test)
        b.euros = euros
        test._worker.submit(RetryJobs([id_]))
        settle(test)
        assert (test.rows(b.wallets), b.results[4:][-1]) == ([Wallet("ada", 51)], result)


@pytest.mark.parametrize("kind", ["plain", "job"])
def test_a_stuck_steps_commands_take_effect_once(kind):
    b = bonuses()
    with b.app.test() as test:
        id_ = b.award.start_sync(kind).id
        days_later(b, test)
        operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, test.rows(b.wallets)) == (State.COMPLETED, [Wallet("ada", 51)])
    assert list(map(repr, b.results)) == ["Decimal('50')", "Decimal('51')"] * 3


@pytest.mark.parametrize("kind", ["plain", "job"])
@pytest.mark.parametrize("failures", [0, 1])
def test_a_refused_step_is_undone_only_after_a_failed_attempt(kind, failures):
    b = bonuses()
    b.errors = [OSError()] * failures + [Refuse("declined")]
    with b.app.test() as test:
        id_ = b.award.start_sync(kind).id
        settle(test)
        assert (view(test, id_).summary.state, b.undos) == (State.COMPENSATED, [None] * failures)


@pytest.mark.parametrize(("action", "euros"), [(RetryJobs, 102), (CancelJobs, 102), (None, 51)])
def test_an_enqueue_behind_a_dead_letter_runs_unless_a_command_cancels_it(action, euros):
    b = bonuses()
    with b.app.test() as test:
        id_ = b.begin.call_sync()
        settle(test)
        b.begin.call_sync()
        b.begin.call_sync()
        if action is None:
            b.stop.call_sync()
        else:
            test._worker.submit(action([id_], "ada"))
        settle(test)
        assert test.rows(b.wallets) == [Wallet("ada", euros)]
