"""A node that checks, and `prove`, find an impure `apply` and name its line; a pure one may log the time."""

import asyncio
import logging
import os
import random
import secrets
import time
import uuid
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, date, datetime
from time import time as seconds_now
from typing import Any

import msgspec
import pytest

from ropewalk import Applied, At, Entry, Service, open_engine, open_node
from ropewalk.errors import NotDeterministic, RopewalkError
from ropewalk.runtime.determinism.shifted_clocks import SHIFT_S, shifted_clocks
from ropewalk.storage.local.files import FileSegmentStore
from ropewalk.testing.simulation.user_service import run_own
from ropewalk.testing.verdict import Passed, Violation

LOG = logging.getLogger(__name__)
Apply = Callable[[Mapping[str, Any], Entry[Any]], Applied[Any]]


class Put(msgspec.Struct, frozen=True, tag=True):
    key: str


def service_of(apply: Apply) -> Service:
    return Service.keyed("notes", commands=Put, value=list[str], apply=apply)


def storing(draw: Callable[[], object]) -> Service:
    return service_of(lambda _, entry: Applied("ok", {entry.command.key: [str(draw())]}))


def found_in(service: Service, *, engine: str = "memory:", check: bool | None = None) -> str:
    """Return what a node finds within two commands; "" if it finds nothing."""

    async def main() -> None:
        async with open_node(service, open_engine(engine), check=check) as node:
            for _ in range(2):
                with suppress(RopewalkError):
                    await node.call(Put("a"), deadline_s=20)

    try:
        asyncio.run(main())
    except NotDeterministic as error:
        return str(error)
    return ""


def line_of(function: Callable[..., object], *, below: int = 0) -> str:
    return f"test_purity.py, line {function.__code__.co_firstlineno + below}"


SOURCES: dict[str, Callable[[], object]] = {
    "datetime.now": lambda: datetime.now(UTC).year,
    "date.today": lambda: date.today(),  # noqa: DTZ011
    "time.time": lambda: seconds_now() // 86_400,
    "time.strftime": lambda: time.strftime("%A"),
    "time.monotonic_ns": lambda: time.monotonic_ns(),
    "random.randint": lambda: random.randint(0, 3),
    "uuid.uuid4": lambda: uuid.uuid4(),
    "secrets.token_hex": lambda: secrets.token_hex(),
    "os.urandom": lambda: os.urandom(2),
}


@pytest.mark.parametrize("call", SOURCES)
def test_a_clock_or_a_random_value_that_is_only_stored_is_found_with_its_line(call: str) -> None:
    assert f"{call}() in {line_of(SOURCES[call])}" in found_in(storing(SOURCES[call]))


def test_prove_names_the_line_of_a_clock_that_shows_the_same_all_day() -> None:
    verdict = run_own(storing(SOURCES["date.today"]), 0)
    assert isinstance(verdict, Violation)
    assert f"date.today() in {line_of(SOURCES['date.today'])}" in verdict.claim


def test_a_clock_in_a_timer_is_found() -> None:
    service = service_of(lambda _, entry: Applied("ok", effects=[At(time.time_ns() + 10**12, entry.command)]))
    assert "has the effects" in found_in(service)


def append_in_place(state: Mapping[str, Any], entry: Entry[Put]) -> Applied[Any]:
    for notes in state.values():
        notes.append("again")
    return Applied("ok", {} if state else {entry.command.key: ["first"]})


def append_and_raise(state: Mapping[str, Any], entry: Entry[Put]) -> Applied[Any]:
    if entry.command.key in state:
        state[entry.command.key].append("again")
        raise LookupError
    return Applied("ok", {entry.command.key: ["first"]})


@pytest.mark.parametrize("apply", [append_in_place, append_and_raise])
def test_a_stored_value_that_is_changed_in_place_is_found_with_its_line(apply: Apply) -> None:
    assert f"changed the stored value of 'a' in place ({line_of(apply, below=2)})" in found_in(service_of(apply))


def test_prove_names_the_line_that_changes_a_stored_value() -> None:
    verdict = run_own(service_of(append_in_place), 0)
    assert isinstance(verdict, Violation)
    assert line_of(append_in_place, below=2) in verdict.claim


def log_and_draw(state: Mapping[str, Any], entry: Entry[Put]) -> Applied[Any]:
    began_s = time.perf_counter()
    day = datetime.fromtimestamp(entry.time_ns // 10**9, UTC).strftime("%F")
    notes = [*state.get(entry.command.key, [])[-2:], day, str(random.Random(entry.position).random())]
    LOG.warning("%s at %s in %f s", uuid.uuid4(), datetime.now(UTC), time.perf_counter() - began_s)
    return Applied("ok", {entry.command.key: notes})


def test_logging_the_time_and_a_seeded_generator_are_no_mistakes(caplog: pytest.LogCaptureFixture) -> None:
    assert found_in(service_of(log_and_draw)) == ""
    assert len([record for record in caplog.records if record.name == __name__]) == 2
    assert isinstance(run_own(service_of(log_and_draw), 0), Passed)


def test_an_apply_that_reads_stored_files_is_called_once(tmp_path: Any) -> None:
    shelf, reads = FileSegmentStore(tmp_path), list[bytes]()
    shelf.put("rows", b"row")
    assert found_in(storing(lambda: reads.append(shelf.read_range("rows", 0, 3)))) == ""
    assert reads == [b"row", b"row"]


def test_only_a_node_that_checks_looks_at_apply(tmp_path: Any) -> None:
    service = storing(SOURCES["uuid.uuid4"])
    assert found_in(service, engine=f"sqlite:{tmp_path / 'usual'}") == ""
    assert "uuid.uuid4()" in found_in(service, engine=f"sqlite:{tmp_path / 'checked'}", check=True)


def test_clocks_are_shifted_in_one_thread_and_only_for_a_block() -> None:
    def years() -> set[int]:
        return {date.today().year, datetime.now().year, datetime.today().year, time.localtime().tm_year}  # noqa: DTZ002, DTZ005, DTZ011

    first_year, original = min(years()), time.time
    with shifted_clocks(SHIFT_S), ThreadPoolExecutor(1) as other_thread:
        assert min(years()) >= first_year + 10
        assert max(other_thread.submit(years).result()) <= first_year + 1
    assert max(years()) <= first_year + 1
    assert time.time is original


def test_ids_after_a_shift_have_the_true_time() -> None:
    with shifted_clocks(SHIFT_S):
        shifted = uuid.uuid7(), uuid.uuid6()
    assert uuid.uuid7().time < shifted[0].time
    assert uuid.uuid6().time < shifted[1].time
