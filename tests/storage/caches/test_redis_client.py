"""Redis with TLS, behind Sentinel and as a cluster, with real servers."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from redis import Redis

from benchmarks.servers.debian import program
from ropewalk import extras
from ropewalk.host.ports import claim_ports
from ropewalk.storage.caches.urls import open_cache
from tests.storage.caches.cache_servers import Server, cache_server
from tests.storage.caches.test_caches import LARGEST, PATIENT_S, put_until_found, saying


async def check_puts_and_gets(url: str) -> None:
    async with open_cache(url, wait_s=PATIENT_S) as cache:
        await put_until_found(cache, "large", LARGEST)
        for number in range(0, 600, 2):
            cache.put(str(number), b"%d" % number)
        values = await asyncio.gather(*[cache.get(str(number)) for number in range(600)])
        assert values == [None if number % 2 else b"%d" % number for number in range(600)]


async def finds_nothing(url: str) -> bool:
    async with open_cache(url, wait_s=PATIENT_S) as cache:
        cache.put("a", b"1")
        return await cache.get("a") is None


def admin(server: Server) -> Redis:
    return Redis("127.0.0.1", server.port, protocol=2)


@contextmanager
def sentinel_of(primary: Server, folder: Path) -> Iterator[Server]:
    settings = folder / "sentinel.conf"
    settings.write_text(f"sentinel monitor shop 127.0.0.1 {primary.port} 1\n")
    with cache_server("sentinel", str(settings)) as sentinel:
        yield sentinel


def test_tls_needs_a_trusted_certificate_for_the_host_and_the_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    request = (
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=localhost "
        "-addext subjectAltName=DNS:localhost -keyout key.pem -out server.pem"
    )
    subprocess.run(
        [program("openssl", package="openssl"), *request.split()], cwd=tmp_path, check=True, capture_output=True
    )
    [port] = claim_ports(1)
    files = ["--tls-cert-file", f"{tmp_path}/server.pem", "--tls-key-file", f"{tmp_path}/key.pem"]
    with cache_server("redis", "--tls-port", str(port), *files, "--tls-auth-clients", "no", "--requirepass", "p@ss"):
        url = f"rediss://:p%40ss@localhost:{port}/1"
        assert asyncio.run(finds_nothing(url))
        assert "certificate verify failed" in caplog.text
        monkeypatch.setenv("SSL_CERT_FILE", f"{tmp_path}/server.pem")
        asyncio.run(check_puts_and_gets(url))
        assert asyncio.run(finds_nothing(url.replace("localhost", "127.0.0.1")))
        assert asyncio.run(finds_nothing(url.replace("p%40ss", "hidden")))
    assert "hidden" not in caplog.text


def test_a_cluster_spreads_the_keys_over_its_nodes(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes, buses = [], claim_ports(2)
        for bus, slots in zip(buses, [(0, 8_191), (8_192, 16_383)], strict=True):
            options = f"--cluster-enabled yes --cluster-port {bus} --cluster-config-file {tmp_path}/{bus}.conf"
            nodes.append(stack.enter_context(cache_server("redis", *options.split())))
            stack.enter_context(admin(nodes[-1])).execute_command("CLUSTER ADDSLOTSRANGE", *slots)
        admins = [stack.enter_context(admin(node)) for node in nodes]
        admins[0].execute_command("CLUSTER MEET", "127.0.0.1", nodes[1].port, buses[1])
        asyncio.run(check_puts_and_gets(f"redis+cluster://127.0.0.1:{nodes[0].port}"))
        assert all(each.dbsize() for each in admins)


def test_a_primary_that_hangs_gives_misses_until_sentinel_names_another(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(first: Server, second: Server, sentinel: Server) -> None:
        url = f"redis+sentinel://127.0.0.1:{sentinel.port}/shop/2"
        await check_puts_and_gets(url)
        async with open_cache(url) as cache:
            await put_until_found(cache, "a", b"1")
            first.hang()
            assert await asyncio.gather(*[cache.get("a") for _ in range(2_000)]) == [None] * 2_000
            with admin(sentinel) as commands:
                commands.execute_command("SENTINEL", "REMOVE", "shop")
                commands.execute_command("SENTINEL", "MONITOR", "shop", "127.0.0.1", second.port, 1)
            await put_until_found(cache, "a", b"2")

    with cache_server("redis") as first, cache_server("redis") as second, sentinel_of(first, tmp_path) as sentinel:
        asyncio.run(main(first, second, sentinel))
        with admin(second) as commands:
            assert list(commands.info("keyspace")) == ["db2"]
    assert "is back" in caplog.text


def test_a_refusal_is_a_miss_and_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    user = ["--user", "shop", "on", ">hidden", "~shop:*", "+@all"]
    with cache_server("redis", *user) as primary, sentinel_of(primary, tmp_path) as sentinel:
        assert asyncio.run(finds_nothing(f"redis+sentinel://shop:hidden@127.0.0.1:{sentinel.port}/shop"))
    [message] = caplog.messages
    assert "no permissions" in message.lower()


@pytest.mark.parametrize("url", ["redis+cluster://127.0.0.1:{}", "redis+sentinel://127.0.0.1:{}/shop"])
@pytest.mark.parametrize("answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"+OK\r\n"])
def test_another_program_at_the_address_is_no_cache(url: str, answer: bytes) -> None:
    async def main() -> None:
        async with saying(answer) as port, open_cache(url.format(port)) as cache:
            assert await cache.get("a") is None

    asyncio.run(main())


def test_without_the_extra_the_command_says_how_to_get_it() -> None:
    code = "import sys; sys.modules['redis'] = None; from ropewalk.__main__ import main; main()"
    command = [
        sys.executable,
        "-c",
        code,
        "edge",
        "http://127.0.0.1:1",
        "--cache",
        "rediss://127.0.0.1:1",
        "--port=0",
    ]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ran.returncode, "Traceback" in ran.stderr) == (1, False), ran.stderr
    assert extras.install_command(*extras.REDIS) in ran.stderr
