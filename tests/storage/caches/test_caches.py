"""The cache engines, with real Redis and Memcached servers: what is put is found, and one that fails has nothing."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count

import pytest

from ropewalk.errors import Rejected
from ropewalk.storage.caches.memory import MemoryCache
from ropewalk.storage.caches.port import ENTRY_BYTES_MAX, Cache
from ropewalk.storage.caches.urls import MEMORY, open_cache
from tests.storage.caches.cache_servers import Server, cache_server
from tests.support.waiting import Wait

SERVERS = ("redis", "memcached")
PATIENT_S = 30.0
"""Longer than a server is ever busy, where a test is not about that."""

LARGEST = bytes(range(256)) * (ENTRY_BYTES_MAX // 256)


@contextmanager
def url_of(kind: str) -> Iterator[str]:
    if kind == "memory":
        yield MEMORY
    else:
        with cache_server(kind) as server:
            yield server.url


async def found(cache: Cache, key: str, value: bytes | None) -> None:
    """Return when a cache answers with a value."""
    async with asyncio.timeout(30.0):
        wait = Wait()
        while await cache.get(key) != value:
            await wait.pause(0)


async def put_until_found(cache: Cache, key: str, value: bytes) -> None:
    """Return when a cache keeps what it is given."""
    async with asyncio.timeout(30.0):
        wait = Wait()
        while await cache.get(key) != value:
            cache.put(key, value)
            await wait.pause(0)


@pytest.mark.parametrize("kind", ["memory", *SERVERS])
def test_what_is_put_is_found_under_its_key_and_the_newest_counts(kind: str) -> None:
    keys = ["/variants/roses", "/products?query=red roses\r\n", "/products?query=é&after=" + "x" * 2_000, ""]

    async def main(url: str) -> None:
        async with open_cache(url, wait_s=PATIENT_S) as cache:
            assert await cache.get("/variants/roses") is None
            for number, key in enumerate(keys):
                cache.put(key, b"old")
                cache.put(key, b"%d\r\nEND\r\n" % number)
            assert [await cache.get(key) for key in keys] == [b"%d\r\nEND\r\n" % each for each in range(4)]
            cache.put("empty", b"")
            assert await cache.get("empty") == b""

    with url_of(kind) as url:
        asyncio.run(main(url))


@pytest.mark.parametrize("kind", ["memory", *SERVERS])
def test_a_value_may_be_large_and_a_larger_one_is_not_kept(kind: str) -> None:
    async def main(url: str) -> None:
        async with open_cache(url, wait_s=PATIENT_S) as cache:
            cache.put("large", LARGEST)
            cache.put("larger", LARGEST + b"!")
            assert await cache.get("large") == LARGEST
            assert await cache.get("larger") is None

    with url_of(kind) as url:
        asyncio.run(main(url))


@pytest.mark.parametrize("kind", SERVERS)
def test_many_questions_at_once_get_their_own_answers(kind: str) -> None:
    async def main(url: str) -> None:
        async with open_cache(url, wait_s=PATIENT_S) as cache:
            for number in range(0, 1_000, 2):
                cache.put(str(number), b"%d" % number)
            async with asyncio.TaskGroup() as tasks:
                asked = [tasks.create_task(cache.get(str(number))) for number in range(1_000)]
            assert [each.result() for each in asked] == [None if n % 2 else b"%d" % n for n in range(1_000)]

    with url_of(kind) as url:
        asyncio.run(main(url))


@pytest.mark.parametrize("kind", SERVERS)
def test_a_server_that_is_killed_finds_nothing_until_it_is_back(kind: str) -> None:
    async def main(server: Server) -> None:
        async with open_cache(server.url) as cache:
            await put_until_found(cache, "a", b"1")
            server.kill()
            assert await cache.get("a") is None
            cache.put("a", b"2")
            assert await cache.get("a") is None
            server.start()
            await put_until_found(cache, "a", b"3")

    with cache_server(kind) as server:
        asyncio.run(main(server))


@pytest.mark.parametrize("kind", SERVERS)
def test_a_server_that_hangs_is_given_up_and_those_who_wait_find_nothing(kind: str) -> None:
    async def main(server: Server) -> None:
        async with open_cache(server.url) as cache:
            await put_until_found(cache, "a", b"1")
            server.hang()
            async with asyncio.TaskGroup() as tasks:
                asked = [tasks.create_task(cache.get("a")) for _ in range(100)]
            assert {each.result() for each in asked} == {None}
            server.kill()
            server.start()
            await put_until_found(cache, "a", b"2")

    with cache_server(kind) as server:
        asyncio.run(main(server))


def test_a_server_that_accepts_connections_and_hangs_is_not_said_to_be_back(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        callers, third = count(1), asyncio.Event()

        async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if next(callers) == 3:
                third.set()
            await reader.read()
            writer.close()

        server = await asyncio.start_server(hang, "127.0.0.1", 0)
        async with server, open_cache(f"redis://127.0.0.1:{server.sockets[0].getsockname()[1]}") as cache:
            wait = Wait()
            while not third.is_set():
                assert await cache.get("a") is None
                await wait.pause(0)

    asyncio.run(main())
    assert [record.message.partition(":")[0] for record in caplog.records] == ["The cache server 127.0.0.1"]


@pytest.mark.parametrize(
    ("kind", "words"),
    [("redis", ["--maxmemory", "2mb", "--maxmemory-policy", "noeviction"]), ("memcached", ["-M", "-m", "2"])],
)
def test_a_server_that_is_full_keeps_what_it_has_and_goes_on_answering(kind: str, words: list[str]) -> None:
    async def main(server: Server) -> None:
        async with open_cache(server.url, wait_s=PATIENT_S) as cache:
            cache.put("first", b"1")
            for number in range(64):
                cache.put(str(number), LARGEST[:100_000])
                await cache.get(str(number))
            assert await cache.get("63") is None
            assert await cache.get("first") == b"1"

    with cache_server(kind, *words) as server:
        asyncio.run(main(server))


@pytest.mark.parametrize(
    ("words", "login", "database", "logged"),
    [
        (["--user", "shop", "on", ">hidden", "~shop:*", "+@all"], "shop:hidden@", "", "NOPERM"),
        (["--min-replicas-to-write", "1"], "", "", "NOREPLICAS"),
        (["--rename-command", "AUTH", ""], ":hidden@", "", "ERR unknown command"),
        ([], "", "/99", "ERR DB index is out of range"),
    ],
)
def test_a_lasting_error_of_redis_is_logged_once_and_without_the_password(
    words: list[str], login: str, database: str, logged: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(server: Server) -> None:
        async with open_cache(f"redis://{login}127.0.0.1:{server.port}{database}", wait_s=PATIENT_S) as cache:
            for key in "abc":
                cache.put(key, b"1")
                await cache.get(key)

    with cache_server("redis", *words) as server:
        asyncio.run(main(server))
    [message] = caplog.messages
    assert logged in message
    assert "hidden" not in message


def test_redis_is_told_the_password_and_the_database() -> None:
    async def main(server: Server) -> None:
        known = f"redis://:{PASSWORD}@127.0.0.1:{server.port}"
        async with (
            open_cache(f"{known}/1", wait_s=PATIENT_S) as one,
            open_cache(f"{known}/2", wait_s=PATIENT_S) as other,
            open_cache(server.url) as none,
        ):
            one.put("a", b"1")
            assert await one.get("a") == b"1"
            assert await other.get("a") is None
            assert await none.get("a") is None

    with cache_server("redis", "--requirepass", PASSWORD) as server:
        asyncio.run(main(server))


PASSWORD = "not a real secret".replace(" ", "-")


@asynccontextmanager
async def saying(answer: bytes) -> AsyncIterator[int]:
    """A server that answers everything alike."""

    writers: list[asyncio.StreamWriter] = []

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with suppress(ConnectionError):
            while await reader.read(1_000):
                writer.write(answer)

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        for writer in writers:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize("answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"$x\r\n", b"VALUE a\r\n", b"$-1\r\n" * 3])
def test_another_program_at_the_address_is_no_cache(kind: str, answer: bytes) -> None:
    async def main() -> None:
        async with saying(answer) as port, open_cache(f"{kind}://127.0.0.1:{port}") as cache:
            assert await cache.get("a") is None
            assert await cache.get("b") is None

    asyncio.run(main())


def test_a_cache_may_be_opened_before_its_server_is_there() -> None:
    async def main() -> None:
        with socket.socket() as unheard:
            unheard.bind(("127.0.0.1", 0))
            async with open_cache(f"redis://127.0.0.1:{unheard.getsockname()[1]}") as cache:
                cache.put("a", b"1")
                assert await cache.get("a") is None

    asyncio.run(main())


@pytest.mark.parametrize(
    "url",
    [
        "redis:",
        "redis://",
        "redis://host:port",
        "redis://host/shop",
        "memcached://host/1",
        "x://y",
        "rediss://h?ssl_cert_reqs=none",
        "redis+cluster://h/1",
        "redis+cluster://h,",
        "redis+sentinel://h",
        "redis+sentinel://h/shop/x",
    ],
)
def test_a_url_without_a_cache_is_refused(url: str) -> None:
    async def main() -> None:
        with pytest.raises(Rejected, match="Invalid cache"):
            async with open_cache(url):
                pass

    asyncio.run(main())


def test_a_cache_in_the_process_forgets_what_was_not_read_for_longest() -> None:
    async def main() -> None:
        cache = MemoryCache(bytes_max=303)
        for key in "abc":
            cache.put(key, bytes(100))
        assert await cache.get("a") is not None
        cache.put("d", bytes(100))
        assert [key for key in "abcd" if await cache.get(key)] == ["a", "c", "d"]

    asyncio.run(main())
