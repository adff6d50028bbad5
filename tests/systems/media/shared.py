"""Where playlists and segments of strangers lie: beside the repository, never in it."""

from pathlib import Path

from tests.harness.requirements import require_folder

_FOLDERS = [folder / "shared/data/media" for folder in Path(__file__).parents]
MEDIA = next(filter(Path.is_dir, _FOLDERS), _FOLDERS[0])

require_folder(MEDIA)
