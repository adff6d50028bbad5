"""The seeds that catch canaries. A search tries its own first, and the others only if changed code has moved the bug.

`pytest -rP` prints the seeds that a test tried. Add its last one here if they are many.
"""

import os
import sys

KNOWN_SEEDS = {
    "test_a_damaged_record_that_is_believed": 57,
    "test_a_ledger_that_is_one_off": 1,
    "test_a_planted_bug_is_found[keys without history]": 11,
    "test_a_planted_bug_is_found[moved keys stay visible]": 18,
    "test_a_result_that_is_read_from_a_record_which_never_counts": 6,
    "test_an_escaped_refusal_that_ends_its_step_is_found": 23,
    "test_an_omission_from_the_guides_code_is_found[unknown outcome]": 3,
    "test_an_omission_from_the_guides_code_is_found[version]": 3,
    "test_a_planted_bug_is_found[jobs that are not held]": 11,
    "test_no_wounds": 3,
    "test_results_that_ran_ahead_of_a_refused_record_and_are_kept": 6,
    "test_what_is_voided_is_not_given_back": 38,
}


def known_first(seeds):
    """Yield all these seeds, starting with the one that is known for the running test."""
    known = KNOWN_SEEDS.get(os.environ["PYTEST_CURRENT_TEST"].partition("::")[2].removesuffix(" (call)"))
    for seed in sorted(seeds, key=lambda seed: seed != known):
        sys.stdout.write(f"Trying seed {seed}\n")
        yield seed
