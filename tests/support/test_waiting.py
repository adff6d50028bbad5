"""A wait ends with its condition's result, or with an error that names the condition."""

import asyncio

import pytest

from tests.support.waiting import until, until_sync


def test_a_wait_returns_the_first_true_result():
    results = iter([0, 7, None, 8])

    async def look():
        return next(results)

    assert (until_sync(next, results), asyncio.run(until(look))) == (7, 8)


def test_a_wait_fails_at_its_limit_and_says_what_it_waited_for():
    leaders = []
    with pytest.raises(AssertionError, match=r"test_waiting.py:\d+ for: .*lambda: leaders"):
        until_sync(lambda: leaders, limit_s=0)
    with pytest.raises(AssertionError, match="for: a leader"):
        asyncio.run(until(lambda: leaders, what="a leader", limit_s=0))
