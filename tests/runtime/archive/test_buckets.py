"""An archive tells a lasting error of S3 from an outage. A proxy before a real server gives the errors of AWS."""

import asyncio
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from uuid import uuid4

import pytest

from ropewalk import open_node
from ropewalk.errors import Rejected
from ropewalk.runtime.archive.archiver import Archiver
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.storage.transfer.buckets import open_bucket
from tests.runtime.town import Fill, town
from tests.support.object_store import object_store
from tests.support.waiting import until

REQUESTS = {
    "all": lambda _: True,
    "list": lambda request: "list-type" in request.path,
    "put": lambda request: request.command == "PUT",
    "get": lambda request: request.command == "GET" and "probe" in request.path,
    "delete": lambda request: request.command in ("POST", "DELETE"),
    "version": lambda request: "versionId" in request.path,
    "unchecked": lambda request: request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers,
}


class Proxy(BaseHTTPRequestHandler):
    def do_GET(self):
        body, headers = self.rfile.read(int(self.headers.get("content-length", 0))), []
        kind, status, code = self.server.refusal or ("", 0, "")
        if kind and REQUESTS[kind](self):
            content = f"<Error><Code>{code}</Code><Message>No.</Message></Error>".encode()
        else:
            with closing(HTTPConnection("127.0.0.1", self.server.target, timeout=60)) as connection:
                connection.request(self.command, self.path, body, dict(self.headers))
                response = connection.getresponse()
                status, headers, content = response.status, response.getheaders(), response.read()
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def do_PUT(self):
        self.do_GET()

    def do_POST(self):
        self.do_GET()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with object_store(tmp_path_factory.mktemp("s3")) as store:
        store.create_versioned("versioned")
        yield store


@pytest.fixture
def s3(store, monkeypatch):
    store.configure(monkeypatch)
    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        proxy.target, proxy.refusal, proxy.where = store.ports["s3.port"], None, f"s3://bucket/{uuid4()}"
        Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.server_port}")
        yield proxy
        proxy.shutdown()


def has_worked(folder):
    return "archived_to" in (folder / "identity.json").read_text()


@asynccontextmanager
async def started(where, folder):
    await (archiver := Archiver(where, None, None)).check(["town"], folder)
    async with open_folder(folder) as engine:
        await archiver.check_start(engine)
    async with (
        open_node(town(1), engine := SqliteEngine(folder), check=False) as node,
        archiver.running({node.name: node}, engine) as archiving,
    ):
        await node.call(Fill("a", 1))
        yield archiving


@pytest.mark.parametrize(
    ("refusal", "message"),
    [
        (("all", 301, "PermanentRedirect"), "Set AWS_REGION"),
        (("all", 400, "AuthorizationHeaderMalformed"), "Set AWS_REGION"),
        (("all", 400, "ExpiredToken"), "ExpiredToken: No"),
        (("all", 403, "RequestTimeTooSkewed"), "RequestTimeTooSkewed"),
        (("all", 404, "NoSuchBucket"), "does not exist"),
        (("put", 501, "NotImplemented"), "Can't put"),
        (("put", 400, "InvalidRequest"), "Can't put"),
        (("get", 404, "NoSuchKey"), "does not return"),
        *(((action, 403, "AccessDenied"), f"right to {action}") for action in ("list", "put", "get")),
    ],
)
def test_a_new_archive_that_cannot_work_is_refused_and_stays_empty(s3, refusal, message):
    s3.refusal, archiver = refusal, Archiver(s3.where, None, None)
    with pytest.raises(Rejected, match=message):
        asyncio.run(archiver.check(["town"]))
    s3.refusal = None
    assert asyncio.run(archiver.bucket.names("")) == []


@pytest.mark.parametrize("error", [(503, "SlowDown"), (400, "RequestTimeout")])
def test_a_node_starts_in_an_outage_only_if_its_archive_has_worked(s3, tmp_path, error):
    async def body():
        s3.refusal = "all", *error
        with pytest.raises(Rejected, match="has never had this data"):
            await started(s3.where, tmp_path).__aenter__()
        s3.refusal = None
        async with started(s3.where, tmp_path):
            await until(lambda: has_worked(tmp_path))
        s3.refusal = "all", *error
        async with started(s3.where, tmp_path):
            s3.refusal = None

    asyncio.run(body())


def test_a_stored_marker_names_the_only_archive_that_may_fail_at_a_start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    (tmp_path / ".archived").write_bytes(b"file/archive")
    asyncio.run((archiver := Archiver("file/archive", None, None)).check(["town"], tmp_path))
    asyncio.run(archiver.check_start(MemoryEngine()))
    with pytest.raises(Rejected, match="file/other"):
        asyncio.run(Archiver("file/other", None, None).check(["town"], tmp_path))


def test_a_node_whose_archive_has_worked_starts_without_its_rights_and_says_so(s3, tmp_path):
    async def body():
        s3.refusal = "unchecked", 400, "InvalidRequest"  # Object Lock
        async with started(s3.where, tmp_path):
            await until(lambda: has_worked(tmp_path))
        s3.refusal = "all", 403, "InvalidAccessKeyId"
        with pytest.raises(Rejected, match="refuses these credentials"):
            await started(f"{s3.where}-other", tmp_path).__aenter__()
        async with started(s3.where, tmp_path) as archiving:
            await until(lambda: "can't be written" in " ".join(archiving.warnings()))
            s3.refusal = None
            await until(lambda: not archiving.warnings())

    asyncio.run(body())


@pytest.mark.parametrize(
    ("bucket", "refusal", "message"),
    [
        ("bucket", ("delete", 403, "AccessDenied"), "right to delete"),
        ("versioned", None, "as versions"),
        ("versioned", ("version", 403, "AccessDenied"), "as versions"),
    ],
)
def test_a_bucket_that_would_keep_expired_data_is_reported_from_the_start(s3, tmp_path, bucket, refusal, message):
    async def body():
        s3.refusal = refusal
        async with started(s3.where.replace("bucket", bucket), tmp_path) as archiving:
            await until(lambda: "keeps expired" in str(archiving.warnings()))
            assert message in str(archiving.warnings())

    asyncio.run(body())


@pytest.mark.parametrize("where", ["s3://bucket/plain", "s3://versioned/accepted?versioned=ok"])
@pytest.mark.usefixtures("s3")
def test_absent_or_accepted_versions_are_not_reported(where):
    asyncio.run((archiver := Archiver(where, None, None)).check(["town"]))
    assert not asyncio.run(archiver.bucket.keeps_deleted("probe"))


def test_missing_ca_certificates_are_named(s3, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    with pytest.raises(Rejected, match="no CA certificates"):
        open_bucket(s3.where)
