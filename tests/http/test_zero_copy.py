"""Parts of files that the kernel sends: in order with what else is written, and without waiting for the slow."""

import asyncio
import errno
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import uvloop
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk.errors import Damaged
from ropewalk.http.protocol import zero_copy
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.protocol.zero_copy import ZERO_COPY, FileResponsePlan
from ropewalk.http.server import serving_application

CONTENT = os.urandom(1_048_576) * 8
"""More than the kernel keeps of a connection that nobody reads."""


class Sender:
    """An application that answers with a file between two words, at once or when the client has gone."""

    def __init__(self, file: Path, *, waits: bool = False) -> None:
        self.file = file
        self.waits = waits
        self.asked = asyncio.Event()
        self.ended = asyncio.Event()

    async def __call__(self, _: Scope, receive: Receive, send: Send) -> None:
        self.asked.set()
        while self.waits and (await receive())["type"] != "http.disconnect":
            pass
        length = b"%d" % (len(CONTENT) + 9)
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", length)]})
        await send({"type": "http.response.body", "body": b"begin", "more_body": True})
        with self.file.open("rb") as file:
            part = {"type": ZERO_COPY, "file": file, "offset": 0, "count": len(CONTENT), "more_body": True}
            await send(part)
        await send({"type": "http.response.body", "body": b"end."})
        self.ended.set()

    def close(self) -> None:
        """Nothing waits."""


@asynccontextmanager
async def asked(
    folder: Path, bounds: ConnectionBounds, *, waits: bool = False
) -> AsyncIterator[tuple[Sender, socket.socket]]:
    """A server that has a request, and the connection that gets the answer."""
    file = folder / "file"
    file.write_bytes(CONTENT)
    sender = Sender(file, waits=waits)
    async with serving_application(sender, bounds=bounds, port=0) as url:
        connection = socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])))
        with connection:
            connection.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            yield sender, connection


def read_all(connection: socket.socket) -> bytes:
    received = bytearray()
    while not received.endswith(b"end.") and (more := connection.recv(1_048_576)):
        received += more
    return bytes(received).partition(b"\r\n\r\n")[2]


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_file_is_sent_in_order_with_what_else_is_written(loop, tmp_path: Path) -> None:
    async def run() -> None:
        async with asked(tmp_path, ConnectionBounds()) as (_, connection):
            assert await asyncio.to_thread(read_all, connection) == b"begin" + CONTENT + b"end."

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(run())


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_client_that_reads_nothing_is_given_up(loop, tmp_path: Path) -> None:
    async def run() -> None:
        async with asked(tmp_path, ConnectionBounds(unread_s=0.1)) as (sender, _):
            await asyncio.wait_for(sender.ended.wait(), 60)

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(run())


def test_a_client_that_goes_away_ends_the_answer(tmp_path: Path) -> None:
    async def run() -> None:
        async with asked(tmp_path, ConnectionBounds()) as (sender, connection):
            await asyncio.to_thread(connection.recv, 1)
            connection.close()
            await asyncio.wait_for(sender.ended.wait(), 60)

    asyncio.run(run())


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_client_that_goes_away_before_the_answer_begins_is_sent_nothing(loop, tmp_path: Path) -> None:
    async def run() -> None:
        async with asked(tmp_path, ConnectionBounds(), waits=True) as (sender, connection):
            await asyncio.wait_for(sender.asked.wait(), 60)
            connection.close()
            await asyncio.wait_for(sender.ended.wait(), 60)

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(run())


class Film:
    """A file at hand, and an application that answers all else with its path."""

    def __init__(self, file: Path) -> None:
        self.size = len(CONTENT)
        self.head = b"content-length: %d\r\n\r\n" % self.size
        self.left = asyncio.Event()
        self.has_place = self.is_sound = True
        self._file = os.open(file, os.O_RDONLY)

    def at_hand(self, target: bytes, _: object) -> FileResponsePlan | None:
        return self if target == b"/film" else None

    def fileno(self) -> int:
        return self._file

    def check(self) -> None:
        if not self.is_sound:
            raise Damaged("It was changed.")

    def enter(self, client: object) -> int | None:
        assert client is not None
        self.left.clear()
        return 0 if self.has_place else None

    def leave(self) -> None:
        self.left.set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await Response(scope["path"])(scope, receive, send)

    def close(self) -> None:
        """Nothing waits."""


async def answer(reader: asyncio.StreamReader) -> bytes:
    """Return the next body."""
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    return await reader.readexactly(int(head.partition(b"content-length: ")[2].split(b"\r")[0]))


def on_a_connection(
    folder: Path,
    story: Callable[[Film, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    loop: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop,
) -> None:
    """Run a story with a file at hand, and a connection to its server."""

    async def run() -> None:
        (folder / "film").write_bytes(CONTENT)
        film = Film(folder / "film")
        async with serving_application(film, at_hand=film.at_hand, port=0) as url:
            reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
            async with asyncio.timeout(60):
                await story(film, reader, writer)
            writer.close()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(run())


def asking(*paths: str) -> bytes:
    return b"".join([f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode() for path in paths])


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_file_at_hand_has_its_turn_among_other_answers(loop, tmp_path: Path) -> None:
    async def story(film: Film, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(asking("/film", "/a", "/film"))
        # What waits for its turn is left to the application.
        assert [await answer(reader) for _ in range(3)] == [CONTENT, b"/a", b"/film"]
        writer.write(asking("/film"))
        assert await answer(reader) == CONTENT
        await film.left.wait()
        film.has_place = False
        writer.write(asking("/film"))
        assert await answer(reader) == b"/film"

    on_a_connection(tmp_path, story, loop)


def test_a_client_that_goes_away_frees_its_place(tmp_path: Path) -> None:
    async def story(film: Film, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(asking("/film"))
        await reader.read(1)
        writer.transport.abort()
        await film.left.wait()

    on_a_connection(tmp_path, story)


def test_a_file_that_is_changed_while_it_is_sent_is_cut_off(tmp_path: Path) -> None:
    async def story(film: Film, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(asking("/film"))
        received = len(await reader.read(1))
        film.is_sound = False
        while more := await reader.read(1_048_576):
            received += len(more)
        assert received < len(CONTENT)

    on_a_connection(tmp_path, story)


def test_without_a_free_descriptor_a_file_at_hand_is_cut_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: int) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    async def story(film: Film, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        monkeypatch.setattr(zero_copy.os, "dup", refuse)
        writer.write(asking("/film"))
        await reader.readuntil(b"\r\n\r\n")
        body = await reader.read()
        assert len(body) < len(CONTENT)
        assert CONTENT.startswith(body)
        await film.left.wait()

    on_a_connection(tmp_path, story)


def test_nothing_is_sent_behind_a_file_that_was_cut_off(tmp_path: Path) -> None:
    async def story(film: Film, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        (tmp_path / "film").write_bytes(b"")
        writer.write(asking("/film", "/film"))
        await reader.readuntil(b"\r\n\r\n")
        assert await reader.read() == b""

    on_a_connection(tmp_path, story)


def test_a_stop_waits_until_a_file_at_hand_is_sent(tmp_path: Path) -> None:
    async def run() -> None:
        (tmp_path / "film").write_bytes(CONTENT)
        film = Film(tmp_path / "film")
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            async with serving_application(film, at_hand=film.at_hand, port=0) as url:
                reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
                writer.write(asking("/film"))
                await reader.read(1)
                rest = tasks.create_task(reader.read())
            assert (await rest).endswith(CONTENT)
            writer.close()

    asyncio.run(run())
