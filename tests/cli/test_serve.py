"""`ropewalk serve` as an operator meets it: started, asked, stopped, and refused with a sentence to act on."""

import json
import os
import socket
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue
from threading import Thread

import pytest
from click.testing import CliRunner
from opentelemetry.proto.logs.v1.logs_pb2 import LogsData
from opentelemetry.proto.metrics.v1.metrics_pb2 import MetricsData
from opentelemetry.proto.trace.v1.trace_pb2 import Status, TracesData

from ropewalk.cli.main import main
from tests.cli.running import ROOT, ropewalk, running
from tests.support import patient_httpx as httpx

SERVICE = "tests.cli.served:SERVICE"


def test_a_served_service_answers_stops_with_0_and_finds_its_state_again(tmp_path: Path) -> None:
    engine = f"sqlite:{tmp_path}"
    with running("serve", SERVICE, "--engine", engine) as first:
        assert first.started["service"] == "counters"
        assert first.started["event"] == "started"
        done = httpx.post(f"{first.url}/commands/Add", json={"counter": "a", "amount": 3}).json()
        second = ropewalk("serve", SERVICE, "--engine", engine, "--port", "0")
        assert second.returncode == 1
        assert "Traceback" not in second.stderr
        assert str(tmp_path) in second.stderr
        assert first.stop() == 0
    with running("serve", SERVICE, "--engine", engine) as again:
        headers = {"Ropewalk-Token": done["token"]}
        assert httpx.get(f"{again.url}/state/a", headers=headers).json()["value"] == 3
        port = again.url.rpartition(":")[2]
        folder = tmp_path / "not made"
        taken = ropewalk("serve", SERVICE, "--port", port, "--engine", f"sqlite:{folder}")
        assert taken.returncode == 1
        assert f"Can't listen on 127.0.0.1, port {port}" in taken.stderr
        assert "Traceback" not in taken.stderr
        assert not folder.exists()


@pytest.mark.parametrize(
    ("words", "code", "told"),
    [
        (["no_such_module:service"], 1, "no module 'no_such_module'"),
        (
            ["tests.cli.served:nothing"],
            1,
            "tests.cli.served has no 'nothing'. Its services: tests.cli.served:SERVICE",
        ),
        (
            ["tests.cli.served:counters"],
            1,
            "'counters' in tests.cli.served is not a ropewalk.Service, but of type function",
        ),
        (["tests.cli.running:service"], 1, "tests.cli.running has no 'service'. It has no ropewalk.Service"),
        (["counters"], 2, "MODULE:SERVICE"),
        ([":seats"], 2, "MODULE:SERVICE"),
        (["tests/cli/served.py:SERVICE"], 2, "Use tests.cli.served:SERVICE."),
        (["./tests/cli/served:SERVICE"], 2, "Use tests.cli.served:SERVICE."),
        ([".served:SERVICE"], 2, "Use served:SERVICE."),
        ([SERVICE, "--port", "0", "--engine", "floppy:a"], 1, "Unknown engine 'floppy:a'"),
    ],
)
def test_what_can_not_be_served_is_told_in_a_sentence(words: list[str], code: int, told: str) -> None:
    done = ropewalk("serve", *words)
    assert done.returncode == code
    assert told in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("name", ["library.py", "library"])
