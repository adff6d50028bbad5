"""Each mistake gets a message with the user's line and what to do. The comment `# here` marks that line."""

import asyncio
import contextlib
import dataclasses
import importlib
import inspect
import logging
import os
import socket
import sqlite3
import traceback
import zoneinfo
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from time import sleep
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.state_machine.execution import evaluation
from ropewalk.errors import Failed
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import KINDS, row_type


def here():
    """Return the marked line of the calling test, as messages name it."""
    frame = next(each.frame for each in inspect.stack(0) if each.function.startswith("test_"))
    lines, first = inspect.getsourcelines(frame)
    [offset] = [at for at, line in enumerate(lines) if line.rstrip().endswith("# here")]
    return f"test_mistakes.py, line {first + offset}"


@contextlib.contextmanager
def told(*advice, error=AppUsageError):
    with pytest.raises(error) as raised:
        yield
    assert all(each in str(raised.value) for each in (here(), *advice)), raised.value


def notes(kind="dataclass"):
    app = App("notes")
    note = row_type(kind, "Note", id=str, text=(str, ""), price=(Decimal, Decimal(0)), weight=(float | None, None))
    table = app.table(note)

    @app.command
    def write(id: str) -> None:
        table.add(note(id=id))

    return SimpleNamespace(**locals())


@pytest.fixture
def n():
    return notes()


def run(n, command, *arguments):
    with n.app.test():
        n.write.call_sync("a")
        return command.call_sync(*arguments)


def test_async_def(n):
    with told("wait is async", "Use a plain `def`"):

        @n.app.command  # here
        async def wait() -> None: ...


def test_a_missing_annotation(n):
    with told("`amount`", "as in `amount: str`"):

        @n.app.command  # here
        def pay(amount) -> None: ...


def test_a_missing_return_annotation(n):
    with told("Write `-> None`"):

        @n.app.query  # here
        def look(): ...


def test_a_parameter_that_cannot_be_stored(n):
    with told("`peer`", "socket is neither plain data, a dataclass"):

        @n.app.command  # here
        def send(peer: socket.socket) -> None: ...


@pytest.mark.parametrize("kind", ["dataclass", "struct"])
def test_a_row_that_cannot_be_stored(n, kind):
    with told("Peer can't be stored", "socket is neither plain data, a dataclass"):
        n.app.table(row_type(kind, "Peer", id=str, connection=socket.socket))  # here


@pytest.mark.parametrize("kind", KINDS)
def test_a_changed_key_field(kind):
    n = notes(kind)

    @n.app.command  # here
    def rename() -> None:
        n.table["a"].id = "b"

    with told("The key of a Note (id)", "Delete the row, and add a new one"):
        run(n, rename)


def test_a_table_outside_a_command(n):
    with n.app.test(), told("The table Note is used outside", "Move this into a function"):
        n.table.get("a")  # here


def test_a_table_in_a_task_that_a_command_has_started(n):
    tasks = []

    async def later():
        n.table.add(n.note(id="lost"))  # here

    @n.app.command
    def start() -> None:
        tasks.append(asyncio.get_running_loop().create_task(later()))

    async def main():
        async with n.app.open("memory:"):
            await start.call()
            await tasks[0]

    with told("The table Note is used outside"):
        run_virtual(main())


def test_call_sync_on_the_loop_of_the_node(n):
    async def main():
        async with n.app.open("memory:"):
            n.write.call_sync("a")  # here

    with told("would block the event loop", "await write.call(…)"):
        run_virtual(main())


def test_call_sync_inside_a_command(n):
    @n.app.command
    def outer() -> None:
        n.write.call_sync("b")  # here

    with told("Use `write(…)`, or `write.enqueue(…)`"):
        run(n, outer)


def test_call_inside_a_command_where_nothing_can_await_it(n):
    @n.app.command
    def outer() -> None:
        n.write.call("b")  # here

    with told("Use `write(…)`, or `write.enqueue(…)`"):
        run(n, outer)


def test_an_app_that_is_not_open(n):
    with told("notes is not open", "app.open(", "app.test()"):
        n.write.call_sync("a")  # here


@pytest.mark.parametrize("kind", KINDS)
def test_an_argument_of_the_wrong_type_is_refused_with_its_field(kind):
    n = notes(kind)

    @n.app.command
    def keep(note: n.note) -> None: ...

    with pytest.raises(Refuse, match=r"keep: The argument `note` is invalid: .* at `price`") as raised:
        keep.call_from(b'{"note": {"id": "a", "price": "much"}}')
    assert (raised.value.code, raised.value.status) == ("invalid_argument", 422)


@pytest.mark.parametrize("value", [float("nan"), float("inf"), Decimal("NaN"), Decimal("-Infinity")], ids=repr)
def test_nan_or_infinity_as_a_key(n, value):
    @n.app.query
    def look() -> None:
        n.table.get(value)  # here

    with told("can't hold NaN or infinity", "Check the value first", error=Refuse):
        run(n, look)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("field", "value"), [("price", Decimal("NaN")), ("weight", float("inf"))])
def test_nan_or_infinity_in_a_row_is_not_stored_and_does_not_become_none(kind, field, value):
    n = notes(kind)

    @n.app.command  # here
    def spoil() -> None:
        setattr(n.table["a"], field, value)

    with told("invalid_row", "finite", error=Refuse):
        run(n, spoil)


