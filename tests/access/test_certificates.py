"""Certificates and authorities are replaced while a node runs, announced before they end, and renewed."""

import asyncio
import json
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from ropewalk.access import AccessFolder, certify
from ropewalk.access.cli import access
from ropewalk.access.setup import read_authority
from ropewalk.net.security.certificates import hosts_of
from ropewalk.observability.metrics import REGISTRY
from ropewalk.storage.nats.security import Security
from tests.access.secured import access_folder, secured, trusting
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx


def first_in(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(file.read_bytes())


def redate(folder: Path, name: str = "node/tls.pem", *, days: float, lifetime: float = 820, key=None):
    """Replace a certificate with one that ends in `days`, and return that."""
    old, ends = first_in(folder / name), datetime.now(UTC) + timedelta(days=days)
    key = key or load_pem_private_key((folder / name).read_bytes(), None)
    builder = x509.CertificateBuilder().issuer_name(old.issuer).subject_name(old.subject).public_key(key.public_key())
    builder = builder.not_valid_before(ends - timedelta(days=lifetime)).not_valid_after(ends)
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    new = builder.serial_number(x509.random_serial_number()).sign(read_authority(folder).key, hashes.SHA256())
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (folder / name).write_bytes(private + new.public_bytes(Encoding.PEM))
    return new


def served(node: AccessFolder, client: ssl.SSLContext | None = None) -> x509.Certificate:
    """Refresh the folder, and return the certificate that a verifying client gets from it."""
    node.refresh()
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = (client or trusting(node.path.parent)).wrap_bio(down, up, server_hostname="bank.example")
    for side in (caller, node.server_context.wrap_bio(up, down, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    caller.do_handshake()
    return x509.load_der_x509_certificate(caller.getpeercert(binary_form=True))


def test_a_certificate_with_another_type_of_key_replaces_the_old_one(tmp_path) -> None:
    node = AccessFolder(access_folder(tmp_path) / "node")
    new = redate(tmp_path, days=90, key=rsa.generate_private_key(65537, 2048))
    assert served(node) == new


@pytest.mark.parametrize(("days", "reason"), [(-1, "expired on"), (821, "is not valid before")])
def test_a_certificate_that_is_not_valid_now_replaces_nothing(tmp_path, days, reason) -> None:
    node = AccessFolder(access_folder(tmp_path) / "node")
    nats = Security({"tls_cert": str(node.path / "tls.pem"), "tls_ca": str(node.path / "ca.pem")})
    old, secrets = served(node), nats.secrets()
    redate(tmp_path, days=days)
    assert (served(node), nats.secrets()) == (old, secrets)
    assert reason in node.warnings[0]
    assert reason in nats.warnings()[0]


def test_a_mounted_tls_secret_takes_the_place_of_the_certificate(tmp_path) -> None:
    node = AccessFolder(access_folder(tmp_path) / "node")
    (node.path / "tls").mkdir()
    for name in ("first", "second"):
        key, begin, chain = certify(tmp_path, name, ["bank.example"]).read_text().partition("\n-----BEGIN CERT")
        (node.path / "tls/tls.key").write_text(key)
        (node.path / "tls/tls.crt").write_text(begin + chain)
        assert served(node).subject.rfc4514_string() == f"CN={name}"


def test_only_the_clients_of_a_removed_authority_are_cut_off_even_while_tls_pem_is_broken(tmp_path) -> None:
    old, new = access_folder(tmp_path / "old"), access_folder(tmp_path / "new")
    (old / "node/ca.pem").write_bytes((old / "ca.pem").read_bytes() + (new / "ca.pem").read_bytes())

    async def port_of(client: httpx.AsyncClient) -> int:
        response = await client.get("/access/me")
        assert response.json()["name"] == "cert:till"
        return response.extensions["network_stream"].get_extra_info("client_addr")[1]

    async def main() -> None:
        async with secured(counters(), old) as site:
            lasting = {"base_url": site.url, "limits": httpx.Limits(keepalive_expiry=None)}
            removed, kept = (
                httpx.AsyncClient(verify=trusting(old, certify(each, "till")), **lasting) for each in (old, new)
            )
            async with removed, kept:
                await port_of(removed)
                port = await port_of(kept)
                (old / "node/tls.pem").write_text("")
                (old / "node/ca.pem").write_bytes((new / "ca.pem").read_bytes())
                site.node.access.refresh()
                for _ in ("open connection", "new connection"):
                    with pytest.raises((httpx.TransportError, ssl.SSLError)):
                        await port_of(removed)
                assert await port_of(kept) == port

    asyncio.run(main())


def test_an_edge_node_no_longer_trusts_the_servers_of_a_removed_authority(tmp_path) -> None:
    node, edge = AccessFolder(access_folder(tmp_path) / "node"), AccessFolder(tmp_path / "edge")
    client = edge.tls_files.reloading(edge.client_context)
    assert served(node, client)
    (edge.path / "ca.pem").unlink()
    edge.refresh()
    with pytest.raises(ssl.SSLCertVerificationError):
        served(node, client)


@pytest.mark.parametrize(
    ("days", "lifetime", "warnings"), [(29, 820, 0), (27, 820, 1), (-1, 820, 1), (22, 90, 1), (2, 6, 0), (1, 6, 1)]
)
def test_the_warning_comes_weeks_ahead_but_after_an_automatic_renewal_is_due(
    tmp_path, days, lifetime, warnings
) -> None:
    ends = redate(access_folder(tmp_path), days=days, lifetime=lifetime).not_valid_after_utc
    nats = Security({"tls_cert": str(tmp_path / "node/tls.pem"), "tls_ca": str(tmp_path / "ca.pem")})
    for label, texts in ("server", AccessFolder(tmp_path / "node").warnings), ("nats-client", nats.warnings()):
        assert [f"{ends:%Y-%m-%d}" in each for each in texts] == warnings * [True]
        ends_s = REGISTRY.get_sample_value("ropewalk_certificate_expiry_timestamp_seconds", {"certificate": label})
        assert ends_s == ends.timestamp()


def test_one_command_renews_all_our_servers_certificates_and_no_others(tmp_path) -> None:
    ours, nats = access_folder(tmp_path / "acc"), access_folder(tmp_path / "nats")
    old, node = redate(ours, days=3), AccessFolder(ours / "node")
    (ours / "node/tls.pem").chmod(0o640)
    foreign = certify(nats, "public", ["a"]).replace(ours / "edge/tls.pem")
    untouched = {file: file.read_bytes() for file in (foreign, certify(ours, "till"), ours / "ca.pem")}
    listed = json.loads(CliRunner().invoke(access, ["renew", str(ours), str(nats), "--json"]).stdout)["certificates"]
    assert [each["renewed"] for each in listed] == [False, True, True, True]
    new = served(node)
    assert (new.subject, hosts_of(new), node.warnings) == (old.subject, ["127.0.0.1", "bank.example"], [])
    assert (ours / "node/tls.pem").stat().st_mode & 0o777 == 0o640
    assert {file: file.read_bytes() for file in untouched} == untouched


def test_an_ending_authority_is_extended_and_callers_may_have_either_copy(tmp_path) -> None:
    ending = redate(access_folder(tmp_path), "ca.key", days=10).public_bytes(Encoding.PEM)
    for name in ("ca.pem", "node/ca.pem"):
        (tmp_path / name).write_bytes(ending)
    node, earlier = AccessFolder(tmp_path / "node"), trusting(tmp_path)
    assert "ca.pem expires" in node.warnings[0]
    assert CliRunner().invoke(access, ["renew", str(tmp_path)]).exit_code == 0
    assert served(node, earlier) == served(node)
    assert node.warnings == []


def test_a_wrong_folder_stops_the_renewal_before_any_change(tmp_path) -> None:
    old = first_in(access_folder(tmp_path) / "node/tls.pem")
    result = CliRunner().invoke(access, ["renew", str(tmp_path), str(tmp_path / "node")])
    assert (result.exit_code, first_in(tmp_path / "node/tls.pem")) == (1, old)
    assert "has no ca.key" in result.output
