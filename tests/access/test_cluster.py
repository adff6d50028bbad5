"""Local clusters and sites under access control, with real processes."""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from click.testing import CliRunner, Result

from ropewalk.cli.main import main
from tests.access.secured import access_folder
from tests.cli.running import ROOT
from tests.support.waiting import Wait

SERVICE = "tests.runtime.service.test_handles:COUNTERS"


@contextmanager
def started(*words: object) -> Iterator[dict]:
    command = [sys.executable, "-m", "ropewalk", *map(str, words), "--port", "0", "--json"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.send_signal(signal.SIGTERM)
            assert process.wait(timeout=90) == 0


class Operator:
    """Runs commands with the admin key, or another."""

    def __init__(self, folder: Path) -> None:
        self.folder = access_folder(folder)

    def attempt(self, words: str, url: str, key: str = "") -> Result:
        key = key or (self.folder / "admin.key").read_text()
        env = {"ROPEWALK_URL": url, "ROPEWALK_CA": str(self.folder / "ca.pem"), "ROPEWALK_API_KEY": key}
        return CliRunner().invoke(main, words.split(), env=env)

    def run(self, words: str, url: str, key: str = "") -> str:
        # A loaded machine may fail to confirm its keys for a while.
        wait = Wait()
        while (result := self.attempt(words, url, key)).exit_code == 75:
            wait.pause_sync()
        assert result.exit_code == 0, result.output
        return result.stdout.strip()

    def wait_until_refused(self, url: str, key: str) -> None:
        wait = Wait()
        while (result := self.attempt("access whoami", url, key)).exit_code != 77:
            assert result.exit_code in (0, 75), result.output
            wait.pause_sync()


def refuses_anonymous(nats_port: int) -> bool:
    with socket.create_connection(("127.0.0.1", nats_port), timeout=60) as connection, connection.makefile() as lines:
        lines.readline()
        connection.sendall(b"CONNECT {}\r\nPING\r\n")
        return "Authorization Violation" in lines.readline()


def test_a_key_and_its_revocation_hold_on_all_nodes_and_after_a_restore(tmp_path: Path) -> None:
    operator, backup = Operator(tmp_path / "acc"), tmp_path / "backup"
    serve = ("serve", SERVICE, "--access", operator.folder / "node")
    with started(*serve, "--nodes", 3, "--folder", tmp_path / "cluster") as cluster:
        first, second, third = urls = [node["url"] for node in cluster["nodes"]]
        folder = tmp_path / "cluster"
        for client, route, _ in json.loads((folder / "ports.json").read_text())["servers"]:
            assert refuses_anonymous(client)
            assert refuses_anonymous(route)
        password = (folder / "nats.password").read_bytes()
        assert password not in Path(f"/proc/{cluster['nodes'][0]['pid']}/cmdline").read_bytes()
        assert not any(password in each.read_bytes() for each in (folder / "node-0.log", folder / "server-0/log"))
        assert {(folder / each).stat().st_mode & 0o777 for each in ("nats.password", "server-0/server.conf")} == {
            0o600
        }
        key = operator.run("access create harbor --role backup", first)
        assert [operator.run("access whoami", url, key) for url in urls] == ["key:harbor: backup"] * 3
        operator.run(f"backup {backup}", second, key)
        assert b"ropewalk-access" not in backup.read_bytes()
        assert operator.attempt("drain node-0", second, key).exit_code == 77
        for words in ("drain node-0", "status --json", "verify --json"):
            assert "ropewalk-access" not in operator.run(words, third)
        operator.run("access revoke key:harbor", third)
        for url in urls:
            operator.wait_until_refused(url, key)
        backup.unlink()
        operator.run(f"backup {backup}", first)
    engine = f"sqlite:{tmp_path / 'restored'}"
    assert "ropewalk-access" not in operator.run(f"restore {backup} --engine {engine} --json", "")
    with started(*serve, "--engine", engine) as node:
        operator.wait_until_refused(node["url"], key)
        later = operator.run("access create later --role viewer", node["url"])
    operator.run(f"split {SERVICE} --folder {tmp_path / 'restored'} --partitions 6", "")
    assert later.encode() not in b"".join(
        each.read_bytes() for each in tmp_path.glob("restored/**/*") if each.is_file()
    )
    assert any((tmp_path / "restored" / ".access").iterdir())


def test_local_sites_reach_each_other(tmp_path: Path) -> None:
    operator = Operator(tmp_path / "acc")
    words = ("up", "clinical", "--sites", 2, "--engine", "memory:", "--access", operator.folder / "node")
    with started(*words) as group:
        url = group["sites"][0]["url"]
        wait = Wait()
        while "site2" not in (links := operator.run("sites --json", url)):
            assert "not trusted" not in links
            wait.pause_sync()
