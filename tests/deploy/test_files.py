"""The files in `deploy/` can be read by the tools that they are for, and use options that nodes and servers have."""

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from ropewalk.access import create_access_folders
from ropewalk.access.service import node_folder
from ropewalk.cli.launch.serve import serve
from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.errors import NotAccepted
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.connection import check_syncs, connect
from ropewalk.storage.nats.engine import open_nats
from ropewalk.storage.nats.reports import Monitors
from ropewalk.storage.nats.security import Security
from tests.access.test_certificates import redate
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

DEPLOY = Path(__file__).parents[2] / "deploy"
CONFIG = DEPLOY / "helm" / "nats.conf"
NATS_TLS = "/etc/ropewalk/nats"
PROGRAMS = Path(sys.executable).parent


def said(*command: str | Path, cwd: Path | None = None) -> str:
    ran = subprocess.run(command, capture_output=True, text=True, check=False, cwd=cwd)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def secured_config(folder: Path) -> Path:
    """Create the certificates of NATS in a folder, and return a copy of its configuration that uses them."""
    if not (folder / "nats-tls").exists():
        create_access_folders(folder / "nats-tls", ["nats", "localhost"])
    config = folder / "nats.conf"
    config.write_text(
        CONFIG.read_text().replace(NATS_TLS, f"{folder}/nats-tls/node").replace("/var/lib/nats", str(folder))
    )
    return config


def check_server(arguments: Sequence[str], folder: Path) -> None:
    """The server takes its options and its file."""
    options = re.sub(r"--config[= ]\S+", f"--config={secured_config(folder)}", " ".join(arguments)).split()
    said(PROGRAMS / "nats-server", "-t", *options)


def check_node(arguments: Sequence[str], folder: Path) -> Mapping[str, str]:
    """The node takes its options and its engine's; returns the latter."""
    given = serve.make_context("serve", [*arguments]).params
    assert given["host"] == "0.0.0.0"
    assert given["access"] == "/etc/ropewalk/access"
    assert f"tls_cert={NATS_TLS}/tls.pem" in given["engine"]
    secured_config(folder.parent)
    url = str(given["engine"]).replace(NATS_TLS, f"{folder.parent}/nats-tls/node")
    options = dict(parse_qsl(urlsplit(url).query))
    url = url.replace(f"folder={options['folder']}", f"folder={folder}")
    # It names the node as its pod is named.
    asyncio.run(open_nats(url.replace("$(POD)", "seats-0")).close())
    return options


def test_systemd_reads_the_units_and_they_start_what_there_is(tmp_path: Path) -> None:
    units = sorted((DEPLOY / "systemd").glob("*.service"))
    copies = [tmp_path / unit.name for unit in units]
    for unit, copy in zip(units, copies, strict=True):
        copy.write_text(unit.read_text().replace("/srv/seats/.venv/bin", str(PROGRAMS)))
    ran = subprocess.run(["systemd-analyze", "verify", *copies], capture_output=True, text=True, check=False)
    # Unknown settings are told, and not counted as errors.
    assert (ran.returncode, [line for line in ran.stderr.splitlines() if str(tmp_path) in line]) == (0, [])
    nats, node = (
        re.findall(r"^ExecStart=\S+ (.*)$", unit.read_text().replace("\\\n", ""), re.MULTILINE)[0] for unit in units
    )
    check_server(nats.replace("%H", "a").split(), tmp_path)
    check_node(node.split()[1:], tmp_path / "node")


