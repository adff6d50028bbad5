"""Files stay open within a bound, and no descriptor outlives its file."""

import os
import resource
from contextlib import suppress

import pytest

from ropewalk.storage.local.descriptors import DESCRIPTORS, DescriptorPool
from ropewalk.storage.local.files import FileSegmentStore, FolderLock
from ropewalk.storage.local.roster import delete_replica_folder


def open_blobs(folder):
    paths = []
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            paths.append(os.readlink(f"/proc/self/fd/{number}"))
    return sum(path.startswith(f"{folder}/") and ".blob" in path for path in paths)


def read_once(folder, count=1):
    shelf = FileSegmentStore(folder)
    for number in range(count):
        shelf.put(f"{number}", b"secret")
        assert shelf.read_range(f"{number}", 1, 3) == b"ecr"
    return shelf


@pytest.mark.parametrize("end", ["removed", "replaced", "dropped", "unlocked", "freed"])
def test_a_file_is_closed_with_its_blob_replica_or_engine(tmp_path, end):
    lock, shelves = FolderLock(tmp_path), [read_once(tmp_path / "replica")]
    assert open_blobs(tmp_path) == 1
    {
        "removed": lambda: shelves[0].remove("0"),
        "replaced": lambda: shelves[0].put("0", b"other"),
        "dropped": lambda: delete_replica_folder(tmp_path / "replica"),
        "unlocked": lock.release,
        "freed": shelves.clear,
    }[end]()
    assert open_blobs(tmp_path) == 0
    if end != "unlocked":
        lock.release()


def test_no_file_stays_open_under_a_low_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 256))
    shelf = read_once(tmp_path, 3)
    assert (shelf.read_range("0", 0, 99), open_blobs(tmp_path)) == (b"secret", 0)


def test_open_files_take_a_small_share_of_the_limit(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    DESCRIPTORS.close_all()
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, limits[1]))
    try:
        shelf = read_once(tmp_path, 100)
        assert shelf.read_range("0", 0, 99) == b"secret"
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert open_blobs(tmp_path) == 48


def test_a_file_that_another_program_deletes_is_missed_when_it_is_reopened(tmp_path):
    pool, file = DescriptorPool(reopen_after_s=0), tmp_path / "rows.blob"
    file.write_bytes(b"rows")
    assert pool.read(str(file), 0, 4) == b"rows"
    file.unlink()
    with pytest.raises(FileNotFoundError):
        pool.read(str(file), 0, 4)
    assert open_blobs(tmp_path) == 0
