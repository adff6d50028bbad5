"""A long function's slices are longer while its event loop has time left."""

import asyncio
from types import SimpleNamespace

import pytest

from ropewalk.host import time_slices


def modelled_loop(monkeypatch, *, turns_ms, sleep_ms, late_ms=0):
    """Return the slices of a loop whose calls take so long in a pause's turns and in its sleep, and its clocks."""
    clock = SimpleNamespace(now_s=100.0, used_s=0.0)

    async def sleep(delay_s):
        work_s = (sleep_ms if delay_s else turns_ms / 2) / 1e3
        clock.now_s += max(delay_s and delay_s + late_ms / 1e3, work_s)
        clock.used_s += work_s

    monkeypatch.setattr(time_slices, "thread_time", lambda: clock.used_s)
    monkeypatch.setattr(time_slices, "monotonic", lambda: clock.now_s)
    monkeypatch.setattr(time_slices, "asyncio", SimpleNamespace(Lock=asyncio.Lock, sleep=sleep))
    return time_slices.TimeSlices(SimpleNamespace(time=lambda: clock.now_s)), clock


@pytest.mark.parametrize(
    ("turns_ms", "sleep_ms", "late_ms", "slice_ms"),
    [(0, 0, 0, 4), (0.8, 0.2, 0, 4), (0.8, 1, 0, 1), (0.8, 0.2, 2.2, 2), (5, 5, 0, 5), (50, 50, 0, 8)],
)
def test_a_slice_is_short_only_if_calls_have_filled_the_pause(turns_ms, sleep_ms, late_ms, slice_ms, monkeypatch):
    slices, _ = modelled_loop(monkeypatch, turns_ms=turns_ms, sleep_ms=sleep_ms, late_ms=late_ms)
    assert asyncio.run(slices.pause()) * 1e3 == pytest.approx(slice_ms)


@pytest.mark.parametrize(("turns_ms", "sleep_ms", "slice_ms"), [(0, 0, 4), (0.8, 0.2, 2), (0.8, 1, 1), (50, 50, 8)])
def test_a_considerate_slice_is_shorter_only_while_there_are_a_few_calls(turns_ms, sleep_ms, slice_ms, monkeypatch):
    slices, _ = modelled_loop(monkeypatch, turns_ms=turns_ms, sleep_ms=sleep_ms)
    assert asyncio.run(slices.pause(is_considerate=True)) * 1e3 == pytest.approx(slice_ms)


@pytest.mark.parametrize(("turns_ms", "share"), [(0, 1), (0.3, 0.48)])
def test_background_work_rests_only_while_there_are_calls(turns_ms, share, monkeypatch):
    slices, clock = modelled_loop(monkeypatch, turns_ms=turns_ms, sleep_ms=0)
    monkeypatch.setattr(time_slices, "time_slices", lambda: slices)

    def pieces():
        for number in range(100):
            clock.now_s += 0.000_3
            yield number

    async def main():
        return [each async for each in time_slices.paced(pieces())]

    assert asyncio.run(main()) == list(range(100))
    assert 0.03 / (clock.now_s - 100) == pytest.approx(share, rel=0.01)
