"""A lone call has the same outcomes on the short path, its own first attempt, as through the background thread."""

import asyncio
import re
import signal
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from contextvars import ContextVar
from datetime import timedelta
from decimal import Decimal

import pytest
import uvloop
from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import Response

from ropewalk import Refuse
from ropewalk.app.node.client import first_attempts
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.application import Edge
from ropewalk.http.clients import plain_client, transport
from ropewalk.http.problems import problem_response
from ropewalk.http.responses import AT_ONCE
from ropewalk.http.server import serving_application
from ropewalk.net.resilience.admission import Priority
from ropewalk.net.resilience.limits import BREAKER_CALLS_LEAST
from ropewalk.observability.traces import TRACER
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.read_levels import AtLeast, Stale
from tests.access.secured import access_folder, secured
from tests.access.test_apps import credits
from tests.app.embedding.test_running import in_fork, refusing_bank
from tests.app.node.client.test_call_batches import Watched
from tests.cli.running import ROOT
from tests.linearizable.lone_clients import count_endings
from tests.support.spans import collected
from tests.support.waiting import until, until_sync

WAYS = {
    "thread": lambda function, *arguments: function.call_sync(*arguments),
    "asyncio": lambda function, *arguments: asyncio.run(function.call(*arguments)),
    "uvloop": lambda function, *arguments: uvloop.run(function.call(*arguments)),
}
STARTS = {
    "thread": lambda job, *arguments: job.start_sync(*arguments),
    "asyncio": lambda job, *arguments: asyncio.run(job.start(*arguments)),
    "uvloop": lambda job, *arguments: uvloop.run(job.start(*arguments)),
}
FULL = problem_response(NotAccepted("Full.", retry_after_s=999))


@pytest.fixture(autouse=True)
def endings(monkeypatch):
    """Count how first attempts end. No time limit changes their path on a slow machine."""
    monkeypatch.setattr(first_attempts, "_WAIT_S", 600)
    monkeypatch.setattr(first_attempts, "_WAIT_SHARE", 0.9)
    monkeypatch.setattr(transport, "_SILENT_S", 600)
    monkeypatch.setattr(plain_client, "_KEEP_ALIVE_S", 600)
    return count_endings(monkeypatch)


def bank():
    b = refusing_bank()

    @b.app.job(reuse="same")
    def greet(name: str) -> str:
        return f"Hello, {name}"

    b.greet = greet
    return b


class Scripted(Watched):
    """Records requests. The ASGI applications of its `script` answer the next ones."""

    async def __call__(self, scope, receive, send):
        self.requests.append(scope)
        self.instead = self.script.pop(0) if self.script else None
        await super().__call__(scope, receive, send)

    async def hang(self, *request):
        await until(lambda: self.is_released)
        await Edge.__call__(self, *request)


@contextmanager
def served(tls=None):
    """Yield the edge of a node with Ada's account, which has two `urls`."""

    @asynccontextmanager
    async def serve():
        b = bank()
        async with b.app.open(SharedMemory().engine()) as node:
            edge = Scripted(node)
            edge.bank, edge.paths, edge.requests, edge.script, edge.is_released = b, [], [], [], False
            await b.register.call("ada")
            async with (
                serving_application(edge, port=0, tls=tls) as one,
                serving_application(edge, port=0, tls=tls) as other,
            ):
                edge.urls = one, other
                yield edge
                edge.is_released = True

    with closing(BackgroundLoop(serve, name="server")) as thread:
        yield thread.resource()


@contextmanager
def connected(edge, **options):
    """Yield a client that has an open connection."""
    b = bank()
    with b.app.connect(edge.urls[0], **options) as b.connection:
        b.account.call_sync("ada")
        edge.requests.clear()
        yield b


@pytest.fixture
def edge():
    with served() as edge:
        yield edge


@pytest.fixture
def b(edge):
    with connected(edge) as b:
        yield b


def outcome(way, function, *arguments):
    try:
        return WAYS[way](function, *arguments)
    except Refuse as refusal:
        return refusal.code, refusal.detail, refusal.status
    except RopewalkError as error:
        return type(error), str(error)


def header(request, name):
    return dict(request["headers"]).get(name.encode(), b"").decode()


