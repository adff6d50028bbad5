"""A test replaces steps with `unittest.mock`, and fills the app's own tables."""

from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from unittest.mock import AsyncMock, call, patch

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError
from ropewalk.errors import Failed

app = App("shop")


@dataclass
class Receipt:
    id: str
    amount: Decimal


@dataclass
class Line:
    id: int
    receipt: str


receipts = app.table(Receipt)
lines = app.table(Line, references={"receipt": receipts}, on_delete={"receipt": "cascade"})


async def charge(cents: int) -> Receipt:
    return Receipt("real", Decimal(cents))


def refund(cents: int) -> None:
    raise AssertionError("the real undo is called")


@app.job
def ship(id: str) -> str:
    return "shipped"


@app.workflow(reuse="same")
async def pay(flow: Flow) -> list[str]:
    ids = []
    for cents in 500, 700:
        receipt = await flow.do(charge, cents, undo=refund)
        receipt.id += "!"
        ids.append(receipt.id)
        await flow.sleep(60)
    await flow.do(ship, ids[0])
    return ids


@app.command
def touch(id: str) -> None:
    receipts[id].amount += 1


@app.invariant
def receipts_have_lines() -> None:
    assert {each.id for each in receipts.all()} == {each.receipt for each in lines.all()}


FAKE = Receipt("fake", Decimal("1.50"))


def patched(name, **options):
    return patch(f"{__name__}.{name}", **options)


@pytest.mark.parametrize("autospec", [None, True])
def test_a_mock_replaces_a_function_a_job_and_an_undo(autospec):
    mocked = partial(patched, autospec=autospec)
    with mocked("charge", return_value=FAKE) as charged, mocked("refund") as refunded, app.test():
        with mocked("ship") as shipped:
            assert pay.call_sync() == ["fake!", "fake!"]
        shipped.assert_called_once_with("fake!")
        assert charged.await_args_list == [call(500), call(700)]
        charged.side_effect = [ConnectionError(), FAKE, Refuse("declined")]
        with pytest.raises(Refuse, match="declined"):
            pay.call_sync()
        refunded.assert_called_once_with(500)


def test_a_patch_may_begin_and_end_while_a_run_waits():
    unnamed = AsyncMock(side_effect=lambda cents: Receipt(this_step().key, Decimal(cents)))
    with app.test() as test:
        run = pay.using(key="7").start_sync()
        with patched("charge", new=unnamed):
            test.advance(seconds=90)
        test.restart()
        assert run.result_sync() == ["real!", "pay:7/charge#2!"]


def test_an_undo_gets_the_result_of_its_mocked_step():
    other, results = App("other"), []

    def note() -> None:
        results.append(this_step().result)

    job = other.job(note)

    @other.workflow
    async def undone(flow: Flow) -> None:
        for undo in note, job:
            await flow.do(charge, undo=undo)
        raise Refuse("no")

    with other.test(), patched("charge", return_value=FAKE), pytest.raises(Refuse):
        undone.call_sync()
    assert results == [FAKE, FAKE]


def test_a_mock_s_default_result_is_no_argument_for_a_real_step():
    with app.test(), patched("charge"), patched("refund"), pytest.raises(Failed, match="`id`"):
        pay.call_sync()


@pytest.mark.parametrize("partitions", [1, 3])
def test_seeded_rows_obey_the_table_s_rules_and_survive_a_restart(partitions):
    with app.test(partitions=partitions) as test:
        test.put(receipts, FAKE, Receipt("other", Decimal(1)))
        test.put(lines, Line(1, "fake"), Line(2, "other"))
        with pytest.raises(Refuse):
            test.put(lines, Line(3, "fake"), Line(4, "unknown"))
        test.delete(receipts, "other")
        test.restart()
        touch.call_sync("fake")
        assert (test.rows(receipts), test.rows(lines)) == ([Receipt("fake", Decimal("2.50"))], [Line(1, "fake")])
        test.delete(lines, 1)
        with pytest.raises(AssertionError):
            touch.call_sync("fake")


def test_the_table_of_another_app_is_not_seeded():
    with App("other").test() as test, pytest.raises(AppUsageError, match=r"test\.of"):
        test.put(receipts, FAKE)
