"""A query that goes as a frame has the checks and the outcome of a request, and a proxy gets few frames or none."""

import asyncio
import subprocess
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass

import pytest

from ropewalk import App, Refuse, open_engine, open_node
from ropewalk.app.callables.registry import APP_CODE
from ropewalk.app.node.client import first_attempts
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.host.ports import claim_ports
from ropewalk.http import application
from ropewalk.http.clients import frame_sender, plain_client, transport
from ropewalk.http.frames import ANSWER_HEAD, ARGUMENT_BYTES_MAX, EMPTY_LINE, MARK, QUERY_HEAD
from ropewalk.http.problems import bad_request
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.protocol.direct_commands import DirectCommands
from ropewalk.http.server import serving_application
from ropewalk.net.http_client.connection import HttpConnection
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured
from tests.http.test_connections import connected
from tests.http.test_direct_commands import Counted
from tests.http.test_direct_queries import post
from tests.http.test_real_proxies import is_up
from tests.waiting import until_sync

pytestmark = pytest.mark.anyio

ASKING = "Connection: ropewalk-frames"


@dataclass
class Note:
    id: str
    text: str


def notebook():
    app = App("notebook")
    notes = app.table(Note)
    app.runs = Counter()

    @app.command
    def write(id: str, text: str) -> None:
        notes.put(Note(id, text))

    @app.query(owner={"author": "id"})
    def read(id: str, times: int = 1) -> str:
        app.runs[id] += 1
        if times < 0:
            raise Refuse("negative", "Use a positive number.", 400)
        return notes[id].text * (times * times // times)

    app.write, app.read = write, read
    return app


@pytest.fixture(autouse=True)
def frames(monkeypatch):
    """Count the frames that are `sent` and `received`. No time limit changes a call's path."""
    counts = Counter()

    def counted(owner, name, event):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: counts.update([event]) or original(*arguments))

    counted(frame_sender, "_AnswerParser", "sent")
    counted(DirectCommands, "add_frame", "received")
    monkeypatch.setattr(first_attempts, "_WAIT_S", 600)
    monkeypatch.setattr(transport, "_SILENT_S", 600)
    monkeypatch.setattr(plain_client, "_KEEP_ALIVE_S", 600)
    monkeypatch.setattr("ropewalk.http.protocol.direct_queries.SLOW_NS", 10**12)
    # Another test may have turned tracing on, and traced requests get no frames.
    monkeypatch.setattr(application, "traces_all", lambda: False)
    monkeypatch.setattr(application, "is_tracing", lambda: False)
    return counts


@asynccontextmanager
async def served(engine, **options):
    app = notebook()
    async with open_node(app.service(), engine) as node:
        edge = Counted(node)
        routes = edge.direct_routes
        async with serving_application(edge, port=0, direct_routes=routes, **options) as edge.url:
            edge.app, edge.node, edge.routes, edge.port = app, node, routes, int(edge.url.rpartition(":")[2])
            yield edge


@pytest.fixture
async def edge(tmp_path):
    async with served(open_engine(f"sqlite:{tmp_path}")) as edge:
        yield edge


@contextmanager
def client_of(url, **options):
    app = notebook()
    with app.connect(url, **options) as connection:
        connection.local_reader = None
        yield app


def outcome(app, *arguments):
    try:
        return app.read.call_sync(*arguments)
    except RopewalkError as error:
        return type(error), str(error)


def until_framed(app, frames, id="ada"):
    before = frames["received"]
    until_sync(lambda: app.read.call_sync(id) and frames["received"] > before, every_s=0)


def frame(handle, arguments, length=None, end=EMPTY_LINE):
    return QUERY_HEAD.pack(MARK, handle, len(arguments) if length is None else length, end) + arguments


async def handle_on(client):
    await client.ask(post("-", '{"id": "ada", "text": "hi"}').replace(b"queries/-", b"commands/write"))
    return (await client.ask(post("read", '{"id": "ada"}', ASKING))).headers["ropewalk-frames"].encode()


async def result_on(client):
    mark, token_bytes, result_bytes = ANSWER_HEAD.unpack(await client.reader.readexactly(ANSWER_HEAD.size))
    assert mark == MARK
    return (await client.reader.readexactly(token_bytes + result_bytes))[token_bytes:]


