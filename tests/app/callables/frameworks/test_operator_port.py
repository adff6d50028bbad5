"""`App.open(port=…)` has the rules of `App.asgi`."""

import socket
import ssl

import pytest

from ropewalk.errors import Rejected
from ropewalk.host.ports import claim_ports
from tests.app.callables.frameworks.counter import app, visit
from tests.cli.running import ropewalk
from tests.support import patient_httpx as httpx


def test_it_serves_local_operators_but_no_calls_and_no_proxies(tmp_path):
    [port] = claim_ports(1)
    url = f"http://127.0.0.1:{port}"
    with app.open(f"sqlite:{tmp_path}/data", port=port), httpx.Client(base_url=url) as client:
        assert ropewalk("console", "invite", "ada", "--url", url).returncode == 0
        assert ropewalk("backup", str(tmp_path / "backup"), "--url", url).returncode == 0
        assert "counter" in client.get("/", follow_redirects=True).text
        assert {client.post(each, json={}).status_code for each in ("/commands/visit", "/imports")} == {404}
        (tmp_path / "rows.csv").write_text("id\nada\n")
        refusal = ropewalk("import", "visit", str(tmp_path / "rows.csv"), "--url", url).stderr
        assert "No app accepts imports" in refusal
        assert "imports=True" in refusal
        assert client.get("/health", auth=None).json() == {"serves": True}
        assert visit.call_sync() == 0
    with (
        app.open("memory:", port=port, imports=True, allow=lambda request: "staff" in request.headers),
        httpx.Client(base_url=url) as client,
    ):
        assert client.get("/health").status_code == 403
        assert client.post("/imports", json={}, headers={"staff": "1"}).status_code == 400


def test_with_an_access_folder_it_needs_tls_and_a_credential(tmp_path):
    [port] = claim_ports(1)
    assert ropewalk("access", "init", str(tmp_path / "acc"), "--host", "127.0.0.1").returncode == 0
    trust = ssl.create_default_context(cafile=tmp_path / "acc/node/ca.pem")
    with app.open("memory:", port=port, access=tmp_path / "acc/node"), httpx.Client(verify=trust) as client:
        assert client.post(f"https://127.0.0.1:{port}/backup", json={}).status_code == 401


def test_a_port_in_use_stops_the_start(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(Rejected, match=str(port)), app.open(f"sqlite:{tmp_path}", port=port):
            pass


@pytest.mark.parametrize("options", [{"port": "80"}, {"port": True}, {"host": "::1"}, {"imports": True}])
def test_invalid_options_are_refused(options):
    with pytest.raises(Rejected, match="port"), app.open("memory:", **options):
        pass
