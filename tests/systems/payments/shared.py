"""Where the files of strangers lie: beside the repository, never in it.

Who has only the repository has not got them; then the tests that read them say so and are left out. Where the folder
is, nothing of it may be missing.
"""

from pathlib import Path

from tests.harness.requirements import require_folder

PAYMENTS = Path(__file__).parents[3] / "../shared/data/payments"
CASES = PAYMENTS.parents[1] / "cases/payments"
"""Files of situations that people report; the names and numbers in them are made up."""

require_folder(PAYMENTS)
