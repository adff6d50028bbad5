"""Apps under the faults of the simulation. tests/testing/canaries/test_apps.py shows that it finds bugs."""

from collections import Counter

from ropewalk.core.machine import NO_ID
from ropewalk.testing.checkers.history import counting
from ropewalk.testing.simulation.multi_partition import Simulation
from ropewalk.testing.verdict import COUNTS, Passed
from ropewalk.testing.workloads.app_journal import COURSE, Journal, run_journal


def test_every_promise_holds_under_every_kind_of_fault_and_retry():
    seen = Counter()
    for seed in range(6):
        simulation = Simulation(Journal(), seed, COURSE)
        verdict = simulation.run()
        assert isinstance(verdict, Passed), verdict.claim
        seen.update({name: getattr(verdict, name) for name in COUNTS})
        for requests in (each.record.requests for log in simulation.logs.values() for each in counting(log)):
            firsts = {each.command for each in requests if each.id != NO_ID}
            seen.update("same" if each.command in firsts else "later" for each in requests if each.id == NO_ID)
    assert all(seen[name] for name in ("deposed", "crashes", "unknown", "skipped", "same", "later")), seen


def test_a_seed_repeats_its_run():
    assert run_journal(1) == run_journal(1)
