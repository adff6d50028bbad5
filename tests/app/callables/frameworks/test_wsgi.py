"""`App.wsgi` has the routes and rules of `App.asgi`, on a server that has one thread and checks PEP 3333."""

import asyncio
import io
import threading
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from wsgiref.simple_server import make_server
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator

import pytest

from ropewalk import App
from ropewalk.app.errors import AppUsageError
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.wsgi_bridge import WsgiExchange, scope_of
from tests.cli.running import ropewalk
from tests.support import patient_httpx as httpx
from tests.support.waiting import LIMIT_S, until_sync


def site(_, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"the site"]


@contextmanager
def serving(application):
    def checked(environ, start_response):
        # The validator wants a content type even for a redirect, which PEP 3333 doesn't.
        is_redirect = environ["PATH_INFO"] == "/ops"
        return (application if is_redirect else validator(application))(environ, start_response)

    with make_server("127.0.0.1", 0, checked) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            with httpx.Client(base_url=f"http://127.0.0.1:{server.server_port}") as client:
                yield client
        finally:
            server.shutdown()


def status_of(application, **environ):
    environ = {"SCRIPT_NAME": "", "PATH_INFO": "/ops/health", "REMOTE_ADDR": "127.0.0.1", **environ}
    environ.setdefault("SERVER_PROTOCOL", "HTTP/1.1")
    setup_testing_defaults(environ)
    statuses = []
    b"".join(application(environ, lambda status, _: statuses.append(status)))
    return int(statuses[0][:3])


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return App("shop")


def test_the_console_shares_the_port_and_a_live_page_frees_the_thread(app):
    with app.open("memory:"), serving(app.wsgi(site)) as client:
        assert {client.get(path).text for path in ("/", "/opsx/health")} == {"the site"}
        assert 'href="/ops/console' in client.get("/ops", follow_redirects=True).text
        live = client.get("/ops/console/live", params={"of": "/console"}).text
        assert (live.count("event: time"), live.endswith("retry: 1000\n\n")) == (1, True)
        assert client.post("/ops/commands", json={}).status_code == 404


@pytest.mark.parametrize("path", ["/ops/health", "/ops/console", "/ops/absent"])
def test_head_has_the_headers_of_get_and_no_content(app, path):
    def ask(method):
        environ = {"SCRIPT_NAME": "", "PATH_INFO": path, "REMOTE_ADDR": "127.0.0.1", "REQUEST_METHOD": method}
        setup_testing_defaults(environ)
        started = []
        content = b"".join(application(environ, lambda status, headers: started.append((status, dict(headers)))))
        [(status, headers)] = started
        return status, headers["content-type"], bool(content)

    with app.open("memory:"):
        application = app.wsgi(site)
        status, content_type, has_content = ask("GET")
        assert has_content
        assert ask("HEAD") == (status, content_type, False)


def test_an_operator_with_a_key_retries_a_job_and_takes_a_backup(app, tmp_path, monkeypatch):
    attempts = []

    @app.job(tries=1)
    def ship() -> None:
        attempts.append(1)
        assert len(attempts) > 1

    @app.command
    def order() -> None:
        ship.enqueue()

    ropewalk("access", "init", str(tmp_path / "acc"), "--host", "127.0.0.1", "--no-tls").check_returncode()
    key = (tmp_path / "acc/admin.key").read_text().strip()
    with app.open(f"sqlite:{tmp_path}/data", access=tmp_path / "acc/node"), serving(app.wsgi(site)) as client:
        assert client.get("/ops/health", headers={"X-Forwarded-For": "192.0.2.1"}).json() == {"serves": True}
        assert client.post("/ops/backup", json={}).status_code == 401
        order.call_sync()
        until_sync(lambda: client.get("/ops/health", auth=("", key)).text.count("failed_jobs"))
        monkeypatch.setenv("ROPEWALK_API_KEY", key)
        for words in ("job", "retry", "--queue", "ship", "--state", "failed"), ("backup", str(tmp_path / "backup")):
            done = ropewalk(*words, "--url", f"{client.base_url}/ops")
            assert done.returncode == 0, done.stderr
        until_sync(lambda: len(attempts) == 2)
    ropewalk("restore", str(tmp_path / "backup"), "--engine", f"sqlite:{tmp_path}/copy").check_returncode()