@pytest.mark.parametrize("is_awaited", [True, False])
async def test_frames_have_the_outcomes_of_requests_and_run_once(edge, frames, monkeypatch, is_awaited):
    calls = ("ada",), ("zoë", 3), ("nobody",), ("ada", 0), ("ada", -1), ("ada", 7_000), ("ada", 300_000), ("ada", 2)

    def outcomes(*, is_framed):
        with client_of(edge.url) as app:
            app.write.call_sync("ada", "hi")
            app.write.call_sync("zoë", '"ß"\0')
            if is_framed:
                until_framed(app, frames)
            if is_framed and not is_awaited:
                # The background thread then reads the answer.
                monkeypatch.setattr(HttpConnection, "wait_sync", lambda *_: None)
            edge.app.runs.clear()
            frames.clear()
            return [outcome(app, *each) for each in (*calls, ("x" * ARGUMENT_BYTES_MAX,))], {**edge.app.runs}

    with monkeypatch.context() as patch:
        patch.setattr(frame_sender.FrameSender, "send", lambda *_: False)
        expected = await asyncio.to_thread(outcomes, is_framed=False)
    assert not frames
    assert await asyncio.to_thread(outcomes, is_framed=True) == expected
    assert frames == {"sent": len(calls), "received": len(calls)}


@pytest.mark.parametrize("is_follower", [False, True])
async def test_a_frame_sees_each_acknowledged_command_and_counts_in_the_metrics(tmp_path, frames, is_follower):
    def write_and_read(url):
        with client_of(url) as app:
            for text in map(str, range(30)):
                _, written = app.write.call_with_token_sync("ada", text)
                result, token = app.read.call_with_token_sync("ada")
                assert result == text
                assert token.at("notebook/0") >= written.at("notebook/0") > 0
            assert asyncio.run(app.read.call("ada")) == "29"

    shared = SharedMemory()
    async with served(shared.engine() if is_follower else open_engine(f"sqlite:{tmp_path}")) as edge:
        if is_follower:
            async with served(shared.engine()) as edge:
                await asyncio.to_thread(write_and_read, edge.url)
        else:
            await asyncio.to_thread(write_and_read, edge.url)
        assert APP_CODE.of(edge.node.service).meters.of("query", "read").counts().returned == 31
    assert frames["received"] >= 28


async def test_a_frame_is_traced_when_a_sample_is_due(edge):
    async with connected(edge.port) as client:
        handle = await handle_on(client)
        for route in edge.routes:
            route.samples = type("Due", (), {"is_due": True})
        answer = await client.ask(frame(handle, b'{"id": "ada", "times": 2}'))
        assert (answer.body[:17], edge.calls) == (b'{"answer":"hihi",', 1)


async def test_a_frame_over_tls_has_its_callers_rights_until_the_key_is_revoked(tmp_path, frames):
    async with secured(notebook().service(), tmp_path / "access", open_engine(f"sqlite:{tmp_path / 'data'}")) as site:
        for name in "ada", "ben":
            await site.http.post("/commands/write", json={"id": name, "text": name}, headers=site.admin)
        key = await site.key("ada", "client", only={"author": "ada"})
        with client_of(site.url, headers=key, ca=site.folder / "ca.pem") as app:
            await asyncio.to_thread(until_framed, app, frames)
            frames.clear()
            with pytest.raises(Refuse, match="limited to"):
                await asyncio.to_thread(app.read.call_sync, "ben")
            await site.http.post("/access/callers/key:ada/revoke", headers=site.admin)
            with pytest.raises(Rejected, match="revoked"):
                await asyncio.to_thread(app.read.call_sync, "ada")
            assert frames["received"] == 2


async def test_only_a_query_that_has_succeeded_gets_a_handle_and_their_number_is_bounded(edge):
    async with connected(edge.port) as client:
        await handle_on(client)
        without = [
            post("read", '{"id": "ada"}'),
            post("read", '{"id": "nobody"}', ASKING),
            post("read?level=stale", '{"id": "ada"}', ASKING),
            post("-", '{"id": "ada", "text": "hi"}', ASKING).replace(b"queries/-", b"commands/write"),
        ]
        for each in without:
            assert "ropewalk-frames" not in (await client.ask(each)).headers
        large = post("read", '{"id": "ada"}', f"{ASKING}\r\nX: {'.' * 7_000}")
        offers = [(await client.ask(large)).headers.get("ropewalk-frames") for _ in range(12)]
        assert (len({*offers[:8]} - {None}), offers[9:]) == (8, [None] * 3)


