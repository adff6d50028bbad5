"""A real kube-apiserver and its etcd on the loopback interface. No controller or kubelet runs, so no pod does."""

import json
import subprocess
from contextlib import ExitStack, contextmanager, suppress

from ropewalk.host.ports import claim_ports
from tests.deploy.test_files import said
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

TOKEN = "test-only-token"


@contextmanager
def api_server(folder):
    """Yield an HTTP client of an admin. `folder/kubeconfig` has the same login."""
    port, *others = claim_ports(3)
    url, (store, peer) = f"https://127.0.0.1:{port}", (f"http://127.0.0.1:{each}" for each in others)
    said("openssl", "genrsa", "-out", folder / "accounts.key", "2048")
    (folder / "tokens.csv").write_text(f"{TOKEN},test,test,system:masters\n")
    config = {
        "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": "apiserver.crt"}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").touch(0o600)
    (folder / "kubeconfig").write_text(json.dumps(config))
    etcd = [
        "etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}", f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
    ]  # fmt: skip
    server = [
        "kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--secure-port={port}",
        "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
        "--cert-dir=.", "--token-auth-file=tokens.csv", f"--service-account-issuer={url}",
        "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
        "--disable-admission-plugins=ServiceAccount",
    ]  # fmt: skip
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("wb"))
        for command in (etcd, server):
            process = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=log, stderr=log))
            stack.callback(process.kill)
        login = {"authorization": f"Bearer {TOKEN}"}
        http = stack.enter_context(httpx.Client(base_url=url, headers=login, verify=False, trust_env=False))
        until_sync(lambda: process.poll() is not None or _is_ready(http))
        assert process.poll() is None, (folder / "log").read_text()[-3_000:]
        yield http


def _is_ready(http):
    with suppress(httpx.TransportError):
        return http.get("/readyz").is_success
    return False
