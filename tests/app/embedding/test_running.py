"""An app in scripts and threads: opened without asyncio, or connected over HTTP."""

import asyncio
import multiprocessing
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from decimal import Decimal

import pytest

from ropewalk import Refuse
from ropewalk.app import AppUsageError
from ropewalk.errors import Failed, NotAccepted, Rejected
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.application import Edge
from ropewalk.http.responses import AT_ONCE
from ropewalk.http.server import serving_application
from tests.app.bank import bank


def refusing_bank():
    b = bank()

    @b.app.command
    def refuse(code: str, status: int, padding: str = "") -> None:
        raise Refuse(code, "Because.", status)

    b.refuse = refuse
    return b


class Lossy(Edge):
    """Answers the first `losses` requests as a proxy does that has lost the response."""

    losses = 0

    async def __call__(self, scope, receive, send):
        if not self.losses:
            return await super().__call__(scope, receive, send)
        self.losses -= 1
        await super().__call__({**scope, AT_ONCE: None}, receive, lambda _: asyncio.sleep(0))
        await send({"type": "http.response.start", "status": 502, "headers": [(b"content-length", b"0")]})
        return await send({"type": "http.response.body"})


@contextmanager
def server(losses=0):
    b = refusing_bank()

    @asynccontextmanager
    async def serve():
        async with b.app.open("memory:") as node:
            edge = Lossy(node)
            edge.losses = losses
            async with serving_application(edge, port=0) as b.url:
                yield

    thread = BackgroundLoop(serve, name="server")
    thread.resource()
    try:
        yield b
    finally:
        thread.close()


@pytest.fixture
def dead_url():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


def outcome(function, *arguments):
    try:
        return function.call_sync(*arguments)
    except Refuse as refusal:
        return refusal.code, refusal.detail, refusal.status
    except Rejected as error:
        return Failed if isinstance(error, Failed) else Rejected


def in_fork(work):
    """Return the exit code of a forked process that does `work`."""
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join(30)
    child.kill()
    return child.exitcode


def test_a_script_opens_the_app_without_asyncio(tmp_path):
    b, threads = bank(), threading.active_count()
    with suppress(KeyError), b.app.open(f"sqlite:{tmp_path}"):
        b.register.call_sync("ada")
        raise KeyError
    assert threading.active_count() <= threads
    with b.app.open(f"sqlite:{tmp_path}"):
        assert b.account.call_sync("ada") == asyncio.run(b.account.call("ada"))
        with pytest.raises(AppUsageError, match="already open"), b.app.open("memory:"):
            pass
    with pytest.raises(AppUsageError, match="not open"):
        b.account.call_sync("ada")


def test_a_connected_app_has_the_outcomes_of_an_embedded_one():
    def outcomes(b):
        return [
            outcome(b.register.using(key='für "ada"'), "ada").balance,
            outcome(b.register.using(key='für "ada"'), "ben"),
            outcome(b.register, "ada"),
            outcome(b.account, "ben"),
            outcome(b.crash, "ada"),
            outcome(b.refuse, "slow_down", 429),
            outcome(b.refuse, "internal_error", 499),
            outcome(b.refuse, "large", 400, "." * 2**23),
        ]

    embedded, client = refusing_bank(), refusing_bank()
    with embedded.app.open("memory:"), server() as served, client.app.connect(served.url):
        assert outcomes(client) == outcomes(embedded)


@pytest.mark.parametrize("key", ["plain", ' "quoted" \\ ', "schlüssel"])
def test_a_key_is_the_same_embedded_and_connected(key):
    b = bank()
    with server() as served, b.app.connect(served.url):
        served.register.call_sync("ada")
        assert served.rename.using(key=key).call_sync("ada") == b.rename.using(key=key).call_sync("ada")


def test_a_call_takes_effect_once_despite_a_dead_url_and_lost_responses(dead_url):
    b = bank()
    with server(losses=2) as served, b.app.connect(dead_url, served.url):
        served.register.call_sync("ada")
        b.pay.call_sync("ada", "ada", Decimal(1), after_s=3600)
        assert b.account.call_sync("ada").balance == 9


def test_a_missing_server_or_function_is_no_refusal(dead_url):
    b = bank()

    @b.app.query
    def newer() -> None: ...

    with b.app.connect(dead_url), pytest.raises(NotAccepted):
        b.register.using(deadline_s=0.1).call_sync("ada")
    with server() as served, b.app.connect(served.url):
        assert outcome(newer) is Rejected
    for urls in [[], ["localhost:80"], [[dead_url]]]:
        with pytest.raises((Rejected, AppUsageError)):
            b.app.connect(*urls)


def test_threads_and_event_loops_share_a_connection():
    b = bank()

    async def main(url):
        async with b.app.connect(url):
            with ThreadPoolExecutor(4) as pool:
                list(pool.map(b.register.call_sync, "abcd"))
                list(pool.map(lambda id: asyncio.run(b.register.call(id)), "efgh"))
            return await b.ranking.call()

    with server() as served:
        assert len(asyncio.run(main(served.url)).items) == 8
    with pytest.raises(AppUsageError, match="not open"):
        b.account.call_sync("a")


def test_a_test_answers_instead_of_a_connection(dead_url):
    b = bank()
    connection = b.app.connect(dead_url)
    with b.app.test():
        assert b.register.call_sync("ada").id == "ada"
    with pytest.raises(AppUsageError, match="connected"), b.app.open("memory:"):
        pass
    connection.close()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_uses_a_connection_but_not_an_embedded_app():
    b = bank()

    def child():
        b.register.call_sync("ben")
        with pytest.raises(AppUsageError, match="forked"):
            served.account.call_sync("ben")

    with server() as served, b.app.connect(served.url):
        b.register.call_sync("ada")
        assert in_fork(child) == 0
        assert b.account.call_sync("ben").id == "ben"


def test_a_started_app_is_closed_when_the_process_exits(tmp_path):
    script = f"""
import atexit, threading
from ropewalk.app.state_machine.execution import evaluation
from ropewalk.host import watchdog
from tests.app.bank import bank
evaluation.SLOW_COMMAND_S = watchdog.STACK_AFTER_S = 3_600
b = bank()
b.app.open("sqlite:{tmp_path}").start()
b.register.call_sync("ada")
atexit.register(lambda: print(threading.active_count()))
"""
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert (ended.stdout, ended.stderr) == ("1\n", "")
