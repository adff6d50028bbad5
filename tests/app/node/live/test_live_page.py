"""The example page of seats, in Chromium."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack

from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx
from tests.systems.logistics.map.browser import opened


def test_the_page_shows_seats_as_they_are_taken_also_after_a_restart(tmp_path):
    def start(stack):
        words = [sys.executable, "-m", "uvicorn", "examples.seats:api", "--fd", str(listener.fileno())]
        environment = {**os.environ, "SEATS_ENGINE": f"sqlite:{tmp_path}"}
        process = stack.enter_context(
            subprocess.Popen(words, cwd=ROOT, env=environment, pass_fds=[listener.fileno()])
        )
        stack.callback(process.kill)
        return process

    def take(seat, guest, show="tonight"):
        body = {"show": show, "seat": seat, "guest": guest}
        return httpx.post(f"{url}/commands/take", json=body, timeout=120).status_code

    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        url, server = f"http://127.0.0.1:{listener.getsockname()[1]}", start(stack)
        assert take("A1", "Cy", "tomorrow") == 200
        page = stack.enter_context(opened(url))
        page.wait("free.textContent === 'Free seats: 40'")
        assert take("B2", "<b>Ben</b>") == 200
        page.wait("B2.disabled && B2.textContent === '<b>Ben</b>'")
        page.run("A1.click()")
        page.wait("A1.textContent === 'Ada' && free.textContent === 'Free seats: 38'")
        assert take("A1", "Ben") == 409
        server.kill()
        server.wait()
        page.wait("free.textContent === 'Connecting…'")
        start(stack)
        assert take("C3", "Cy") == 200
        page.wait("C3.disabled && free.textContent === 'Free seats: 37'")
