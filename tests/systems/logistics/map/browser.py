"""Headless Chromium with one page, told what to do over a pair of pipes in the DevTools protocol.

https://chromedevtools.github.io/devtools-protocol/: with --remote-debugging-pipe the browser reads commands from file
descriptor 3 and writes to 4, each message as JSON with a zero byte behind it.
"""

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO

from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, own_key
from ropewalk.net.unix_sockets import SHORT_TEMPORARY_FOLDER

_OPTIONS = (
    "--headless",
    "--no-sandbox",  # Continuous integration is root, for whom there is no sandbox.
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP ops.example.org 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--window-size=1200,800",
    "--remote-debugging-pipe",
)
_ABOVE = 10
"""Descriptors from here on are in nobody's way when the shell gives them the numbers 3 and 4."""


class Page:
    """A page, the addresses of all that it has asked for, and the errors in its log if `Log.enable` was sent."""

    def __init__(self, commands: BinaryIO, answers: BinaryIO) -> None:
        self._commands, self._answers = commands, answers
        self._sent = 0
        self._unread = b""
        self._session: dict[str, str] = {}
        self.requests: list[str] = []
        self.errors: list[str] = []
        self.is_operator = True
        """Whether it sends the local key, once it is sent to a console."""
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self._session = {"sessionId": session}
        self.ask("Network.enable")

    def ask(self, method: str, **parameters: object) -> Any:
        """Send a command; return its result."""
        if method == "Page.navigate":
            has_key = self.is_operator and "/console" in str(parameters["url"])
            self.ask("Network.setExtraHTTPHeaders", headers={LOCAL_KEY_HEADER: own_key()} if has_key else {})
        self._sent += 1
        message = {"id": self._sent, "method": method, "params": parameters, **self._session}
        self._commands.write(json.dumps(message).encode() + b"\0")
        self._commands.flush()
        while True:
            told = self._next()
            if told.get("method") == "Network.requestWillBeSent":
                self.requests.append(told["params"]["request"]["url"])
            if told.get("method") == "Log.entryAdded" and told["params"]["entry"]["level"] == "error":
                self.errors.append(told["params"]["entry"]["text"])
            if told.get("id") == self._sent:
                assert "error" not in told, told
                return told["result"]

    def run(self, script: str) -> Any:
        """Return what an expression in the page comes to; if it is a promise, when it is kept."""
        told = self.ask("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in told, told["exceptionDetails"]
        return told["result"].get("value")

    def wait(self, condition: str) -> None:
        """Return when a condition holds in the page. It is looked at before each frame."""
        self.run(
            f"""new Promise((kept, broken) => {{
                setTimeout(() => broken(new Error({json.dumps(condition)} + " never held")), 60000);
                const look = () => ({condition}) ? kept() : requestAnimationFrame(look);
                look();
            }})"""
        )

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._unread:
            more = os.read(self._answers.fileno(), 65_536)
            assert more, "Chromium has stopped"
            self._unread += more
        message, _, self._unread = self._unread.partition(b"\0")
        told: dict[str, Any] = json.loads(message)
        return told


@contextmanager
def opened(url: str) -> Iterator[Page]:
    """Show a page until the block ends."""
    chromium = shutil.which("chromium")
    assert chromium, "tests.harness.requirements skips a test whose program is missing"
    theirs_in, commands = os.pipe()
    answers, theirs_out = os.pipe()
    theirs = [fcntl.fcntl(each, fcntl.F_DUPFD, _ABOVE) for each in (theirs_in, theirs_out)]
    script = f'exec "$@" 3<&{theirs[0]} 4>&{theirs[1]}'
    # Chromium puts a socket there, and exits if its path is too long.
    environment = os.environ | {"TMPDIR": SHORT_TEMPORARY_FOLDER}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        command = ["bash", "-c", script, "bash", chromium, *_OPTIONS, f"--user-data-dir={folder}"]
        with (
            os.fdopen(commands, "wb") as to_browser,
            os.fdopen(answers, "rb") as from_browser,
            subprocess.Popen(command, pass_fds=theirs, stderr=subprocess.DEVNULL, env=environment) as process,
        ):
            for each in (theirs_in, theirs_out, *theirs):
                os.close(each)
            try:
                page = Page(to_browser, from_browser)
                page.ask("Page.navigate", url=url)
                page.wait("document.readyState === 'complete' && location.href !== 'about:blank'")
                yield page
            finally:
                process.terminate()
