"""The cost of access control: one counter service without it, with an API key, and with a key and TLS.

wrk sends single commands over 64 connections that stay open, and every write is synced. All three servers run at
once, and are loaded in turn.
"""

import json
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import httpx
import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served
from ropewalk import Applied, Entry, Service
from ropewalk.access import AccessFolder, create_access_folders


class Add(msgspec.Struct, frozen=True, tag=True):
    """Add to a counter."""

    counter: str
    amount: int


def add(state: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    total = state.get(entry.command.counter, 0) + entry.command.amount
    return Applied(total, {entry.command.counter: total})


counters = Service.keyed("counters", commands=Add, value=int, reply=int, apply=add)


def run(setting: Setting) -> Result:
    """Measure commands a second, against those without access control."""
    with ExitStack() as stack:
        servers = {name: stack.enter_context(_server(setting.folder / name, name)) for name in ("open", "key", "tls")}
        rates: dict[str, list[float]] = {name: [] for name in servers}
        for number in range(2 * setting.scale.rounds):
            setting.tell(f"round {number}")
            for name, (server, credential) in servers.items():
                rates[name].append(server.load("services/adds.lua", setting.scale.seconds, credential).per_second)
    without, with_key, with_tls = (median(each[1:]) for each in rates.values())
    return Result(
        [
            Measure(
                "access control: commands with an API key, against none",
                "%",
                100 * with_key / without,
                must=90,
                details={"commands/s": with_key, "commands/s without": without},
            ),
            Measure(
                "access control: commands with an API key and TLS, against neither",
                "%",
                100 * with_tls / without,
                details={"commands/s": with_tls},
            ),
        ]
    )


@contextmanager
def _server(folder: Path, name: str) -> Iterator[tuple[Served, dict[str, str]]]:
    """Run a server, and yield it with the settings that make wrk send a client's key."""
    paths = create_access_folders(folder, ["127.0.0.1"])
    settings = Path(paths.node, "access.toml")
    settings.write_text(settings.read_text().replace("tls = true", f"tls = {str(name == 'tls').lower()}"))
    command = [sys.executable, "-m", "ropewalk", "serve", "benchmarks.rows.access:counters", "--port", "0", "--json"]
    command += ["--engine", f"sqlite:{folder / 'data'}", *([] if name == "open" else ["--access", paths.node])]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) as process:
        try:
            url = json.loads(process.stdout.readline() if process.stdout else b"")["url"]
            credential = {}
            if name != "open":
                admin = {"Authorization": f"Bearer {Path(paths.admin_key).read_text().strip()}"}
                body, trusted = {"name": "load", "roles": ["client"]}, AccessFolder(paths.node).client_context()
                with httpx.Client(base_url=url, verify=trusted, trust_env=False, timeout=30) as http:
                    key = http.post("/access/keys", json=body, headers=admin).json()
                credential = {"authorization": f"Bearer {key['key']}"}
            yield Served(url, process, 0.0), credential
        finally:
            process.terminate()
