"""Sensitivity analysis: the values at which a workload would get another design.

The values are found by bisection over the advisor's own rules, so they can't disagree with the advice.

Checked by: tests/advice/test_rules.py
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from ropewalk.advice.rules import Case
from ropewalk.advice.workload import NUMBERS, with_dependent_defaults

Test = Callable[[Case], bool]

HARDER: Final = {
    "survive_region_loss": 1,
    "write_regions": 1,
    "write_pause_s": -1,
    "loss_s": -1,
    "writes_per_s": 1,
    "reads_per_s": 1,
    "data_gb": 1,
    "server_used": 1,
    "growth": 1,
}
"""The inputs that decide a design: 1 if a larger value demands more, and -1 if a smaller one does."""

_SEARCHED_MAX: Final = 10**9
_RATES: Final = ("writes_per_s", "reads_per_s")


def changed(case: Case, values: Mapping[str, Any]) -> Case:
    """Return a case with other values for some inputs. An assumed read rate follows the write rate."""
    if "writes_per_s" in values and "reads_per_s" in case.workload.assumed:
        values = {"reads_per_s": values["writes_per_s"], **values}
    # The sizing treats these two differently once they are stated.
    stated = values.keys() & {"survive_region_loss", "loss_s"}
    assumed = tuple([key for key in case.workload.assumed if key not in stated])
    return case._replace(
        workload=with_dependent_defaults(msgspec.structs.replace(case.workload, **values, assumed=assumed))
    )


def boundaries(case: Case, test: Test, *, is_harder: bool) -> dict[str, float]:
    """Return the nearest value of each input that alone makes `test` true, nearest first."""
    found = {key: at for key in HARDER if (at := _boundary(case, key, test, is_harder=is_harder)) is not None}
    return dict(sorted(found.items(), key=lambda each: distance(case, *each)))


def relaxation(case: Case, test: Test) -> dict[str, float]:
    """Return lower demands that together make `test` true: of one input if that is enough, else of several."""
    if single := boundaries(case, test, is_harder=False):
        return dict([next(iter(single.items()))])
    values = {key: _extreme(key, is_harder=False) for key in HARDER}
    if not test(changed(case, values)):
        return {}
    for key in reversed(HARDER):
        others = {other: value for other, value in values.items() if other != key}
        if test(changed(case, others)):
            values = others
    shared = _RATES if values.keys() >= {*_RATES} else ()
    if shared:
        values = _scaled_together(case, values, test)
    for key in [each for each in values if each not in shared]:
        others = {other: value for other, value in values.items() if other != key}
        values[key] = _boundary(changed(case, others), key, test, is_harder=False) or values[key]
    return values


def _scaled_together(case: Case, values: dict[str, float], test: Test) -> dict[str, float]:
    """Lower both rates by one factor. One after the other, the first would leave no capacity for the second."""

    def scaled(step: int) -> dict[str, float]:
        return values | {key: max(values[key], getattr(case.workload, key) * step // _SEARCHED_MAX) for key in _RATES}

    steps = range(_SEARCHED_MAX, -1, -1)
    return scaled(steps[bisect_left(steps, True, key=lambda step: test(changed(case, scaled(step))))])


def distance(case: Case, key: str, at: float) -> float:
    """Return the factor by which an input must change to reach `at`. Durations get a second more, to compare 0."""
    offset = 1 if NUMBERS[key].unit in ("seconds", "flag") else 1e-9
    now: float = getattr(case.workload, key) + offset
    return max(now / (at + offset), (at + offset) / now)


def _extreme(key: str, *, is_harder: bool) -> float:
    asked = NUMBERS[key]
    return min(asked.most, _SEARCHED_MAX) if (HARDER[key] > 0) == is_harder else asked.least


def _boundary(case: Case, key: str, test: Test, *, is_harder: bool) -> float | None:
    extreme = _extreme(key, is_harder=is_harder)
    if not test(changed(case, {key: extreme})):
        return None
    scale = 1_000 if NUMBERS[key].unit in ("share", "factor") else 1
    now, last = int(getattr(case.workload, key) * scale), round(extreme * scale)
    steps = range(now, last + 1) if last >= now else range(now, last - 1, -1)

    def value(step: int) -> float:
        return step / scale if scale > 1 else step

    return value(steps[bisect_left(steps, True, key=lambda step: test(changed(case, {key: value(step)})))])