def test_without_access_control_only_probes_need_no_key(app):
    mount = app.wsgi(site)
    with app.open("memory:"):
        assert status_of(mount) == status_of(mount, SCRIPT_NAME="/shop") == 200
        assert status_of(mount, REMOTE_ADDR="192.0.2.1", HTTP_HOST="shop.example.com") == 200
        assert status_of(mount, PATH_INFO="/ops/metrics", HTTP_HOST="localhost") == 403
        assert status_of(app.wsgi(site, allow=lambda _: True), PATH_INFO="/ops/console") == 401


def test_allow_runs_in_the_servers_thread_or_is_awaited(app):
    own = threading.get_ident()

    async def is_staff(request):
        return "staff" in request.headers

    with app.open("memory:"):
        for allow in is_staff, lambda request: "staff" in request.headers and threading.get_ident() == own:
            mount = app.wsgi(site, allow=allow)
            assert (status_of(mount), status_of(mount, HTTP_STAFF="1", REMOTE_ADDR="192.0.2.1")) == (403, 200)
        with pytest.raises(KeyError):
            status_of(app.wsgi(site, allow=lambda request: request.headers["staff"]))


@pytest.mark.parametrize("prefix", ["", "/", "ops", "/a b", None])
def test_an_invalid_prefix_is_refused(app, prefix):
    with pytest.raises(AppUsageError, match="Invalid prefix"):
        app.wsgi(site, prefix=prefix)


def test_a_scope_has_the_path_as_text_and_as_it_was_sent():
    environ = {"PATH_INFO": "/ops/é/b".encode().decode("latin-1"), "RAW_URI": "/ops/%C3%A9%2Fb?a=1"}
    setup_testing_defaults(environ)
    scope = scope_of(environ, "/ops")
    assert (scope["path"], scope["raw_path"]) == ("/ops/é/b", b"/ops/%C3%A9%2Fb")


@pytest.fixture
def respond():
    loop = BackgroundLoop(nullcontext, name="test")

    def respond(application, environ):
        exchange = WsgiExchange(environ, silent_stream_s=0.01)
        return exchange.response(loop.submit(lambda _: application(exchange)), lambda *_: None)

    yield respond
    loop.close()


@pytest.mark.parametrize(
    ("environ", "size", "end"),
    [
        ({"CONTENT_LENGTH": "70000"}, 70_000, "http.request"),
        ({"CONTENT_LENGTH": "100001"}, 100_000, "http.disconnect"),
        ({"wsgi.input_terminated": True}, 100_000, "http.request"),
        ({"HTTP_TRANSFER_ENCODING": "chunked"}, 0, "http.disconnect"),
        ({"CONTENT_LENGTH": ""}, 0, "http.request"),
    ],
)
def test_a_body_arrives_whole_or_ends_in_a_disconnect(respond, environ, size, end):
    async def echo(exchange):
        while (message := await exchange.receive()).get("more_body"):
            await exchange.send({"type": "http.response.body", "body": message["body"]})
        assert message["type"] == end

    assert len(b"".join(respond(echo, {"wsgi.input": io.BytesIO(bytes(100_000)), **environ}))) == size


def test_a_download_keeps_its_readers_pace_and_ends_with_it(respond):
    sent = Future()

    async def download(exchange):
        for count in range(100):
            try:
                await exchange.send({"type": "http.response.body", "body": b"part"})
            except asyncio.CancelledError:
                sent.set_result(count)
                raise

    response = respond(download, {})
    assert next(response) == b"part"
    response.close()
    assert sent.result(LIMIT_S) <= 1


def test_a_silent_event_stream_frees_the_thread(respond):
    async def stream(exchange):
        headers = [(b"content-type", b"text/event-stream")]
        await exchange.send({"type": "http.response.start", "status": 200, "headers": headers})
        await asyncio.Future()

    assert list(respond(stream, {})) == [b"retry: 1000\n\n"]


def test_a_download_that_fails_midway_raises_in_the_server(respond):
    async def download(exchange):
        await exchange.send({"type": "http.response.body", "body": b"part"})
        raise ConnectionError

    with pytest.raises(ConnectionError):
        list(respond(download, {}))
