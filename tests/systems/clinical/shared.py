"""Where FHIR's examples, definitions and test cases lie: beside the repository, never in it."""

from pathlib import Path

from tests.harness.requirements import require_folder

_FOLDERS = [folder / "shared/data/clinical" for folder in Path(__file__).parents]
CLINICAL = next(filter(Path.is_dir, _FOLDERS), _FOLDERS[0])

require_folder(CLINICAL)
