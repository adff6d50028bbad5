"""The chart and Compose run a system, with its options, ports, secret files and regions."""

import secrets
import ssl

import pytest

from tests.app.data_tools.test_export import run
from tests.deploy.containers import ADDRESSES, REGIONS, Containers, rendered
from tests.deploy.test_files import said
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync
from tests.systems.commerce.checkout.shops import GOODS

CARD, BANK = "9912345678901239", "991000122"
FILES = "/etc/ropewalk/secrets/files"
ORIGINS = ["https://one.example", "https://two.example"]
OPTIONS = {
    "payments": {"cards-port": 8583, "cards-key": f"{FILES}/card.key", "hold-repeats": True, "partitions": 2},
    "clinical": {"site": "north", "allow-origin": ORIGINS},
    "commerce": {"catalogue": f"{FILES}/goods.csv"},
    "logistics": {"max-speed": 1_000_000, "accept-missed": False},
    "media": {"retention-days": 30},
}
NODES = {"payments": 2, "media": 2}
"""A second node shows that they share the card key, and the video. The other systems run one, to save time."""


def cli(*words):
    done = run(*words)
    assert done.exit_code == 0, done.output
    return done.stdout


def check_payments(http, cluster, monkeypatch):
    http.post("/institutions", json={"routing": BANK, "name": "HARBOR"}).raise_for_status()
    http.post("/accounts", json=[{"routing": BANK, "number": "1", "overdraft": True}]).raise_for_status()
    cli("payments", "cards", "programme", BANK, CARD[:6])
    cli("payments", "cards", "issue", BANK, 1, CARD, "--expires", 4912, "--limit", 100, "--day-limit", 500)
    cli("access", "certify", "acquirer", "--folder", cluster.access)
    cli("access", "grant", "cert:acquirer", "--role", "client")
    assert 8583 in cluster.published
    with monkeypatch.context() as acquirer:
        acquirer.setenv("ROPEWALK_CLIENT_CERT", str(cluster.access / "acquirer.pem"))
        other_node = f"{ADDRESSES[1]}:{cluster.ports[8583]}"
        until_sync(lambda: not run("payments", "cards", "authorise", CARD, 1, "--address", other_node).exit_code)
    assert cli("sql", "SELECT max(amount) AS held FROM transfers").split() == ["held", "100"]


def check_clinical(http, *_):
    key = cli("access", "create", "ward", "--role", "client", "--as", "Practitioner/17").strip()
    for origin in ORIGINS:
        headers = {"Origin": origin, "Authorization": f"Bearer {key}"}
        written = http.put("/fhir/Patient/p", json={"resourceType": "Patient", "id": "p"}, headers=headers)
        assert written.raise_for_status().headers["access-control-allow-origin"] == origin
    assert http.get("/exchange").json()["site"] == "north"


def check_commerce(http, *_):
    assert cli("sql", "SELECT sum(on_hand) AS units FROM stock").split() == ["units", "11"]
    assert http.get("/variants/rose").json()["price"] == 3500


def check_logistics(http, *_):
    # Only the option lets a van go this fast.
    for lat, time in (52, 1767258000), (53, 1767258060):
        stored = http.get(f"/?id=van&lat={lat}&lon=13&timestamp={time}").json()
        assert stored == {"new": 1, "repeated": 0, "set_aside": 0}


def check_media(http, cluster, _):
    http.put("/film/0.ts", content=b"frames").raise_for_status()
    playlist = "#EXTM3U\n#EXT-X-TARGETDURATION:6\n#EXTINF:6,\n0.ts\n#EXT-X-ENDLIST\n"
    http.put("/film/index.m3u8", content=playlist).raise_for_status()
    until_sync(lambda: all(http.get(f"{url}/film/0.ts").content == b"frames" for url in cluster.nodes))