def right_and_wrong_calls(way):
    """Return the outcomes of calls to a new node, and their requests without the values that vary."""
    with served() as edge, connected(edge, headers={"X-Share": "100%s", "user-agent": "shop"}) as b:

        @b.app.query
        def newer() -> None: ...

        _, token = b.register.call_with_token_sync("ben")
        keyed = b.register.using(key=' "quoted" \\ %s')
        calls = [
            (keyed, "zoë"),
            (keyed, "zoë"),
            (keyed, "eve"),
            (b.register.using(key="schlüssel", priority=Priority.BULK, deadline_s=200), "cy"),
            (b.register, "ada"),
            (b.account, "zoë"),
            (b.account, "eve"),
            (b.account.using(level=AtLeast(token)), "ben"),
            (b.account.using(level=Stale(5.5)), "ada"),
            (b.ranking, "", "no cursor"),
            (b.pay, "ada", "ben", Decimal(99)),
            (b.crash, "ada"),
            (newer,),
            (b.refuse, "slow_down", 429),
            (b.refuse, "internal_error", 499),
            (b.refuse, "large", 400, "." * 500_000),
            (b.ranking,),
        ]
        outcomes = [outcome(way, *each) for each in calls]
        outcomes.append(len(outcome(way, b.rename, "ben", 200_000)))
        later = b.greet.using(key="once", after=timedelta(days=1))
        outcomes.append(STARTS[way](later, "Ada").id == STARTS[way](later, "Ada").id)
        compressing = GZipMiddleware(Response(b'{"reply":"packed"}'), minimum_size=1)
        scripts = [
            [FULL],
            [Response(status_code=502), FULL],
            [Response("<html>")],
            [Response(status_code=404)] * 4,
            [lambda scope, *rest: compressing({**scope, "headers": [(b"accept-encoding", b"gzip")]}, *rest)],
        ]
        for script in scripts:
            # A target that has asked for a pause gets no first attempts, so each script has a new client.
            requests = [*edge.requests]
            with connected(edge) as own:
                edge.script, edge.requests = script, requests
                outcomes.append(outcome(way, own.rename, "ada"))
        outcomes.append(outcome(way, b.refuse, "too_large", 400, "." * 2**23))
    varying = {b"host", b"ropewalk-deadline", b"idempotency-key", b"ropewalk-token"}
    requests = [
        (each["path"], each["query_string"], sorted((name, name in varying or x) for name, x in each["headers"]))
        for each in edge.requests
    ]
    return [repr(each).replace(edge.urls[0], "URL") for each in outcomes], requests


def test_right_and_wrong_calls_have_the_same_requests_and_answers_on_both_paths(monkeypatch, endings):
    with monkeypatch.context() as patch:
        patch.setattr(first_attempts, "_CALLS_MAX", 0)
        expected = right_and_wrong_calls("thread")
    assert not endings
    for way in WAYS:
        assert right_and_wrong_calls(way) == expected
        assert endings.total() == len(expected[0]) + 2
        assert endings["finish"] > endings["resume"] > 0
        endings.clear()
    # With no wait, a blocking call never reads its answer. An async call still reads once, and may find it.
    monkeypatch.setattr(first_attempts, "_WAIT_S", 0)
    assert right_and_wrong_calls("thread") == expected
    assert {*endings} == {"resume"}


@pytest.mark.parametrize("recovers", [True, False])
def test_a_lost_response_is_repeated_with_its_key_and_never_counts_as_not_accepted(edge, b, endings, recovers):
    edge.script = [edge.lose_response] if recovers else [edge.lose_response, FULL]
    result = outcome("thread", b.pay, "ada", "ada", Decimal(1), 3_600)
    assert isinstance(result, str) if recovers else result[0] is OutcomeUnknown
    assert (edge.bank.account.call_sync("ada").balance, endings) == (9, {"resume": 1})


