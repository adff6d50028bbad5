"""Segments of 1 MB over 64 connections: a node of media, and nginx with the same file.

Both run on the machine that also asks. So there are two values: what comes in a second, and what comes for each
second of the server's processor time.
"""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.debian import program
from benchmarks.servers.processes import processor_s, running
from ropewalk.host.system import free_ports

_ROOT = Path(__file__).parents[2]
_SCRIPT = _ROOT / "benchmarks" / "media/segments.lua"
_CONNECTIONS = 64
_SEGMENT_BYTES = 1_000_000
_PLAYLIST = "#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:0.001,\n0.ts\n#EXT-X-ENDLIST\n"
"""So short that the pace of its bitrate is no limit."""

_NGINX = """\
daemon off; master_process off; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
events {{ worker_connections 1024; }}
http {{
    access_log off; sendfile on; keepalive_requests 1000000;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder}; uwsgi_temp_path {folder};
    scgi_temp_path {folder};
    server {{ listen 127.0.0.1:{port}; root {folder}; }}
}}
"""


class _Sent(msgspec.Struct, frozen=True):
    """The result of one round, as wrk prints it."""

    bytes: int
    microseconds: int
    failed: int


class _Round(NamedTuple):
    """MB in a second, and for each second of processor time."""

    per_s: float
    per_processor_s: float


def run(setting: Setting) -> Result:
    """Measure both servers in turn."""
    content = os.urandom(_SEGMENT_BYTES)
    with ExitStack() as stack:
        servers = {
            "nginx": stack.enter_context(_nginx(setting.folder, content)),
            "media": stack.enter_context(_media(setting.folder, content)),
        }
        rounds: dict[str, list[_Round]] = {name: [] for name in servers}
        for _ in range(setting.scale.rounds + 1):
            for name, (url, pid) in servers.items():
                rounds[name].append(_round(url, pid, setting, name))
    return Result([measure for part in _Round._fields for measure in _measures(part, rounds)])


def _measures(part: str, rounds: dict[str, list[_Round]]) -> Iterator[Measure]:
    """Yield the values of both servers. The first round only warms them up."""
    values = {name: median(getattr(each, part) for each in found[1:]) for name, found in rounds.items()}
    what = f"segments of 1 MB, {_CONNECTIONS} connections"
    unit = "MB/s" if part == "per_s" else "MB/CPU s"
    yardstick = f"nginx, {what}, {unit}"
    yield Measure(yardstick, unit, values["nginx"])
    yield Measure(
        f"{what}, {unit}",
        unit,
        values["media"],
        must=0.5 * values["nginx"],
        aim=0.8 * values["nginx"],
        against={yardstick: values["media"]},
    )


@contextmanager
def _media(folder: Path, content: bytes) -> Iterator[tuple[str, int]]:
    """Run a publisher with one title; yield the URL of its segment, and its process."""
    command = [sys.executable, "-m", "ropewalk", "up", "media", "--port", "0", "--json"]
    with running([*command, "--engine", f"sqlite:{folder / 'media'}"], stdout=subprocess.PIPE) as node:
        url = json.loads(node.stdout.readline() if node.stdout else b"")["url"]
        for path, body in {"0.ts": content, "index.m3u8": _PLAYLIST.encode()}.items():
            with urllib.request.urlopen(urllib.request.Request(f"{url}/title/{path}", body, method="PUT")):
                pass
        with urllib.request.urlopen(f"{url}/title/index.m3u8") as playlist:
            [segment] = [line for line in playlist.read().decode().splitlines() if not line.startswith("#")]
        yield f"{url}/title/{segment}", node.pid


@contextmanager
def _nginx(folder: Path, content: bytes) -> Iterator[tuple[str, int]]:
    """Run nginx with a file; yield its URL, and the process."""
    found = program("nginx", package="nginx-light")
    port = free_ports(1)[0]
    (folder / "0.ts").write_bytes(content)
    settings = folder / "nginx.conf"
    settings.write_text(_NGINX.format(folder=folder, port=port))
    with running([str(found), "-c", str(settings)], stdout=subprocess.DEVNULL) as server:
        yield f"http://127.0.0.1:{port}/0.ts", server.pid


def _round(url: str, pid: int, setting: Setting, name: str) -> _Round:
    wrk = str(program("wrk", package="wrk"))
    command = [wrk, "-t1", f"-c{_CONNECTIONS}", f"-d{max(1, round(setting.scale.seconds))}s", "-s", str(_SCRIPT), url]
    before_s = processor_s(pid)
    said = subprocess.run(command, capture_output=True, text=True, check=True)
    sent = msgspec.json.decode(said.stdout.splitlines()[-1], type=_Sent)
    if sent.failed:
        raise AssertionError(f"{sent.failed} requests to {name} failed: {said.stdout}")
    found = _Round(sent.bytes / sent.microseconds, sent.bytes / 1e6 / (processor_s(pid) - before_s))
    setting.tell(f"{name} {found.per_s:,.0f} MB/s, {found.per_processor_s:,.0f} MB/CPU s")
    return found