def test_nan_as_an_argument(n):
    @n.app.command
    def pay(amount: Decimal) -> None: ...

    with pytest.raises(Refuse, match=r"`amount` is invalid: .* must be finite"):
        run(n, pay, Decimal("NaN"))


def test_a_row_over_the_limit(n):
    @n.app.command  # here
    def fill() -> None:
        n.table["a"].text = "x" * 600_000

    with told("over the limit of 524288", "Split it into several rows", error=Refuse):
        run(n, fill)


def test_a_result_over_the_limit(n):
    @n.app.command  # here
    def tell() -> str:
        return "x" * 1_100_000

    with told("over the limit of 1048576", "Do the work in parts", error=Refuse):
        run(n, tell)


def test_an_exception_keeps_its_traceback_and_a_long_command_is_named(n, caplog, monkeypatch):
    @n.app.command  # here
    def divide() -> float:
        return 1 / 0

    async def main():
        async with n.app.open("memory:"):
            return await asyncio.gather(divide.call(), n.write.call("a"), return_exceptions=True)

    monkeypatch.setattr(evaluation, "SLOW_COMMAND_S", 0)
    failed, written = run_virtual(main())
    assert (type(failed), written) == (Failed, None)
    assert traceback.extract_tb(failed.__cause__.__traceback__)[-1].line == "return 1 / 0"
    assert "return 1 / 0" in caplog.text
    assert f"divide ({here()}) ran for" in caplog.text


def test_a_change_to_a_row_that_put_has_replaced(n):
    @n.app.command  # here
    def edit() -> None:
        note = n.table["a"]
        n.table.put(dataclasses.replace(note, text="new"))
        note.price += 1

    with told("would be lost", "read it again"):
        run(n, edit)


def test_a_misspelt_field_of_a_dataclass(n):
    @n.app.command  # here
    def edit() -> None:
        n.table["a"].txet = "new"

    with told("Note has no field `txet`", "Its fields are id, price, text, weight"):
        run(n, edit)


@pytest.mark.parametrize("kind", ["command", "query"])
@pytest.mark.parametrize("action", ["sleep", "open", "pathlib", "sqlite", "process", "connect", "send"])
def test_io_is_stopped_in_a_test_even_if_the_function_catches_the_error(n, tmp_path, kind, action):
    one, other = socket.socketpair()
    with one, other, socket.socket(socket.AF_UNIX) as new:
        path = str(tmp_path / "file")
        what, code = {
            "sleep": ("sleep", "sleep(0)"),
            "open": ("use files", "open(path, 'w')"),
            "pathlib": ("use files", "Path(path).write_text('')"),
            "sqlite": ("use files", "sqlite3.connect(path)"),
            "process": ("start a process", "os.system('true')"),
            "connect": ("use the network", "new.connect(path)"),
            "send": ("use the network", "one.sendall(b'x')"),
        }[action]
        names = {"sleep": sleep, "Path": Path, "sqlite3": sqlite3, "os": os, **locals()}

        @getattr(n.app, kind)
        def work() -> None:
            with contextlib.suppress(Exception):
                eval(code, names)  # here

        with told(f"must not {what}", "before or after the call"):
            run(n, work)
    assert not list(tmp_path.iterdir())


def test_imports_time_zones_and_logging_are_not_io(n, tmp_path, monkeypatch):
    (tmp_path / "imported_by_a_command.py").write_text("ZONE = 'Europe/Berlin'")
    monkeypatch.syspath_prepend(tmp_path)
    log = logging.Logger("notes")
    log.addHandler(handler := logging.FileHandler(tmp_path / "log", delay=True))

    @n.app.command
    def offset() -> timedelta | None:
        log.warning("looking", stack_info=True)
        zone = zoneinfo.ZoneInfo.no_cache(importlib.import_module("imported_by_a_command").ZONE)
        return n.app.now().astimezone(zone).utcoffset()

    with contextlib.closing(handler):
        assert run(n, offset) in (timedelta(hours=1), timedelta(hours=2))
    assert "looking" in (tmp_path / "log").read_text()


def test_a_pydantic_row_that_can_not_be_made_is_a_refusal():
    app, course = App("school"), row_type("pydantic", "Course", id=int)
    courses = app.table(course)

    @app.command
    def add(id: str) -> None:
        courses.add(course(id=id))

    with (
        app.test(),
        pytest.raises(Refuse, match=r"invalid_row: A Course would be invalid: .* at `id` \(test_mistakes"),
    ):
        add.call_sync("seven")


def test_a_field_as_a_default_is_refused():
    import pydantic

    def add(seats: int = pydantic.Field(ge=1)) -> None: ...

    with pytest.raises(AppUsageError, match=r"Write `seats: Annotated"):
        App("school").command(add)


def test_an_index_keeps_its_fingerprint_when_the_file_is_replaced(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    source = "from tests.app.bank import bank\nindex = bank().accounts.index(name='i', key=lambda row: row.email)\n"
    for name in ("deployed_first", "deployed_again"):
        (tmp_path / f"{name}.py").write_text(source)
    first, again = map(importlib.import_module, ("deployed_first", "deployed_again"))
    (tmp_path / "deployed_first.py").write_text(source.replace("email", "balance"))
    assert first.index.definition.fingerprint == again.index.definition.fingerprint
