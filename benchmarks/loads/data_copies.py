"""Copies of data folders that are not held."""

import shutil
from pathlib import Path


def clone_folder(source: Path, target: Path) -> Path:
    """Copy a data folder without its identity, so that it runs its background work as the original does."""
    return shutil.copytree(source, target, ignore=shutil.ignore_patterns("identity.json"))
