"""TLS and logins, against real NATS servers."""

import asyncio
import base64
import binascii
import json
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ropewalk.access import open_guarded_nodes
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.net.security.certificates import AUTHORITY_FILE, create_certificates
from ropewalk.storage.nats.connection import connect
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.security import Security
from ropewalk.storage.urls import open_engine
from tests.access.secured import access_folder
from tests.runtime.served import counters
from tests.storage.nats.conftest import configured


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A server's self-signed certificate for `localhost`, and a client's with its authority."""
    folder = tmp_path_factory.mktemp("keys")
    create_certificates(folder, ["node"])
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=localhost "
        "-addext subjectAltName=DNS:localhost -keyout server.key -out server.pem"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return folder


def tls(keys: Path, more: str = "") -> str:
    return f'tls {{ cert_file: "{keys}/server.pem", key_file: "{keys}/server.key", timeout: 60, {more} }}'


def append(folder: Path, servers: str, options: str) -> int:
    async def main() -> int:
        engine = open_engine(f"nats://{servers}?monitor=off&replicas=1&folder={folder}/node&{options}")
        try:
            return await (await engine.open("secured", 0)).log.append(b"record")
        finally:
            await engine.close()

    return asyncio.run(main())


def refusal(server: LocalServers, **options: str) -> str:
    with pytest.raises(NotAccepted) as refused:
        asyncio.run(connect(server.urls_from(0), name="ada", timeout_s=0.3, security=Security(options)))
    return str(refused.value)


def test_a_client_certificate_is_shown_to_a_server_that_handshakes_first(keys: Path, tmp_path: Path) -> None:
    demands = f'ca_file: "{keys / AUTHORITY_FILE}", verify: true, handshake_first: true'
    with configured(tmp_path, tls(keys, demands)) as server:
        options = f"tls=first&tls_name=localhost&tls_ca={keys}/server.pem&tls_cert={keys}/node.pem"
        assert append(tmp_path, server.addresses[0], options) == 1
        assert append(tmp_path, server.addresses[0], f"{options}&tls_key={keys}/node.pem") == 2
        assert "certificate is not accepted" in refusal(server, tls="first", tls_name="localhost")


def test_a_client_certificate_of_another_authority_is_named_as_the_cause(keys: Path, tmp_path: Path) -> None:
    create_certificates(tmp_path, ["stranger"])
    with configured(tmp_path, tls(keys, f'ca_file: "{keys / AUTHORITY_FILE}", verify: true')) as server:
        trust = {"tls_name": "localhost", "tls_ca": f"{keys}/server.pem"}
        # The reset of the connection may overtake the server's alert.
        refusals = (refusal(server, **trust, tls_cert=f"{tmp_path}/stranger.pem") for _ in range(50))
        assert any("rejects this client's certificate" in each for each in refusals)


def test_a_first_server_that_is_passed_over_is_named_with_the_reason(
    keys: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with configured(tmp_path, tls(keys)) as server:
        [address] = server.addresses
        by_name = address.replace("127.0.0.1", "localhost")
        assert append(tmp_path, f"{address},{by_name}", f"tls_ca={keys}/server.pem") == 1
    assert f"Can't use the first NATS server, {address}. Its certificate is not accepted" in caplog.text
    assert f"This node uses {by_name}" in caplog.text


def test_a_server_that_ends_a_tls_connection_causes_no_warning_of_asyncio(
    keys: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(server: LocalServers) -> None:
        lost = asyncio.Event()

        async def disconnected() -> None:
            lost.set()

        security = Security({"tls_name": "localhost", "tls_ca": f"{keys}/server.pem"})
        options = {"disconnected_cb": disconnected}
        connection = await connect(server.urls_from(0), name="ada", timeout_s=30, options=options, security=security)
        try:
            await asyncio.to_thread(server.stop_all)
            await asyncio.wait_for(lost.wait(), 60)
        finally:
            await connection.close()

    with configured(tmp_path, tls(keys)) as server:
        asyncio.run(main(server))
    assert "eof_received" not in caplog.text


def test_a_server_without_tls_is_refused_if_the_url_demands_it(one_server: LocalServers) -> None:
    assert "demands TLS" in refusal(one_server, tls="true")


@pytest.mark.parametrize(("user", "login"), [("ada@", 'user: ada, password: "s@cret"'), ("", 'token: "s@cret"')])
def test_a_password_or_token_is_read_from_a_file(user: str, login: str, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("s@cret\n")
    with configured(tmp_path, f"authorization {{ {login} }}") as server:
        assert append(tmp_path, user + server.addresses[0], f"password_file={tmp_path}/password") == 1


def test_a_changed_file_is_read_again_unless_it_is_broken(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "password"
    file.write_text("old")
    security = Security({"password_file": str(file)})
    for content in ("newer", ""):
        file.write_text(content)
        assert security.secrets().password == "newer"
    assert "it is empty. Its previous content stays in use" in caplog.text


class NKey:
    """A key of an operator (O), an account (A) or a user (U)."""

    def __init__(self, kind: str) -> None:
        self._key, prefix = Ed25519PrivateKey.generate(), (ord(kind) - ord("A")) << 3
        self.public = self._encoded(bytes([prefix]) + self._key.public_key().public_bytes_raw())
        self.seed = self._encoded(bytes([18 << 3 | prefix >> 5, (prefix & 31) << 3]) + self._key.private_bytes_raw())

    def jwt(self, subject: NKey, kind: str, **claims: object) -> str:
        body = {"iss": self.public, "sub": subject.public, "iat": 1, "nats": {"type": kind, "version": 2, **claims}}
        parts = [json.dumps(each).encode() for each in ({"typ": "JWT", "alg": "ed25519-nkey"}, body)]
        signed = b".".join(base64.urlsafe_b64encode(each).rstrip(b"=") for each in parts)
        return (signed + b"." + base64.urlsafe_b64encode(self._key.sign(signed)).rstrip(b"=")).decode()

    @staticmethod
    def _encoded(raw: bytes) -> str:
        return base64.b32encode(raw + binascii.crc_hqx(raw, 0).to_bytes(2, "little")).decode().rstrip("=")


def test_a_user_logs_in_with_an_nkey(tmp_path: Path) -> None:
    user = NKey("U")
    (tmp_path / "user.nk").write_text(user.seed)
    with configured(tmp_path, f"authorization {{ users: [{{ nkey: {user.public} }}] }}") as server:
        assert append(tmp_path, server.addresses[0], f"creds={tmp_path}/user.nk") == 1


def test_a_user_logs_in_with_a_creds_file(tmp_path: Path) -> None:
    operator, system, account, user = map(NKey, "OAAU")
    unlimited = dict.fromkeys(("subs", "data", "payload"), -1)
    limits = unlimited | dict.fromkeys(("conn", "disk_storage", "streams"), -1)
    (tmp_path / "user.creds").write_text(
        f"-----BEGIN NATS USER JWT-----\n{account.jwt(user, 'user', **unlimited)}\n------END NATS USER JWT------\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{user.seed}\n------END USER NKEY SEED------\n"
    )
    settings = f"""
    operator: "{operator.jwt(operator, "operator")}"
    system_account: {system.public}
    resolver: MEMORY
    resolver_preload {{
        {system.public}: "{operator.jwt(system, "account")}"
        {account.public}: "{operator.jwt(account, "account", limits=limits)}"
    }}"""
    with configured(tmp_path, settings) as server:
        assert append(tmp_path, server.addresses[0], f"creds={tmp_path}/user.creds") == 1


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("a?tls=false", "Use tls=true or tls=first"),
        ("a?tls_ca=", "tls_ca in the URL of NATS is empty"),
        ("a?tls_ca={file}.absent", r"tls_ca=.*absent for NATS: No such file"),
        ("a?tls_cert={file}", "must be in PEM format"),
        ("a?tls_key={file}", "Add tls_cert"),
        ("a?creds={file}", "no valid NKey seed"),
        ("ada@a?creds={file}", "both a user and creds"),
        ("ada:secret@a?password_file={file}", "both a password and password_file"),
    ],
)
def test_options_that_can_not_work_are_refused_without_showing_secrets(
    url: str, message: str, tmp_path: Path
) -> None:
    (tmp_path / "file").write_text("secret")
    with pytest.raises(Rejected, match=message) as refused:
        open_engine("nats://" + url.format(file=tmp_path / "file") + "&monitor=off")
    assert "secret" not in str(refused.value).replace(str(tmp_path), "")


def test_a_node_without_access_control_does_not_join_nodes_with_it(one_server: LocalServers, tmp_path: Path) -> None:
    def node(name: str, access: Path | None):
        engine = open_engine(
            f"nats://{one_server.addresses[0]}?monitor=off&replicas=1&namespace=secured"
            f"&name={name}&folder={tmp_path / name}"
        )
        return open_guarded_nodes([counters()], engine, access=access, check=False)

    async def main() -> None:
        async with node("a", access_folder(tmp_path / "acc") / "node"):
            with pytest.raises(Rejected, match="Add --access FOLDER"):
                await node("b", None).__aenter__()

    asyncio.run(main())
