"""Atomic file replacement: readers see the old file until the new one is complete.

Promise:    the file under the target name is always complete, whichever process is killed and when.
Checked by: tests/cli/test_backup.py
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO


@contextmanager
def atomic_write_to(file: Path) -> Iterator[IO[bytes]]:
    """Yield a temporary file that replaces `file` when the block ends, or is deleted on an error."""
    with ExitStack() as undo:
        try:
            beside = undo.enter_context(
                NamedTemporaryFile(dir=file.parent, prefix=f"{file.name}.", suffix=".part", delete=False)
            )
        except OSError as error:
            # Its own name tells a user nothing.
            raise OSError(error.errno, error.strerror, str(file.parent)) from error
        undo.callback(Path(beside.name).unlink, missing_ok=True)
        yield beside
        beside.flush()
        os.fsync(beside.fileno())
        # What is undone then is nothing: the name is gone.
        Path(beside.name).replace(file)
    # So that the new name outlasts a loss of power.
    folder = os.open(file.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