async def test_a_frame_may_arrive_in_pieces_and_between_requests(edge):
    async with connected(edge.port) as client:
        handle = await handle_on(client)
        for byte in frame(handle, b'{"id": "ada"}'):
            client.writer.write(bytes([byte]))
            for _ in range(3):
                await asyncio.sleep(0)
        assert await result_on(client) == b'"hi"'
        assert (await client.ask()).status == 200
        client.writer.write(frame(handle, b'{"id": "ada", "times": 3}'))
        assert await result_on(client) == b'"hihihi"'
        assert (await client.ask(frame(handle, b'{"id": 1}'))).status == 422


@pytest.mark.parametrize("mistake", ["foreign", "end", "large", "pipelined"])
async def test_an_invalid_frame_is_refused_and_runs_nothing(edge, mistake):
    async with connected(edge.port) as client, connected(edge.port) as other:
        handle, arguments = await handle_on(client), b'{"id": "ada"}'
        frames = {
            "foreign": frame(await handle_on(other), arguments),
            "end": frame(handle, arguments, end=b"...."),
            "large": frame(handle, arguments, ARGUMENT_BYTES_MAX + 1),
            "pipelined": frame(handle, arguments) * 2,
        }
        edge.app.runs.clear()
        assert "neither an HTTP request" in (await client.ask(frames[mistake])).detail
        assert await client.ends()
        assert not edge.app.runs


async def test_half_a_frame_times_out():
    bounds = ConnectionBounds(request_s=0.2)
    async with served(open_engine("memory:"), bounds=bounds) as edge, connected(edge.port) as client:
        assert (await client.ask(frame(await handle_on(client), b"{", 20))).status == 408


async def test_frames_go_on_after_the_server_has_closed_their_connections(edge, frames, monkeypatch):
    def close_instead(_, request):
        request.responder.respond(500, b"")

    with client_of(edge.url) as app:
        await app.write.call("ada", "hi")
        for _ in range(5):
            await asyncio.to_thread(until_framed, app, frames)
            with monkeypatch.context() as patch:
                patch.setattr(DirectCommands, "add_frame", close_instead)
                assert await asyncio.to_thread(app.read.call_sync, "ada") == "hi"


async def test_a_server_that_shuts_down_still_answers_a_frame(edge, frames, monkeypatch):
    def shut_down_first(_, request):
        request.responder.shutdown()
        request.responder.decline(request)

    with client_of(edge.url) as app:
        await app.write.call("ada", "hi")
        await asyncio.to_thread(until_framed, app, frames)
        monkeypatch.setattr(DirectCommands, "add_frame", shut_down_first)
        edge.app.runs.clear()
        assert await asyncio.to_thread(app.read.call_sync, "ada") == "hi"
        assert edge.app.runs == {"ada": 1}


@pytest.mark.parametrize("is_ropewalks", [False, True])
async def test_a_proxy_that_refuses_frames_gets_three(edge, frames, monkeypatch, is_ropewalks):
    def refuse(_, request):
        if is_ropewalks:
            request.responder.cycle.response_complete = True
            request.responder.refuse(bad_request("This is not an HTTP request."))
        else:
            request.responder.respond(400, b"content-length: 3\r\n\r\nBad")

    monkeypatch.setattr(DirectCommands, "add_frame", refuse)
    with client_of(edge.url) as app:
        await app.write.call("ada", "hi")
        assert {await asyncio.to_thread(app.read.call_sync, "ada") for _ in range(30)} == {"hi"}
    assert frames == {"sent": 3}


@pytest.mark.parametrize(("passed_on", "expected"), [("''", {}), ("$http_connection", {"sent": 3})])
async def test_nginx_gets_no_frames_or_three_if_it_passes_the_offer_on(edge, tmp_path, frames, passed_on, expected):
    def read():
        with client_of(f"http://127.0.0.1:{port}") as app:
            app.write.call_sync("ada", "hi")
            return {app.read.call_sync("ada") for _ in range(30)}

    [port] = claim_ports(1)
    folders = "".join(f"{x}_temp_path {x};" for x in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {folders} "
        f"upstream node {{ server 127.0.0.1:{edge.port}; keepalive 8; }} "
        f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://node; proxy_http_version 1.1; "
        f"proxy_set_header Connection {passed_on}; proxy_set_header Host $host; }} }} }}"
    )
    with subprocess.Popen(["nginx", "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"]) as nginx:
        try:
            await asyncio.to_thread(until_sync, is_up, f"http://127.0.0.1:{port}/health")
            assert await asyncio.to_thread(read) == {"hi"}
        finally:
            nginx.kill()
    assert frames == expected
