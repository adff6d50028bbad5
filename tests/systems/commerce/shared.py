"""Where real orders and shops of strangers lie: beside the repository, never in it."""

from pathlib import Path

from tests.harness.requirements import require_folder

COMMERCE = Path(__file__).parents[3] / "../shared/data/commerce"

require_folder(COMMERCE)
