"""The Helm commands of 0.2.0 give an open cluster and those of 0.3.0 a secured one. An upgrade changes neither."""

import json
import re
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.deploy.test_files import DEPLOY, PROGRAMS, said

pytestmark = pytest.mark.slow

CHART = DEPLOY / "helm"
KINDS = {"v1": ["ConfigMap", "Secret", "Service"], "apps/v1": ["StatefulSet"], "policy/v1": ["PodDisruptionBudget"]}

SECRETS = {"secrets/seats-access": {}, "secrets/seats-nats": {}}
RUNNING = {"statefulsets/seats": {}}
OPEN, SECURED = (
    {"configmaps/seats-nats": {"data": {"nats.conf": (CHART / name).read_text()}}}
    for name in ("nats-open.conf", "nats.conf")
)


def api_with(objects: Mapping[str, dict]) -> dict[str, dict]:
    """Return the responses of a Kubernetes API server that has these objects, by path."""
    responses = {}
    for version, kinds in KINDS.items():
        root = "/api/v1" if version == "v1" else f"/apis/{version}"
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        responses[root] = {"kind": "APIResourceList", "groupVersion": version, "resources": resources}
        for kind in kinds:
            plural, base = f"{kind.lower()}s", f"{root}/namespaces/default"
            responses[f"{base}/{plural}"] = {"apiVersion": version, "kind": f"{kind}List", "items": []}
            for name in (each for each in objects if each.startswith(f"{plural}/")):
                responses[f"{base}/{name}"] = {"apiVersion": version, "kind": kind, **objects[name]}
    groups = [{"name": each[:-3], "versions": [{"groupVersion": each, "version": "v1"}]} for each in [*KINDS][1:]]
    release = {"major": "1", "minor": "33", "gitVersion": "v1.33.0"}
    return responses | {"/api": {"versions": ["v1"]}, "/apis": {"groups": groups}, "/version": release}


def rendered(folder: Path, objects: Mapping[str, dict], values: str = "") -> str:
    """Render the chart with the documented values, against a stand-in for a cluster."""
    responses = api_with(objects)

    class Api(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            response = responses.get(self.path.partition("?")[0])
            self.send_response(200 if response else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(response or {}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        (folder / "kubeconfig").touch(0o600)
        cluster = [f"--kubeconfig={folder}/kubeconfig", f"--kube-apiserver=http://127.0.0.1:{server.server_port}"]
        options = ["--dry-run=server", "--disable-openapi-validation", "--take-ownership", "--namespace=default"]
        try:
            return said(
                "helm", "template", "seats", CHART, *cluster, *options, f"--set=image=x,service=seats:seats,{values}"
            )
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def own_cache(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))


@pytest.mark.parametrize(
    ("objects", "values", "is_secured"),
    [
        pytest.param({}, "", False, id="the installation of 0.2.0"),
        pytest.param(SECRETS, "", True, id="the installation of 0.3.0"),
        pytest.param({"secrets/seats-nats": {}}, "", True, id="a forgotten Secret"),
        pytest.param(SECRETS, "requireSecrets=true", True, id="required Secrets"),
        pytest.param({}, "accessSecret=later", True, id="a named Secret"),
        pytest.param(OPEN | RUNNING | SECRETS, "", False, id="an upgrade from 0.2.0"),
        pytest.param(SECURED | RUNNING, "", True, id="an upgrade from 0.3.0 whose Secrets are lost"),
        pytest.param(OPEN | SECRETS, "access=true", True, id="the switch of a stopped cluster"),
    ],
)
def test_a_release_is_wholly_open_or_wholly_secured(tmp_path, objects, values, is_secured) -> None:
    made = rendered(tmp_path, objects, values)
    secured = ["--access=", "secretName", "port: 443", "HTTPS", "https", "tls_cert=", "verify_and_map", "nats-tls"]
    open_ = ["port: 80\n", "scheme: HTTP ", "http: 8222", "monitor=127.0.0.1:8222\n"]
    assert [each for each in secured + open_ if each in made] == (secured if is_secured else open_)


@pytest.mark.parametrize(
    ("objects", "values", "reason"),
    [
        (OPEN | RUNNING, "access=true", "kubectl delete statefulset seats"),
        (SECURED, "access=false", "release that is secured"),
        ({}, "requireSecrets=true", "has no Secret seats-access"),
        (OPEN | RUNNING | SECRETS, "requireSecrets=true", "would have no access control"),
        ({}, "access=flase", "true, false or auto"),
    ],
)
def test_a_switch_that_would_break_or_open_the_cluster_is_refused(tmp_path, objects, values, reason) -> None:
    with pytest.raises(AssertionError, match=reason):
        rendered(tmp_path, objects, values)


def test_the_reused_values_of_0_2_0_and_a_secret_of_cert_manager_give_valid_objects(tmp_path) -> None:
    first = {"image", "service", "nodes", "natsImage", "storage", "storageClass", "resources", "natsResources"}
    later = {*re.findall(r"^(\w+):", (CHART / "values.yaml").read_text(), re.MULTILINE)} - first
    reused = rendered(tmp_path, OPEN | RUNNING, ",".join(f"{name}=null" for name in later))
    assert '[sleep, "10"]' in reused
    managed = rendered(tmp_path, SECRETS, "tlsSecret=public")
    assert re.search(r"name: public\s+items:.*path: tls/tls.crt.*path: tls/tls.key", managed)
    (tmp_path / "made.yaml").write_text(reused + managed)
    said("kubernetes-validate", "--strict", tmp_path / "made.yaml")
    said(PROGRAMS / "nats-server", "-t", "--config", CHART / "nats-open.conf", "--name=a", "--routes=nats://b:6222")
