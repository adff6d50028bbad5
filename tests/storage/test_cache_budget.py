"""The cache's budget comes from an option, the environment, or the memory that the process may use."""

import pytest

from ropewalk import App
from ropewalk.errors import Rejected
from ropewalk.host.memory_limit import memory_bytes_max
from ropewalk.observability.metrics import REGISTRY
from ropewalk.storage.ports.cache_budget import default_cache_mb, process_cache, set_cache_budget


@pytest.fixture(autouse=True)
def _restored_budget():
    before = process_cache().bytes_max
    yield
    process_cache().resize(before)


def budget():
    return REGISTRY.get_sample_value("ropewalk_store_cache_bytes_max")


@pytest.mark.parametrize(
    ("memory", "workers", "expected"), [(None, 8, 256), (10**10, 8, 256), (2 * 10**9, 4, 125), (10**8, 8, 8)]
)
def test_the_default_shrinks_with_each_workers_memory(memory, workers, expected):
    assert default_cache_mb(memory, workers) == expected


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/", {"memory.max": 5_000}),
        ("0::/slice/unit", {"slice/unit/memory.max": "max", "slice/memory.max": 5_000}),
        ("0::/unit", {"unit/memory.max": 9_000, "unit/memory.high": 5_000}),
        ("5:cpu:/other\n4:memory:/docker/1f", {"memory/memory.limit_in_bytes": 5_000}),
    ],
)
def test_the_lowest_limit_of_a_cgroup_counts(tmp_path, groups, files):
    assert memory_bytes_max(tmp_path) > 10**8
    for name, text in {
        "proc/self/cgroup": groups,
        **{f"sys/fs/cgroup/{each}": files[each] for each in files},
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory_bytes_max(tmp_path) == 5_000


def test_an_apps_option_overrides_the_environment_and_a_later_app_keeps_it(monkeypatch):
    monkeypatch.setenv("ROPEWALK_CACHE_MB", " 30 ")
    set_cache_budget(workers=4)
    assert budget() == 30_000_000
    with App("one").open("memory:", cache_mb=20), App("two").open("memory:"):
        assert budget() == 20_000_000


@pytest.mark.parametrize("given", [0, -1, 1.5, True, "1GB", 10**9])
def test_an_invalid_size_is_refused_by_name(monkeypatch, given):
    with pytest.raises(Rejected, match="Invalid cache_mb"):
        set_cache_budget(given)
    monkeypatch.setenv("ROPEWALK_CACHE_MB", str(given))
    with pytest.raises(Rejected, match="Invalid ROPEWALK_CACHE_MB"):
        set_cache_budget()