@pytest.mark.parametrize("trouble", ["none", "refusal", "lost", "slow", "full", "foreign"])
@pytest.mark.parametrize("name", ["account", "rename"])
def test_a_repeated_call_has_the_request_and_the_outcome_of_an_ordinary_one(
    monkeypatch, edge, endings, trouble, name
):
    async def slowly(*request):
        await until(lambda: endings["resume"])
        await Edge.__call__(edge, *request)

    def read(*, repeats):
        monkeypatch.setattr(first_attempts, "_REPEATS_MAX", repeats)
        with connected(edge, api_key="secret") as b:
            function = getattr(b, name)
            for _ in range(2):
                endings.clear()
                while not endings["finish"]:
                    function.call_sync("ada")
            edge.requests, edge.script = [], [*scripts.get(trouble, ())]
            endings.clear()
            built, request_of = [], first_attempts.request_of
            with monkeypatch.context() as patch:
                patch.setattr(first_attempts, "request_of", lambda *a, **k: built.append(a) or request_of(*a, **k))
                result = outcome("thread", function, "nobody" if trouble == "refusal" else "ada")
        assert bool(built) == (not repeats)
        ended = {*endings}
        endings.clear()
        assert len({dict(each["headers"]).get(b"idempotency-key") for each in edge.requests}) == 1
        varying = b"ropewalk-deadline", b"idempotency-key"
        requests = [[(name, name in varying or x) for name, x in each["headers"]] for each in edge.requests]
        return re.sub("[0-9a-f]{32}", "random", repr(result)), requests, ended

    scripts = {"lost": [edge.lose_response], "slow": [slowly], "full": [FULL], "foreign": [Response("<html>")]}
    if trouble == "slow":
        monkeypatch.setattr(first_attempts, "_WAIT_S", 0.2)
    assert read(repeats=16) == read(repeats=0)


def test_repeated_reads_have_their_own_arguments_options_and_tokens(edge, b):
    for name in map(str, range(20)):
        _, written = b.register.call_with_token_sync(name)
        account, token = b.account.call_with_token_sync(name)
        assert account.id == name
        assert token.at("bank/0") >= written.at("bank/0") > 0
    b.account.using(deadline_s=200).call_sync("ada")
    assert float(header(edge.requests[-1], "ropewalk-deadline")) > 100
    b.account.using(level=Stale(5)).call_sync("ada")
    assert b"stale" in edge.requests[-1]["query_string"]


@pytest.mark.parametrize("way", ["call_sync", "call"])
def test_repeated_commands_have_their_own_keys_and_priorities(edge, b, way):
    def send(command, name):
        sent = getattr(command, way)(name)
        return asyncio.run(sent) if way == "call" else sent

    for number in range(10):
        send(b.register, f"generated {number}")
        send(b.register.using(key=f"own {number}"), f"own {number}")
        assert header(edge.requests[-1], "idempotency-key") == f'"own {number}"'
    assert len({header(each, "idempotency-key") for each in edge.requests}) == 20
    send(b.register.using(priority=Priority.BULK), "last")
    assert header(edge.requests[-1], "ropewalk-priority") == "bulk"


def test_a_start_takes_the_short_path_and_keeps_its_key(edge, b, endings):
    assert b.greet.call_sync("Ada") == "Hello, Ada"
    assert endings == {"finish": 1}
    edge.script, edge.requests = [edge.lose_response], []
    b.greet.start_sync("Ben")
    first, second = (header(each, "idempotency-key") for each in edge.requests)
    assert first == second != ""


def test_a_server_that_has_closed_the_connection_has_accepted_nothing():
    with ExitStack() as stack:
        with served() as edge:
            b = stack.enter_context(connected(edge))
        with pytest.raises(NotAccepted):
            b.rename.using(deadline_s=1).call_sync("ada")


@pytest.mark.parametrize("share", [0.25, 1.1])
def test_a_silent_server_leaves_a_write_unknown_even_if_the_caller_wakes_too_late(edge, monkeypatch, share):
    monkeypatch.setattr(first_attempts, "_WAIT_SHARE", share)
    with connected(edge) as one, connected(edge) as two, connected(edge) as three:
        edge.script = [edge.hang] * 50
        calls = one.rename, two.greet, three.account
        errors = [outcome("thread", each.using(deadline_s=0.1), "ada")[0] for each in calls]
    assert errors == [OutcomeUnknown, OutcomeUnknown, NotAccepted]


