"""What a command says of an answer that is none: whether it was refused, may be tried again, or was never asked."""

import gzip
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from threading import Event
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.cli_toolkit import client as asking
from ropewalk.cli_toolkit import terminal
from ropewalk.systems.payments.ach import samples
from tests.cli.answering import BEHIND_A_PROXY, serving


@contextmanager
def answering(status: int, problem: Mapping[str, Any], *, told: list[bytes] | None = None) -> Iterator[str]:
    """A server that answers whatever it is asked in one way; `told` gets what it was sent."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(problem).encode())

        def do_POST(self) -> None:
            content = b""
            while size := int(self.rfile.readline(), 16) if self.headers["transfer-encoding"] else 0:
                content += self.rfile.read(size)
                self.rfile.readline()
            if told is not None:
                told.append(content)
            self.do_GET()

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    with serving(Handler) as url:
        yield url


@contextmanager
def silent() -> Iterator[str]:
    """A server that takes requests and answers none until the block ends."""
    over = Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            over.wait()

        do_POST = do_GET

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    with serving(Handler) as url:
        try:
            yield url
        finally:
            over.set()


def problem(name: str, detail: str) -> Mapping[str, Any]:
    return {"type": f"urn:ropewalk:problem:{name}", "detail": detail, "retry_after_s": 0}


HINT = "`ropewalk payments ach validate FILE` shows where"


@pytest.mark.parametrize(
    ("status", "answer", "verdict", "code"),
    [
        (422, problem("file_invalid", "the file has 1 error"), "refused", 1),
        (404, problem("unknown_originator", "nobody sends for it"), "refused", 1),
        (409, problem("other_bytes", "the name is taken"), "refused", 1),
        (503, problem("not_accepted", "the disk is full"), "not_accepted", 75),
        (504, problem("outcome_unknown", "it may be written"), "unknown", 75),
        (500, problem("stopped", "the partition has stopped"), "unknown", 75),
        (502, {}, "unknown", 75),
        (501, {}, "no_service", 69),
        (404, {**problem("not_found", "There is no path /files."), "unknown_path": "/files"}, "no_service", 69),
    ],
)
def test_a_file_is_refused_only_if_it_is_for_good(
    status: int, answer: Mapping[str, Any], verdict: str, code: int, tmp_path: Path
) -> None:
    file = tmp_path / "a.ach"
    file.write_bytes(samples.utility())
    with answering(status, answer) as url:
        words = ["payments", "ach", "submit", str(file), "--url", url]
        done = CliRunner().invoke(main, [*words, "--json"])
        shown = CliRunner().invoke(main, words)
    row = json.loads(done.stdout)
    assert (row["verdict"], done.exit_code, shown.exit_code) == (verdict, code, code)
    assert str(answer.get("detail", "")) in row["detail"]
    assert row["detail"] in shown.stdout
    assert (HINT in shown.stderr) == (row.get("problem") == "file_invalid") == (status == 422)


@pytest.mark.parametrize("words", ["payments ledger account 1", "coordination counter add hits/a", "webhooks list"])
@pytest.mark.parametrize(
    ("status", "answer", "code"),
    [
        (422, problem("wrong", "it is wrong"), 1),
        (503, problem("not_accepted", "the disk is full"), 75),
        (500, problem("stopped", "the partition has stopped"), 75),
        (504, problem("outcome_unknown", "it may be written"), 75),
        (502, {}, 75),
        (404, {}, 69),
        (404, {**problem("not_found", "The service has no such path."), "unknown_path": "/x"}, 69),
    ],
)
def test_an_answer_gives_every_command_the_same_exit_code(
    words: str, status: int, answer: Mapping[str, Any], code: int
) -> None:
    with answering(status, answer) as url:
        done = CliRunner().invoke(main, [*words.split(), "--url", url])
    assert done.exit_code == code, done.output
    assert ("unknown_path" in answer) == (f"Another service answers at {url}" in done.output)


def test_a_service_without_webhooks_is_not_taken_for_another():
    unknown = {**problem("not_found", "The service has no such path."), "unknown_path": "/webhooks"}
    with answering(404, unknown) as url:
        done = CliRunner().invoke(main, ["webhooks", "list", "--url", url])
    assert ("This service has no webhooks" in done.output, "Another service" in done.output) == (True, False)


def test_a_file_that_no_service_took_is_told_so(tmp_path: Path) -> None:
    file = tmp_path / "a.ach"
    file.write_bytes(samples.utility())
    done = CliRunner().invoke(main, ["payments", "ach", "submit", str(file), "--url", "http://127.0.0.1:9", "--json"])
    row = json.loads(done.stdout)
    assert (row["verdict"], done.exit_code) == ("no_service", 69)
    assert "Start one with `ropewalk up payments`" in row["detail"]


@pytest.mark.parametrize("status", [200, 404])
@pytest.mark.parametrize("content", [b'{"detail":"\xff"}', b'{"detail":' + b"[" * 5_000])
def test_an_answer_that_no_service_of_ours_gives_is_told_as_one(status: int, content: bytes) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    with serving(Handler) as url:
        done = CliRunner().invoke(main, ["payments", "ledger", "accounts", "--url", url])
    assert done.exit_code == 69
    assert f"answered {status}, but not as Ropewalk does" in done.output


@pytest.mark.parametrize(
    ("status", "answer", "code"),
    [
        (404, {"detail": "Not Found"}, 69),
        (503, {"type": "about:blank", "detail": "busy", "retry_after_s": "soon"}, 75),
    ],
)
def test_an_error_that_no_service_of_ours_gives_is_told_with_its_url(
    status: int, answer: Mapping[str, Any], code: int
) -> None:
    with answering(status, answer) as url:
        done = CliRunner().invoke(main, ["payments", "ledger", "accounts", "--url", url])
    assert done.exit_code == code
    assert f"{url}/ledger/accounts?limit=20 answered {status}, but not as Ropewalk does" in done.stderr
    assert ("is mounted" in done.stderr) == (status == 404)


@pytest.mark.parametrize(
    "words",
    [
        "payments ach entries 1", "payments ach files", "payments ach windows", "payments cards list 021000021",
        "payments cards stand-ins", "payments controls list", "payments instant payments", "payments ledger accounts",
        "payments ledger transfers", "saga list",
    ],
)  # fmt: skip
def test_what_asks_for_no_row_is_a_wrong_use_and_not_told_that_there_is_none(words: str) -> None:
    done = CliRunner().invoke(main, [*words.split(), "--limit", "0", "--url", "http://127.0.0.1:9"])
    assert done.exit_code == 2
    assert "0 is not in the range x>=1" in done.output


def test_json_keeps_the_members_that_only_a_newer_service_sends() -> None:
    title = {"title": "a", "lists": [], "is_live": False, "files": 1, "bytes": 2, "duration_ms": 3, "newer": [4]}
    with answering(200, {"items": [title], "next": None}) as url:
        done = CliRunner().invoke(main, ["media", "list", "--url", url, "--json"])
    assert json.loads(done.stdout) == title


def test_what_is_packed_is_sent_as_it_was_before(tmp_path: Path) -> None:
    packed, damaged = tmp_path / "a.ach.gz", tmp_path / "b.ach.gz"
    packed.write_bytes(gzip.compress(samples.payroll()))
    damaged.write_bytes(packed.read_bytes()[:-20])
    told: list[bytes] = []
    with answering(200, {"file": 0}, told=told) as url:
        done = CliRunner().invoke(
            main, ["payments", "ach", "submit", str(packed), str(damaged), "--url", url, "--json"]
        )
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    assert ([row["verdict"] for row in rows], done.exit_code) == (["accepted", "unreadable"], 2)
    assert told == [samples.payroll()]


def test_a_service_on_this_machine_is_asked_without_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in BEHIND_A_PROXY.items():
        monkeypatch.setenv(name, value)
    with answering(404, {"type": "urn:ropewalk:problem:no", "title": "No", "detail": "Heard.", "status": 404}) as url:
        done = CliRunner().invoke(main, ["payments", "ledger", "accounts", "--url", url])
    assert (done.exit_code, "Heard." in done.output) == (1, True), done.output


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["payments", "ledger", "accounts"], "did not answer within 0.1 s. Try again."),
        (
            ["payments", "ach", "settle"],
            "did not answer within 0.1 s. The request may have taken effect. Check that before you repeat it.",
        ),
        (
            ["payments", "ach", "submit", "examples/ach/payroll.ach"],
            "The request may have taken effect. It is safe to repeat it.",
        ),
    ],
)
def test_a_service_that_is_silent_is_not_taken_for_none(
    words: list[str], told: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(asking, "ANSWER_S", 0.1)
    monkeypatch.setattr(asking, "UPLOAD_S", 0.1)
    monkeypatch.setattr(asking, "_LATE_S", 0.1)
    with silent() as url:
        done = CliRunner().invoke(main, [*words, "--url", url])
    assert done.exit_code == 75
    assert told in done.output
    assert "no service" not in done.output


def test_a_terminal_says_that_something_is_waited_for_once_it_takes_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal.error_console.cache_clear()
    monkeypatch.setattr(terminal.sys.stderr, "isatty", lambda: True, raising=False)
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    console = terminal.error_console()
    with console.capture() as quick, terminal.spinner("waiting for ten"):
        pass
    monkeypatch.setattr(terminal, "_PATIENCE_S", 0.0)
    with console.capture() as slow, terminal.spinner("waiting for ten"):
        pass
    terminal.error_console.cache_clear()
    assert ("waiting for ten" in quick.get(), "waiting for ten" in slow.get()) == (False, True)


@pytest.mark.parametrize(("header", "pause_s"), [("2", 2), ("3600", 0.1), ("soon", 0.1)])
def test_a_503_of_a_proxy_is_retried_after_its_pause_if_that_ends_in_time(
    header: str, pause_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses_s: list[float] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if pauses_s else 503)
            self.send_header("Retry-After", header)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(b'{"items": [], "next": null}' if pauses_s else b"busy")

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    clock = SimpleNamespace(time=lambda: 0.0, monotonic=lambda: 0.0, sleep=pauses_s.append)
    monkeypatch.setattr(asking, "time", clock)
    with serving(Handler) as url:
        done = CliRunner().invoke(main, ["dead-letters", "list", "--json", "--url", url])
    assert (done.exit_code, pauses_s) == (0, [pause_s])
