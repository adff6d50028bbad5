"""An app in several web server processes on one folder."""

import asyncio
import socket
import subprocess
import sys
from contextlib import ExitStack

from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx

WORKER = """
import socket, sys, uvicorn
from fastapi import FastAPI
from tests.app.bank import bank
b = bank()
api = FastAPI(lifespan=b.app.lifespan("sqlite:" + sys.argv[1]))
api.include_router(b.app.router(b.register, b.pay, b.account))
api.mount("/ops", b.app.asgi())
uvicorn.Server(uvicorn.Config(api, log_level="warning")).run([socket.socket(fileno=int(sys.argv[2]))])
"""


def start(stack, folder):
    """Start a worker on a port of its own, and return once it answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        words = [sys.executable, "-c", WORKER, str(folder), str(listener.fileno())]
        process = stack.enter_context(subprocess.Popen(words, cwd=ROOT, pass_fds=[listener.fileno()]))
        stack.callback(process.kill)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    assert httpx.get(f"{url}/ops/health", timeout=120).status_code == 200
    return process, url


def test_a_worker_serves_everything_and_applies_each_command_once_when_the_leader_is_killed(tmp_path):
    async def main(leader, url):
        async with httpx.AsyncClient(base_url=url) as client:
            for id_ in "ada", "ben":
                await client.post("/commands/register", json={"id": id_, "balance": "1000"})
            assert "/ops/console" in (await client.get("/ops/console")).text
            assert (await client.get("/ops/console", auth=None)).status_code == 401
            assert (await client.post("/ops/backup")).status_code == 200

            async def pay(kills):
                for number in range(10):
                    if kills and number == 4:
                        leader.kill()
                    paid = await client.post("/commands/pay", json={"source": "ada", "target": "ben", "amount": "1"})
                    assert paid.status_code == 200, paid.text

            await asyncio.gather(*(pay(caller == 0) for caller in range(16)))
            assert (await client.post("/queries/account", json={"id": "ada"})).json()["answer"]["balance"] == "840"
            assert (await client.get("/ops/health")).status_code == 200

    with ExitStack() as stack:
        leader, _ = start(stack, tmp_path)
        asyncio.run(main(leader, start(stack, tmp_path)[1]))