@pytest.mark.parametrize("way", ["thread", "asyncio"])
def test_a_slow_answer_still_counts_after_its_attempt_was_taken_over_and_hedged(edge, b, monkeypatch, way):
    async def release_the_first(*request):
        edge.is_released = True
        await FULL(*request)

    monkeypatch.setattr(first_attempts, "_WAIT_S", 0.01)
    monkeypatch.setattr(transport, "_SILENT_S", 0.05)
    edge.script = [edge.hang, *[release_the_first] * 20]
    assert WAYS[way](b.register, "ben").id == "ben"


def test_a_call_passes_a_frozen_node(edge, monkeypatch, endings):
    async def freeze_one(scope, *rest):
        is_frozen = header(scope, "host") == header(edge.requests[0], "host")
        await (edge.hang(scope, *rest) if is_frozen else Edge.__call__(edge, scope, *rest))

    async def learn_the_leader():
        await asyncio.gather(b.account.call("ada"), b.account.call("ada"))

    monkeypatch.setattr("ropewalk.app.node.client.call_batcher.TARGET_SILENT_S", 600)
    b = bank()
    with b.app.connect(*edge.urls):
        asyncio.run(learn_the_leader())
        monkeypatch.setattr(first_attempts, "_WAIT_S", 0.01)
        monkeypatch.setattr("ropewalk.app.node.client.remote.TARGET_SILENT_S", 0.05)
        edge.script = [freeze_one] * 9
        assert b.register.call_sync("ben").id == "ben"
    assert endings == {"resume": 1}


def test_an_interrupted_call_leaves_its_answer_to_no_other(edge, b):
    async def interrupt(*request):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        await edge.hang(*request)

    async def cancel():
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(b.account.call("ada"))
            await until(lambda: not edge.script)
            task.cancel()

    with ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.default_int_handler))
        edge.script = [interrupt]
        with pytest.raises(KeyboardInterrupt):
            b.account.call_sync("ada")
    assert b.register.call_sync("ben").id == "ben"
    edge.script = [edge.hang]
    asyncio.run(cancel())
    edge.is_released = True
    assert b.account.call_sync("ben").id == "ben"


def test_closing_ends_a_call_that_waits(edge, b, monkeypatch):
    monkeypatch.setattr(first_attempts, "_WAIT_S", 0.1)
    edge.script = [edge.hang]
    with ThreadPoolExecutor() as threads:
        call = threads.submit(b.rename.call_sync, "ada")
        until_sync(lambda: edge.requests)
        b.connection.close()
    with pytest.raises(OutcomeUnknown, match="closed"):
        call.result()


def test_a_failing_command_among_good_calls_opens_no_breaker(b, endings):
    rounds = BREAKER_CALLS_LEAST + 2
    for _ in range(rounds):
        assert b.account.call_sync("ada") == b.account.call_sync("ada")
        assert outcome("thread", b.crash, "ada")[0] is Failed
    assert endings == {"finish": 2 * rounds, "resume": rounds}


def test_threads_and_loops_get_their_own_answers_over_few_connections(edge, b, endings):
    def register(number):
        return [*WAYS.values()][number % 3](b.register, str(number)).id

    for first in range(0, 150, 15):
        with ThreadPoolExecutor(12) as threads:
            assert [*threads.map(register, range(first, first + 15))] == [*map(str, range(first, first + 15))]
    assert endings["finish"]
    assert len({each["client"] for each in edge.requests}) <= 12


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_has_its_own_connection(edge, b):
    b.account.call_sync("ada")
    assert in_fork(lambda: [b.account.call_sync("ada") for _ in range(2)]) == 0
    b.account.call_sync("ada")
    parent, child, child_again, parent_again = (each["client"] for each in edge.requests)
    assert parent == parent_again != child == child_again


GREENLETS = """
import sys
from ropewalk.app.node.client import first_attempts
from tests.app.bank import bank
import gevent.monkey
gevent.monkey.patch_all()
first_attempts._WAIT_S, first_attempts._WAIT_SHARE = 600, 1.1
b = bank()
with b.app.connect(sys.argv[1]):
    b.ranking.call_sync()
    calls = [gevent.spawn(b.account.call_sync, "ada"), gevent.spawn(b.register.call_sync, "ben")]
    print(*[each.get().id for each in calls])
"""


