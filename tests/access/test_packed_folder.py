"""One secret line stands in for an access folder."""

import os
import shutil
import ssl
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.access.cli import access
from ropewalk.cli.launch.nodes import words_of
from ropewalk.cli.launch.serve import serve
from ropewalk.errors import Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.net.security.access_folder import AccessFolder
from tests.startup.shop import shop
from tests.support import patient_httpx as httpx

SAMPLE = (
    "rwa1_H4sIAAAAAAACA6tWSkxOTi0u1ivJz81RslIqySlWsFVIS8wpTo3JS0zJzcyLz06tjC_OSDQyNQPKxCgZUAhilGLylHSU0ov"
    "ySwv0gGYDLTWiEIANTEksSYSaZzjAAOieWgAEo0mzWQEAAA"
)
"""A secret in the first format, with made-up keys."""


def packed(folder, *flags):
    """Return a new secret, whose folder is gone, and the admin's headers."""
    hosts = "--host", "shop.example.org", "--host", "127.0.0.1"
    assert CliRunner().invoke(access, ["init", str(folder), *hosts, *flags]).exit_code == 0
    [secret] = CliRunner().invoke(access, ["pack", str(folder / "node")]).stdout.splitlines()
    shutil.rmtree(folder / "node")
    return secret, {"Authorization": f"Bearer {(folder / 'admin.key').read_text().strip()}"}


@pytest.mark.anyio
async def test_behind_a_platforms_proxy_only_the_health_check_needs_no_credential(tmp_path):
    secret, admin = packed(tmp_path / "acc", "--no-tls")
    copy = shop()
    transport = httpx.ASGITransport(copy.api(), client=("192.0.2.2", 1))
    proxied = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "https"}
    async with (
        copy.app.open(f"sqlite:{tmp_path}/data", access=secret),
        httpx.AsyncClient(transport=transport, base_url="http://shop.example.org", headers=proxied) as client,
    ):
        assert (await client.get("/ops/health", headers={"Host": "192.0.2.3:8000"})).status_code == 200
        for method, path, body in (
            ("POST", "/commands/sell", {"id": "a"}),
            ("POST", "/ops/backup", None),
            ("GET", "/ops/console", None),
        ):
            assert (await client.request(method, path, json=body)).status_code == 401
            assert (await client.request(method, path, json=body, headers=admin)).status_code == 200


def test_a_secret_has_the_certificate_and_fits_a_small_parameter_store(tmp_path):
    secret, admin = packed(tmp_path)
    assert len(secret) < 4_096
    [port] = claim_ports(1)
    trust = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with shop().app.open("memory:", port=port, access=secret), httpx.Client(verify=trust) as client:
        assert client.get(f"https://127.0.0.1:{port}/access/me", headers=admin).status_code == 200


@pytest.mark.parametrize(
    "text", [SAMPLE, f'"{SAMPLE}"\r\n', f"{SAMPLE[:60]}\n  {SAMPLE[60:]}", Path(SAMPLE)], ids=range(4)
)
def test_a_stored_secret_opens_however_it_was_pasted(text):
    folder = AccessFolder(text)
    folder.refresh()
    assert (folder.data_key, folder.group_keys, folder.warnings) == (b"\x11" * 64, [b"\x22" * 32], [])


def test_a_damaged_secret_is_refused_and_not_quoted():
    truncated = [SAMPLE[:end] for end in range(20, len(SAMPLE))]
    for text in *truncated, SAMPLE[1:], f"{SAMPLE[:50]}é{SAMPLE[50:]}", SAMPLE[:50] + SAMPLE[54:]:
        with pytest.raises(Rejected, match=r"^The access secret is incomplete or damaged"):
            AccessFolder(text)


def test_child_nodes_get_the_secret_in_their_environment_and_not_as_an_argument(monkeypatch):
    monkeypatch.setenv("ROPEWALK_ACCESS", "other")
    with serve.make_context("serve", ["shop:app", "--access", SAMPLE]) as context:
        assert words_of(context)(0) == ["shop:app"]
    assert os.environ["ROPEWALK_ACCESS"] == SAMPLE
