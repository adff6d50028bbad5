"""A folder has one owner at a time."""

import pytest

from ropewalk.storage.local.files import FolderInUse, FolderLock


def test_a_second_release_leaves_the_next_owners_lock_alone(tmp_path):
    first = FolderLock(tmp_path)
    first.release()
    # It gets the same number for its descriptor.
    second = FolderLock(tmp_path)
    first.release()
    with pytest.raises(FolderInUse):
        FolderLock(tmp_path)
    second.release()
