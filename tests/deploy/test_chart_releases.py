"""The chart is installed and upgraded on a real API server, in namespaces that enforce Pod Security `restricted`.

A release is secured unless its values say otherwise, and an upgrade never opens it.
"""

import json
import re
from uuid import uuid4

import pytest

from ropewalk.cli.launch.serve import serve
from tests.deploy.api_server import api_server
from tests.deploy.test_files import DEPLOY, PROGRAMS, said

CHART = DEPLOY / "helm"
SECRETS, OPEN, SECURED, RUNNING = {"seats-access", "seats-nats"}, {"open"}, {"secured"}, {"running"}


class Namespace:
    def __init__(self, http, folder):
        self.http, self.folder, self.name = http, folder, str(uuid4())
        self.stateful_set = f"/apis/apps/v1/namespaces/{self.name}/statefulsets/seats"
        metadata = {"name": self.name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        http.post("/api/v1/namespaces", json={"metadata": metadata}).raise_for_status()

    def create(self, kind, name, **fields):
        return self.http.post(f"/api/v1/namespaces/{self.name}/{kind}", json={"metadata": {"name": name}, **fields})

    def apply(self, objects, values="", *more):
        """Create what exists beforehand, install or upgrade the chart, and return its manifest."""
        if objects & (OPEN | SECURED):
            self.apply(set(), f"access={json.dumps(objects >= SECURED)}")
            if not objects & RUNNING:
                self.http.delete(self.stateful_set).raise_for_status()
        for name in objects & SECRETS:
            self.create("secrets", name).raise_for_status()
        options = [f"--kubeconfig={self.folder}/kubeconfig", f"--namespace={self.name}", "--output=json", *more]
        values = f"--set=image=x,service=seats:seats,{values}"
        return json.loads(said("helm", "upgrade", "--install", "seats", CHART, values, *options))["manifest"]

    def pod(self):
        """Return the spec of the pod that the StatefulSet's controller would create."""
        spec = self.http.get(self.stateful_set).json()["spec"]
        claims = [each["metadata"]["name"] for each in spec["volumeClaimTemplates"]]
        pod = spec["template"]["spec"]
        pod["volumes"] += [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in claims]
        return pod


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with api_server(folder := tmp_path_factory.mktemp("kubernetes")) as http:
        yield http, folder


@pytest.fixture
def namespace(server, monkeypatch):
    monkeypatch.setenv("KUBECACHEDIR", str(server[1]))
    return Namespace(*server)


@pytest.mark.parametrize(
    ("objects", "values", "is_secured"),
    [
        pytest.param(set(), "", True, id="no Secrets yet"),
        pytest.param(set(), "access=false", False, id="open by choice"),
        pytest.param(SECRETS, "", True, id="both Secrets"),
        pytest.param({"seats-nats"}, "", True, id="a forgotten Secret"),
        pytest.param(set(), "accessSecret=later", True, id="a named Secret"),
        pytest.param(OPEN | RUNNING | SECRETS, "access=false", False, id="an open upgrade"),
        pytest.param(SECURED | RUNNING, "", True, id="an upgrade from 0.3.0 whose Secrets are lost"),
        pytest.param(OPEN | SECRETS, "access=true", True, id="the switch of a stopped cluster"),
    ],
)
def test_a_release_is_wholly_open_or_wholly_secured(namespace, objects, values, is_secured) -> None:
    made = namespace.apply(objects, values)
    secured = ["--access=", "secretName", "port: 443", "HTTPS", "https", "tls_cert=", "verify_and_map", "nats-tls"]
    open_ = ["port: 80\n", "scheme: HTTP ", "http: 8222", "monitor=127.0.0.1:8222\n"]
    assert [each for each in secured + open_ if each in made] == (secured if is_secured else open_)
    assert ("--no-access" in made) != is_secured


@pytest.mark.parametrize(
    ("objects", "values", "reason"),
    [
        (OPEN | RUNNING, "access=true", "kubectl delete statefulset seats"),
        (SECURED, "access=false", "release that is secured"),
        (OPEN | RUNNING | SECRETS, "", "To keep it so, set access=false"),
        (set(), "access=auto", "true or false"),
        (set(), "archive=/var/lib/ropewalk/archive", "that all pods share"),
        (set(), "archiveKeep=7d", "needs archive"),
        (set(), "antiAffinity=soft", "required or preferred"),
    ],
)
def test_a_switch_that_would_break_or_open_the_cluster_is_refused(namespace, objects, values, reason) -> None:
    with pytest.raises(AssertionError, match=reason):
        namespace.apply(objects, values)


def test_the_reused_values_of_0_2_0_give_a_valid_pod(namespace) -> None:
    first = {"image", "service", "nodes", "natsImage", "storage", "storageClass", "resources", "natsResources"}
    later = {*re.findall(r"^(\w+):", (CHART / "values.yaml").read_text(), re.MULTILINE)} - first
    reused = namespace.apply(
        OPEN | RUNNING, ",".join(f"{name}=null" for name in later - {"access"}) + ",access=false"
    )
    assert '[sleep, "10"]' in reused
    assert "requiredDuringScheduling" in reused
    namespace.create("pods", "seats-0", spec=namespace.pod()).raise_for_status()
    said(PROGRAMS / "nats-server", "-t", "--config", CHART / "nats-open.conf", "--name=a", "--routes=nats://b:6222")


def test_a_real_app_gets_its_settings_in_a_restricted_pod(namespace, tmp_path) -> None:
    zone = {"matchExpressions": [{"key": "zone", "operator": "Exists"}]}
    copied = {"nodeSelector": {"disk": "ssd"}, "serviceAccountName": "seats", "tolerations": [{"operator": "Exists"}]}
    values = copied | {
        "archive": "/mnt/shared/a: b",
        "archiveKeep": "7d",
        "extraArgs": ["--workers", 2, "--region", "no"],
        "extraEnv": [{"name": "MAIL", "valueFrom": {"secretKeyRef": {"name": "mail", "key": "url"}}}],
        "extraEnvFrom": [{"secretRef": {"name": "bucket"}}],
        "extraVolumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}],
        "extraVolumeMounts": [{"name": "shared", "mountPath": "/mnt/shared"}],
        "antiAffinity": "preferred",
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [zone]}}
        },
    }
    (tmp_path / "values.json").write_text(json.dumps(values))
    made = namespace.apply(SECRETS, "tlsSecret=public", f"--values={tmp_path}/values.json")
    assert re.search(r"name: public\s+items:.*path: tls/tls.crt.*path: tls/tls.key", made)
    pod = namespace.pod()
    [node] = pod["containers"]
    given = serve.make_context("serve", [*node["args"]]).params
    assert (given["archive"], given["archive_keep"]) == (values["archive"], "7d")
    assert (given["workers"], given["region"]) == (2, "no")
    assert (node["env"][-1:], node["envFrom"]) == (values["extraEnv"], values["extraEnvFrom"])
    assert {name: pod[name] for name in copied} == copied
    assert pod["affinity"]["nodeAffinity"] == values["affinity"]["nodeAffinity"]
    assert [*pod["affinity"]["podAntiAffinity"]] == ["preferredDuringSchedulingIgnoredDuringExecution"]
    namespace.create("pods", "seats-0", spec=pod).raise_for_status()
    del node["securityContext"]
    assert "violates PodSecurity" in namespace.create("pods", "seats-1", spec=pod).text