def test_the_image_has_all_that_its_package_is_built_from_and_starts_what_there_is(tmp_path: Path) -> None:
    """No container engine runs here, so the steps that can be wrong are done without one."""
    instructions = dict.fromkeys(re.findall(r"^([A-Z]+) (.+)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE))
    copied = [given.split() for name, given in instructions if name == "COPY" and not re.search(r"\$|--from", given)]
    for *files, to in copied:
        (tmp_path / to).parent.mkdir(parents=True, exist_ok=True)
        for file in files:
            said("cp", "-r", DEPLOY.parent / file, tmp_path / to)
    said(PROGRAMS / "python", "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path / "built", cwd=tmp_path)
    assert len([*(tmp_path / "built").glob("*.whl")]) == 1
    [start] = [json.loads(given) for name, given in instructions if name == "ENTRYPOINT"]
    assert start[:2] == ["ropewalk", "serve"]
    check_node(
        [
            *start[2:],
            "first_service:seats",
            "--access=/etc/ropewalk/access",
            f"--engine=nats://a?folder=x&monitor=https://a:8222&tls_cert={NATS_TLS}/tls.pem",
        ],
        tmp_path / "node",
    )


def test_compose_reads_its_file_and_each_node_has_a_name_and_a_server(tmp_path: Path) -> None:
    services = json.loads(said("docker-compose", "--file", DEPLOY / "compose.yaml", "config", "--format", "json"))[
        "services"
    ]
    nodes = {name: each["command"] for name, each in services.items() if name.startswith("node-")}
    for name, command in nodes.items():
        options = check_node(["--host", "0.0.0.0", *command], tmp_path / name)
        assert (options["name"], options["listen"]) == (name, ":7000")
        assert urlsplit(options["monitor"]).hostname in services
    for name in services.keys() - nodes.keys() - {"setup"}:
        check_server(services[name]["command"], tmp_path)
    [script] = services["setup"]["command"]
    script = re.sub(r" /(?=operator|etc)", f" {tmp_path}/", script).replace("chown -R 1000", "ls")
    for name in ("access", "nats"):
        (tmp_path / "etc/ropewalk" / name).mkdir(parents=True)
    said("sh", "-ec", f"PATH={PROGRAMS}:$PATH\n{script}{script}")
    assert node_folder(tmp_path / "etc/ropewalk/access").settings.tls
    assert {each.name for each in (tmp_path / "etc/ropewalk/nats").iterdir()} == {"ca.pem", "tls.pem"}
    assert len(nodes) == 3
    built_tags = [each.get("image", name) for name, each in services.items() if "build" in each]
    assert len(set(built_tags)) == len(built_tags)


@pytest.mark.parametrize(
    ("setting", "has_port"), [("nodes=3", True), ("options.workers=2", False), ("extraArgs={--workers=2}", False)]
)
def test_the_chart_fixes_the_port_for_other_nodes_unless_a_node_has_workers(setting: str, has_port: bool) -> None:
    assert ("&listen=:7000&" in said("helm", "template", "seats", DEPLOY / "helm", "--set", setting)) == has_port


def test_the_chart_is_sound_and_kubernetes_knows_all_that_it_makes(tmp_path: Path) -> None:
    said("helm", "lint", "--strict", DEPLOY / "helm")
    made = said("helm", "template", "seats", DEPLOY / "helm", "--set", "nodes=5,storageClass=fast,storage=1.5Ti")
    (tmp_path / "made.yaml").write_text(made)
    # The oldest version that the chart admits, and the newest that is known.
    for version in (["--kubernetes-version", "1.29"], []):
        said("kubernetes-validate", "--strict", *version, tmp_path / "made.yaml")
    servers, nodes = made.split("\n      containers:\n")
    check_server(
        [each.replace("$(POD)", "seats-0") for each in re.findall(r"^ +- (--\S+)$", servers, re.MULTILINE)], tmp_path
    )
    arguments = re.findall(r"^ +- (--\S+|\S+:seats)$", nodes, re.MULTILINE)
    options = check_node(["--host=0.0.0.0", *arguments], tmp_path / "node")
    assert options["name"] == "$(POD)"
    assert nodes.count("storageClassName: fast") == 2
    assert "max_file_store: 1179648MB" in made
    assert made.count("httpGet") == made.count("scheme: HTTPS") == 3


def test_max_file_store_is_raised_without_a_change_of_the_volume_claims() -> None:
    usual, raised = (
        said("helm", "template", "seats", DEPLOY / "helm", "--set", f"maxFileStore={size}") for size in ("", "15Gi")
    )
    assert "max_file_store: 7680MB" in usual
    assert "max_file_store: 15360MB" in raised
    assert raised.partition("volumeClaimTemplates")[2] == usual.partition("volumeClaimTemplates")[2] != ""


def test_a_pod_serves_until_it_is_out_of_its_service_and_still_has_time_to_answer() -> None:
    made = said("helm", "template", "seats", DEPLOY / "helm", "--set", "preStopSeconds=45")
    [pause_s] = re.findall(r'preStop:\s+exec: { command: \[sleep, "(\d+)"\] }', made)
    [grace_s] = re.findall(r"terminationGracePeriodSeconds: (\d+)", made)
    assert int(pause_s) == 45
    assert int(grace_s) - int(pause_s) > DEADLINE_MAX_S


def test_each_template_sets_the_variable_of_the_liveness_check() -> None:
    [variable] = [each.envvar for each in serve.params if each.name == "liveness_timeout"]
    files = [(DEPLOY / name).read_text() for name in ("compose.yaml", "systemd/ropewalk-node.service")]
    for text in [*files, said("helm", "template", "seats", DEPLOY / "helm")]:
        assert re.search(rf'{variable}(=|: "|\s+value: ")120\b', text)


def test_the_chart_refuses_four_nodes() -> None:
    with pytest.raises(AssertionError, match="nodes must be 3 or 5"):
        said("helm", "template", "seats", DEPLOY / "helm", "--set", "nodes=4")


async def log_in(port: str, options: Mapping[str, str], *, timeout_s: float) -> None:
    connection = await connect(
        [f"nats://127.0.0.1:{port}"], name="a", timeout_s=timeout_s, security=Security(options)
    )
    await connection.close()


async def certificate_warnings(port: str, options: Mapping[str, str]) -> list[str]:
    monitors = Monitors([f"https://127.0.0.1:{port}"], Security(options))
    async with asyncio.timeout(60):
        wait = Wait()
        while not await monitors.read_all():
            await wait.pause()
    await monitors.close()
    return monitors.certificate_warnings()


def test_the_server_s_file_passes_what_a_node_checks(tmp_path: Path) -> None:
    client, route, monitor = map(str, claim_ports(3))
    config, keys = secured_config(tmp_path), tmp_path / "nats-tls"
    redate(keys, days=9)
    config.write_text(config.read_text().replace("8222", monitor).replace("0.0.0.0:6222", f"127.0.0.1:{route}"))
    command = [PROGRAMS / "nats-server", "--config", config, "--name", "a", "--addr", "127.0.0.1"]
    command += ["--port", client, "--routes", f"nats://127.0.0.1:{route}"]

    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        try:
            lines = []
            for line in server.stderr or ():
                lines.append(line)
                if "Server is ready" in line:
                    break
            assert "Server is ready" in lines[-1], "".join(lines)
            trusting = {"tls_name": "nats", "tls_ca": str(keys / "ca.pem")}
            asyncio.run(check_syncs(f"https://127.0.0.1:{monitor}", Security(trusting)))
            asyncio.run(log_in(client, {**trusting, "tls_cert": str(keys / "node/tls.pem")}, timeout_s=60))
            [warning] = asyncio.run(certificate_warnings(monitor, trusting))
            assert "of the NATS server a expires" in warning
            for stranger in (trusting, {**trusting, "tls_cert": str(keys / "edge/tls.pem")}):
                with pytest.raises(NotAccepted):
                    asyncio.run(log_in(client, stranger, timeout_s=0.1))
            # Without the other servers it is alive, and has not started.
            probes = re.findall(r'path: "?(/healthz[^",]*)', (DEPLOY / "helm/templates/nodes.yaml").read_text())
            statuses = [
                httpx.get(f"https://127.0.0.1:{monitor}{path}", trust_env=False, verify=False).status_code
                for path in probes
            ]
            assert statuses == [503, 200]
        finally:
            server.terminate()