def check(system, cluster, monkeypatch):
    url, key = next(iter(cluster.nodes)), (cluster.access / "admin.key").read_text().strip()
    monkeypatch.setenv("ROPEWALK_URL", url)
    monkeypatch.setenv("ROPEWALK_API_KEY", key)
    monkeypatch.setenv("ROPEWALK_CA", str(cluster.access / "ca.pem"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(cluster.folder))
    tls = ssl.create_default_context(cafile=cluster.access / "ca.pem")
    with httpx.Client(base_url=url, verify=tls, headers={"Authorization": f"Bearer {key}"}, trust_env=False) as http:
        regions = set(REGIONS[: len(cluster.nodes)])
        until_sync(lambda: {each["region"] for each in http.get("/cluster").json()["members"]} == regions)
        globals()[f"check_{system}"](http, cluster, monkeypatch)


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    (folder := tmp_path / "files").mkdir()
    (folder / "goods.csv").write_text(GOODS)
    return folder


@pytest.mark.parametrize("system", OPTIONS)
def test_the_chart_runs_a_system(system, files, tmp_path, monkeypatch):
    (files / "card.key").write_text(secrets.token_hex(32))
    values = {"system": system, "options": OPTIONS[system], "secretFiles": ["files"], "regions": REGIONS}
    with Containers(tmp_path) as cluster:
        cluster.run_chart(values, {"files": files}, NODES.get(system, 1))
        check(system, cluster, monkeypatch)
        server = httpx.get(f"https://{ADDRESSES[2]}:{cluster.ports[8222]}/varz", verify=False, trust_env=False).json()
        assert (server["tags"], server["jetstream"]["config"]["unique_tag"]) == (["region:us-east"], "region:")


@pytest.mark.parametrize(
    ("system", "options"),
    [
        pytest.param("payments", "--cards-port=8583 --cards-key=/etc/ropewalk/secrets/card.key", id="payments"),
        pytest.param("commerce", "--catalogue=/etc/ropewalk/secrets/goods.csv", id="commerce"),
    ],
)
def test_compose_runs_a_system(system, options, files, tmp_path, monkeypatch):
    monkeypatch.setenv("SYSTEM", system)
    monkeypatch.setenv("OPTIONS", options)
    monkeypatch.setenv("SECRET_FILES", str(files) if system == "commerce" else "")
    for name, region in zip("ABC", REGIONS, strict=True):
        monkeypatch.setenv(f"REGION_{name}", region)
    with Containers(tmp_path) as cluster:
        cluster.run_compose(NODES.get(system, 1))
        check(system, cluster, monkeypatch)


def test_regions_narrow_the_users_placement_and_kubernetes_knows_all_fields(tmp_path):
    on_disks = {"key": "disk", "operator": "Exists"}
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    zone = "topology.kubernetes.io/zone"
    values = {
        "system": "media",
        "ports": {"debug": 9000},
        "secretFiles": ["a.b"],
        "regions": REGIONS,
        "regionLabel": zone,
        "affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchExpressions": [on_disks]}]}}},
        "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}],
    }
    pod = rendered(tmp_path, values)["StatefulSet", "bank"]["spec"]["template"]["spec"]
    said("kubernetes-validate", "--strict", tmp_path / "manifest.yaml")
    [term] = pod["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]
    assert term["matchExpressions"] == [on_disks, {"key": zone, "operator": "In", "values": REGIONS}]
    assert [each["topologyKey"] for each in pod["topologySpreadConstraints"]] == ["rack", zone]
    assert {"name": "ROPEWALK_ADVERTISE", "value": "$(POD).bank-nodes"} in pod["containers"][0]["env"]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"options": {"cards-port": 8583}}, "the same card key"),
        ({"options": {"cards-port": 8583, "cards-key": "/var/lib/ropewalk/card.key"}}, "the same card key"),
        ({"options": {"--hold-repeats": True}}, "without its dashes"),
        ({"options": {"engine": "memory:"}}, "the chart's to set"),
        ({"ports": {"mine": 4222}}, "The port mine is 4222"),
        ({"regions": ["a", "b", "b"]}, "three or more"),
        ({"system": "media", "partitions": 2}, "media has no partitions"),
    ],
)
def test_the_chart_refuses_values_that_could_not_run(values, message, tmp_path):
    with pytest.raises(AssertionError, match=message):
        rendered(tmp_path, {"system": "payments", **values})
