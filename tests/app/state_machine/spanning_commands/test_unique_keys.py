"""`@app.command(unique_key=True)`: a key has one effect on any number of partitions, and names that effect's jobs."""

import asyncio
from dataclasses import dataclass

import pytest

from ropewalk import App, Refuse, this_step
from ropewalk.app.database.store.schema import QUEUE, QUEUE_KEYS
from ropewalk.runtime.service.retention import keep_request_ids
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Passed


@dataclass
class Order:
    id: str


def shop(partitions=1, **options):
    app, charges = App("shop", partitions=partitions), []
    orders = app.table(Order)

    @app.job
    async def charge() -> None:
        charges.append(this_step().key)

    @app.command(unique_key=True, **options)
    def place(id: str) -> str:
        orders.add(Order(id))
        charge.enqueue()
        return id

    return app, place, charges


@pytest.mark.parametrize(("partitions", "options"), [(1, {}), (3, {}), (3, {"partitions": 3, "partition_by": "id"})])
def test_other_arguments_are_refused_across_a_split_and_a_retry_gets_its_reply(partitions, options):
    app, place, charges = shop(**options)
    with app.test(partitions=partitions) as test:
        for change in test.restart, lambda: options or test.split(partitions=5), lambda: test.advance(hours=25):
            for cart in "abcd":
                keyed = place.using(key=cart)
                assert keyed.call_sync(cart) == cart
                for click in "123":
                    with pytest.raises(Refuse) as refused:
                        keyed.call_sync(cart + click)
                    assert refused.value.code == "key_reused"
            change()
        assert len(set(charges)) == len(charges) == 4
        stores = [each.store for each in test._machines]
        assert not any(
            each.page(start, start + b"\xff\xff", limit=1) for each in stores for start in (QUEUE, QUEUE_KEYS)
        )


def test_one_of_several_simultaneous_calls_takes_effect():
    app, place, _ = shop()

    async def main():
        async with app.open("memory:", partitions=4):
            calls = [place.using(key="cart").call(str(each % 8)) for each in range(16)]
            return await asyncio.gather(*calls, return_exceptions=True)

    replies = asyncio.run(main())
    first, retry = (each for each in replies if getattr(each, "code", "") != "key_reused")
    assert first == retry


def test_a_request_that_is_resent_after_its_data_was_lost_repeats_its_job_s_key():
    app, place, charges = shop()
    for partitions in 1, 3:
        with app.test(partitions=partitions):
            place.using(key="cart").call_sync("a")
            place.call_sync("b")
    assert charges[0] == charges[2]
    assert len(set(charges)) == 3


def test_claims_are_serializable_under_faults():
    verdict = run_concurrently(shop()[0], 5, partitions=3, splits=True)
    assert isinstance(verdict, Passed), verdict.claim


def test_a_claim_lasts_as_long_as_request_ids_are_kept(monkeypatch):
    monkeypatch.setattr("ropewalk.app.testing._RETENTION", keep_request_ids(3 * 86_400).as_note())
    app, place, _ = shop()
    with app.test(partitions=4) as test:
        place.using(key="cart").call_sync("a")
        test.advance(days=2)
        for other in "bcdefg":
            with pytest.raises(Refuse, match="key"):
                place.using(key="cart").call_sync(other)