def test_a_greenlet_that_waits_lets_others_run(edge):
    async def hold_until_the_command(scope, *rest):
        await until(lambda: scope["path"] != "/queries/account" or "/commands/register" in edge.paths)
        await Edge.__call__(edge, scope, *rest)

    edge.script = [hold_until_the_command] * 20
    assert subprocess.check_output([sys.executable, "-c", GREENLETS, edge.urls[0]], cwd=ROOT) == b"ada ben\n"


@pytest.mark.parametrize(("wait_s", "ending"), [(600, "finish"), (0, "resume")])
def test_a_traced_call_has_one_client_span(edge, b, monkeypatch, endings, wait_s, ending):
    monkeypatch.setattr(first_attempts, "_WAIT_S", wait_s)
    spans = collected()
    with TRACER.start_as_current_span("view") as view:
        b.account.call_sync("ada")
    [span] = [each for each in spans.get_finished_spans() if each.parent == view.get_span_context()]
    assert f"{span.context.span_id:016x}" in header(edge.requests[0], "traceparent")
    assert (span.attributes["http.response.status_code"], endings) == (200, {ending: 1})


def test_each_call_over_tls_has_its_callers_credential(tmp_path, endings):
    c, key, threads = credits(), ContextVar("key"), []

    def current_key():
        threads.append(threading.current_thread())
        return key.get()

    async def main():
        async with secured(credits().app.service(), tmp_path, SharedMemory().engine()) as site:
            headers = {name: await site.key(name, "client") for name in ("ada", "bob")}
            async with c.app.connect(site.url, api_key=current_key, ca=tmp_path / "ca.pem"):
                for name in "ada", "bob", "ada":
                    key.set(headers[name]["authorization"].split()[1])
                    assert (await c.me.call()).name == (await asyncio.to_thread(c.me.call_sync)).name == f"key:{name}"
            # The function may block, so it never runs on its caller's loop.
            assert threading.current_thread() not in threads
            assert len({*threads}) == 1
            for own, name in ({}, "key:ada"), (headers["bob"], "key:bob"):
                async with c.app.connect(site.url, api_key=key.get(), headers=own, ca=tmp_path / "ca.pem"):
                    assert [(await c.me.call()).name for _ in range(2)] == [name] * 2
                    with pytest.raises(Refuse) as refused:
                        await c.close.call()
                    assert refused.value.code == "may_not"
            assert endings == {"finish": 4}
            for url, advice in (site.url, "not trusted"), (site.url.replace("https", "http"), "uses TLS"):
                async with c.app.connect(url):
                    with pytest.raises(Rejected, match=advice):
                        await c.me.call()

    asyncio.run(main())


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
def test_large_bodies_pass_through_tls_whichever_loop_the_background_thread_has(tmp_path, monkeypatch, new_loop):
    monkeypatch.setattr(asyncio.events, "new_event_loop", new_loop)
    b = refusing_bank()

    async def main():
        async with (
            secured(refusing_bank().app.service(), tmp_path, SharedMemory().engine()) as site,
            b.app.connect(site.url, headers=site.admin, ca=tmp_path / "ca.pem"),
        ):
            await b.register.call("ada")
            assert (await b.rename.call("ada", 200_000)).count(".") == 200_000
            assert (await asyncio.to_thread(outcome, "thread", b.refuse, "big", 400, "." * 500_000))[0] == "big"

    asyncio.run(main())


@pytest.mark.parametrize("way", WAYS)
def test_a_load_balancers_cookie_is_returned_over_tls_until_it_expires(tmp_path, endings, way):
    def setting(cookie):
        async def answer(scope, receive, send):
            async def with_cookie(message):
                await send({**message, "headers": [*message.get("headers", ()), (b"Set-Cookie", cookie)]})

            await Edge.__call__(edge, {**scope, AT_ONCE: None}, receive, with_cookie)

        return answer

    access_folder(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node/tls.pem")
    with served(tls) as edge, connected(edge, ca=tmp_path / "ca.pem") as b:
        edge.script += [setting(b"pool=blue"), None, setting(b"pool=green"), setting(b"pool=; Max-Age=0")]
        for _ in range(5):
            assert WAYS[way](b.account, "ada").id == "ada"
        assert [header(each, "cookie") for each in edge.requests] == ["", "pool=blue", "pool=blue", "pool=green", ""]
        assert endings["finish"] == 1
