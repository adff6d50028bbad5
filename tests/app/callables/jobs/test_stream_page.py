"""The example page of drafts, in Chromium."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack

from tests.cli.running import ROOT
from tests.systems.logistics.map.browser import opened

SERVER = """
import asyncio, sys, uvicorn
from examples import drafts

async def model(ticket):
    for token in sys.argv[2:]:
        if token == "hang":
            await asyncio.Future()
        yield token

drafts.model = model
uvicorn.run(drafts.api, fd=int(sys.argv[1]))
"""


def test_the_page_has_exactly_the_last_attempts_text_after_a_kill(tmp_path):
    def start(stack, *tokens):
        words = [sys.executable, "-c", SERVER, str(listener.fileno()), *tokens]
        environment = {**os.environ, "DRAFTS_ENGINE": f"sqlite:{tmp_path}"}
        process = stack.enter_context(
            subprocess.Popen(words, cwd=ROOT, env=environment, pass_fds=[listener.fileno()])
        )
        stack.callback(process.kill)
        return process

    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        server = start(stack, "Dear ", "Ada", "hang")
        page = stack.enter_context(opened(f"http://127.0.0.1:{listener.getsockname()[1]}"))
        page.wait("window.ask && ask.onclick")
        page.run("ask.click()")
        page.wait("answer.textContent === 'Dear Ada'")
        server.kill()
        server.wait()
        start(stack, "Hello ", "<b>Ada</b>,\n\n", "data: thanks")
        page.wait("ask.textContent === 'Draft another'")
        assert page.run("answer.textContent") == "Hello <b>Ada</b>,\n\ndata: thanks"