@pytest.mark.parametrize(
    "command",
    [
        "serve {}",
        "serve other:app {} --nodes 3 --port 0",
        "prove {}",
        "work {}",
        "schema check {}",
        "split {} --folder data --partitions 2",
    ],
)
def test_a_file_or_a_bare_module_is_answered_with_what_to_type(
    command: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("library.py").write_text("from ropewalk import App\nbooks = App('library')\n")
    Path("data").mkdir()
    result = CliRunner().invoke(main, command.format(name).split())
    assert (result.exit_code, "Use library:books." in result.output) == (2, True), result.output
    assert sorted(os.listdir()) == ["data", "library.py"]


@pytest.mark.parametrize(
    ("source", "told"),
    [
        ("\ndef apply(:\n    pass\n", "line 2: invalid syntax\n  def apply(:"),
        ("\nimport no_such_module\n", "line 2: No module named 'no_such_module'"),
        ("from ropewalk import Nothing\n", "line 1: cannot import name 'Nothing' from 'ropewalk'"),
        (
            "from ropewalk import Service\nseats = Service.keyed('my seats', commands=str, value=str, apply=print)\n",
            "line 2: Invalid service name 'my seats'",
        ),
    ],
)
def test_a_file_that_is_wrong_is_told_with_its_line(source: str, told: str, tmp_path: Path) -> None:
    (tmp_path / "wrong.py").write_text(source)
    (tmp_path / "seats.py").write_text("import wrong\n")
    for name in ("wrong:seats", "seats:seats"):
        command = [sys.executable, "-m", "ropewalk", "serve", name]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode == 2
        assert f"{tmp_path}/wrong.py, {told}" in done.stderr
        assert "Traceback" not in done.stderr


def test_a_start_tells_a_folder_that_is_new_from_one_that_goes_on(tmp_path: Path) -> None:
    def lines(engine: str) -> tuple[str, str]:
        command = [sys.executable, "-m", "ropewalk", "serve", SERVICE, "--engine", engine, "--port", "0"]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as serving:
            assert serving.stdout is not None
            first = serving.stdout.readline()
            serving.terminate()
            return first.strip().partition("data in ")[2], serving.stdout.read().splitlines()[-1]

    engine, saved = f"sqlite:{tmp_path}/data", "Stopping: answering accepted requests, and saving the state."
    assert lines(engine) == (f"{engine} (new)", saved)
    assert lines(engine) == (f"{engine} (existing)", saved)
    told = "Stopping: answering accepted requests. The state was in memory and is lost."
    assert lines("memory:") == ("memory: (lost on exit)", told)


@pytest.mark.parametrize(
    "command",
    [f"serve {SERVICE}", f"serve {SERVICE} --nodes 3", "up coordination", "edge URL", "proxy URL", "route URL"],
)
def test_a_start_that_others_could_reach_is_refused_before_it_stores_anything(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(main, [*command.split(), "--host", "0.0.0.0", "--port", "0"])
    assert (done.exit_code, "ropewalk access init" in done.output, "--no-access" in done.output) == (1, True, True)
    assert not [*tmp_path.iterdir()]


def test_data_is_kept_without_an_engine_in_whichever_order_the_services_are_named(tmp_path: Path) -> None:
    names = [SERVICE, "tests.coordination.rooms:ROOMS"]
    for total, order in ((3, names), (6, names[::-1])):
        command = [sys.executable, "-m", "ropewalk", "serve", *order, "--port", "0", "--json"]
        environment = os.environ | {"PYTHONPATH": str(ROOT)}
        with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as serving:
            try:
                assert serving.stdout is not None
                node = json.loads(serving.stdout.readline())["url"].rpartition("/")[0]
                done = httpx.post(f"{node}/counters/commands/Add", json={"counter": "a", "amount": 3})
            finally:
                serving.kill()
        assert done.json()["reply"] == total
    assert [each.name for each in tmp_path.iterdir()] == ["counters-data"]


def test_the_time_that_idle_connections_are_kept_is_an_option() -> None:
    with running("serve", SERVICE, "--keep-alive", "1") as served:
        port = int(served.url.rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
            client.sendall(b"GET /health HTTP/1.1\r\nHost: here\r\n\r\n")
            while client.recv(65_536):
                """Until the service closes it."""


class Collector(BaseHTTPRequestHandler):
    """Takes what an OpenTelemetry exporter sends, and keeps it by its path."""

    received: Queue[tuple[str, bytes]] = Queue()

    def do_POST(self) -> None:
        self.received.put((self.path, self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Say nothing."""


def test_traces_logs_and_metrics_go_by_otlp_to_where_the_standard_variable_says() -> None:
    with HTTPServer(("127.0.0.1", 0), Collector) as collector:
        thread = Thread(target=collector.serve_forever)
        thread.start()
        environment = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{collector.server_port}",
            "OTEL_SERVICE_NAME": "till",
        }
        with running("serve", "tests.cli.served:WRONG", environment=environment) as served:
            assert httpx.post(f"{served.url}/commands/Add", json={"counter": "a", "amount": 3}).status_code == 200
            assert httpx.get(f"{served.url}/wrong").status_code == 500
            assert served.stop() == 0
        collector.shutdown()
        thread.join()
    sent = {"/v1/traces": TracesData(), "/v1/logs": LogsData(), "/v1/metrics": MetricsData()}
    while not Collector.received.empty():
        path, body = Collector.received.get()
        sent[path].MergeFromString(body)
    traces, logs, metrics = sent.values()

    for resource in (*traces.resource_spans, *logs.resource_logs, *metrics.resource_metrics):
        named = {each.key: each.value.string_value for each in resource.resource.attributes}
        assert named["service.name"] == "till"
    spans = {span.name: span for each in traces.resource_spans for scope in each.scope_spans for span in scope.spans}
    assert {"POST /commands/Add", "append", "apply", "GET /wrong"} <= set(spans)
    assert spans["GET /wrong"].status.code == Status.STATUS_CODE_ERROR
    assert spans["POST /commands/Add"].status.code == Status.STATUS_CODE_UNSET
    [record] = [record for each in logs.resource_logs for scope in each.scope_logs for record in scope.log_records]
    assert record.body.string_value == "GET /wrong"
    assert (record.trace_id, record.span_id) == (spans["GET /wrong"].trace_id, spans["GET /wrong"].span_id)
    assert "LookupError" in {each.value.string_value for each in record.attributes}
    found = {
        metric.name: metric
        for each in metrics.resource_metrics
        for scope in each.scope_metrics
        for metric in scope.metrics
    }
    [answered] = found["ropewalk_requests_answered"].sum.data_points
    assert answered.as_double == 1
    assert found["ropewalk_append_seconds"].histogram.data_points[0].count == 1


def test_the_line_for_programs_is_json_and_nothing_else() -> None:
    with running("serve", SERVICE) as served:
        assert set(served.started) == {"event", "service", "url", "engine", "partitions", "console", "console_link"}
        assert served.started["console"] == f"{served.url}/console"
        assert json.dumps(served.started)
        assert served.process.stdout is not None
        assert served.stop() == 0
        assert served.process.stdout.read() == ""


@pytest.mark.parametrize(
    ("service", "console"), [("tests.cli.served:CONSOLED", ""), (SERVICE, "off")], ids=["own path", "off"]
)
def test_a_start_tells_no_address_of_a_console_that_is_not_there(service: str, console: str) -> None:
    command = [sys.executable, "-m", "ropewalk", "serve", service, "--port", "0", "--engine", "memory:"]
    environment = {**os.environ, "ROPEWALK_CONSOLE": console}
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as serving:
        assert serving.stdout is not None
        told = [serving.stdout.readline() for _ in range(4)]
        serving.terminate()
    assert [each.strip().rpartition("/")[2] for each in told[1:]] == ["docs", "health", "metrics"]


def test_several_services_share_a_port_and_each_is_asked_at_its_own_url(tmp_path: Path) -> None:
    for total in (3, 6):
        with running("serve", SERVICE, "tests.coordination.rooms:ROOMS", "--engine", f"sqlite:{tmp_path}") as served:
            assert served.process.stdout is not None
            started = [served.started, json.loads(served.process.stdout.readline())]
            node = served.url.removesuffix("/counters")
            assert [each["url"] for each in started] == [f"{node}/counters", f"{node}/rooms"]
            done = httpx.post(f"{served.url}/commands/Add", json={"counter": "a", "amount": 3})
            assert done.json()["reply"] == total
            assert [ropewalk("dead-letters", "list", "--url", each["url"]).returncode for each in started] == [0, 0]
            astray = ropewalk("dead-letters", "list", "--url", node)
            assert astray.returncode == 69
            assert "with --app: counters, rooms" in astray.stderr
            assert served.stop() == 0


def test_two_services_of_one_name_are_refused() -> None:
    done = ropewalk("serve", SERVICE, "tests.cli.served:WRONG", "--port", "0")
    assert done.returncode == 1
    assert "two services named 'counters'" in done.stderr


def test_workers_with_no_access_do_not_take_open_data_for_secured(tmp_path: Path) -> None:
    with running("serve", SERVICE, "--engine", f"sqlite:{tmp_path}", "--workers", "2", "--no-access") as served:
        assert "secured" not in httpx.get(f"{served.url}/health").text


@pytest.mark.parametrize("package", ["", "site_package"])
def test_the_default_folder_is_not_created_while_the_one_beside_the_module_has_the_data(
    tmp_path: Path, package: str
) -> None:
    def start(folder: Path, temporary: Path = tmp_path) -> str:
        reference = f"{package}.shop:COUNTERS".lstrip(".")
        command = [sys.executable, "-m", "ropewalk", "serve", reference, "--port", "0"]
        environment = os.environ | {"PYTHONPATH": f"{site}:{ROOT}", "TMPDIR": str(temporary)}
        folder.mkdir(exist_ok=True)
        with subprocess.Popen(
            command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as serving:
            assert serving.stdout is not None
            said = next((each for each in serving.stdout if "data is in" in each or "would start" in each), "")
            serving.kill()
        return said

    site, elsewhere = tmp_path / "site", tmp_path / "elsewhere"
    (site / package).mkdir(parents=True)
    (site / package / "shop.py").write_text("from tests.runtime.service.test_handles import COUNTERS\n")
    assert start(site) == f"The new data is in {site}/counters-data.\n"
    assert f"it has data in {site}/counters-data" in start(elsewhere)
    assert not [*elsewhere.iterdir()]
    if not package:
        assert "new data" in start(tmp_path / "test", temporary=tmp_path / "test")
        (elsewhere / "counters-data").mkdir()
        assert "new data" in start(elsewhere)
