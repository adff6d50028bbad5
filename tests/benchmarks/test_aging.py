"""The harness of the age rows moves the clock, and notices what a system never releases."""

import mmap
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Scale, Setting


@pytest.mark.parametrize("leaks", [False, True])
def test_only_a_system_that_keeps_its_files_misses_the_limits(
    leaks: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This process has the descriptors and the garbage of other tests.
    monkeypatch.setattr("resource.setrlimit", lambda *_: None)
    monkeypatch.setattr("gc.collect", lambda: 0)
    began_s = time.time()

    @asynccontextmanager
    async def opened(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
        async def step(number: int) -> None:
            assert min(time.time(), clock_ns() / 1e9) > began_s + number * 86_400
            path = folder / str(number if leaks else 0)
            path.write_bytes(bytes(100))
            if leaks:
                with path.open("r+b") as file:
                    stack.enter_context(mmap.mmap(file.fileno(), 0))

        with ExitStack() as stack:
            yield step

    workload = Workload(system="files", unit="files", open=opened, steps=3, step_s=86_400, has_retention=True)
    _, maps, *_, disk = compare_ages(Setting(Scale(1, 0, 1), tmp_path, lambda _: None), workload).measures
    assert (maps.value, disk.value) == ((27, 2) if leaks else (0, 1))
    assert maps.reaches(maps.must) == disk.reaches(disk.must) == (not leaks)
