"""Runs the containers that the chart and Compose render, as processes: no container engine runs in the tests.

Commands, variables and files are the rendered ones, except that each machine is a loopback address, each port a free
one, and each mount a link in the container's own folder.
"""

import json
import os
import re
import subprocess
from contextlib import ExitStack, suppress

import yaml

from ropewalk.access import create_access_folders
from ropewalk.host.ports import claim_ports
from tests.deploy.test_files import DEPLOY, PROGRAMS, said
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked
from tests.support.waiting import until_sync

ADDRESSES = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
REGIONS = ["eu-west", "eu-north", "us-east"]


def rendered(folder, values):
    """Return the objects of the release `bank`, by kind and name."""
    (file := folder / "values.json").write_text(json.dumps(values))
    manifest = said("helm", "template", "bank", DEPLOY / "helm", "--values", file, "--kube-version", "1.35.0")
    (folder / "manifest.yaml").write_text(manifest)
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(manifest)}


class Containers(ExitStack):
    """Three machines. `access` is the operator's access folder, and `published` has the ports that callers reach."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.ports = dict(zip((4222, 6222, 7000, 8080, 8222, 8583), claim_ports(6), strict=True))
        self.hosts = {}
        self.nodes = {}

    def local(self, text, address):
        """Translate a container's text. Its paths become relative to its folder."""
        text = re.sub(r"\b(127\.0\.0\.1|0\.0\.0\.0)\b", address, text).replace("listen=:", f"listen={address}:")
        names = "|".join(map(re.escape, self.hosts))
        text = re.sub(rf"(^|//|,|--host )({names})(?![\w-])", lambda match: match[1] + self.hosts[match[2]], text)
        text = re.sub(r"(?<=--engine=nats://)[^?]+", lambda match: match[0].replace(",", ":4222,") + ":4222", text)
        text = re.sub(r"\b\d{4}\b", lambda match: str(self.ports.get(int(match[0]), match[0])), text)
        return re.sub(r"(?<![\w/])/(?=etc/|var/|operator)", "./", text)

    def mount(self, name, mounts):
        root = self.folder / name
        for path, source in mounts.items():
            if not source.exists():
                source.mkdir(parents=True)
            (link := root / path.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(source)
        return root

    def start(self, name, address, command, variables, mounts):
        root = self.mount(name, mounts)
        program, *words = (self.local(each, address) for each in command)
        environment = os.environ | {name: self.local(value, address) for name, value in variables.items()}
        if program == "ropewalk":
            # Compose relies on the default port.
            words = [*words[:2], f"--port={self.ports[8080]}", *words[2:]]
            process = Forked(words, root, [0, 2, 2], environment=environment)
            self.nodes[f"https://{address}:{self.ports[8080]}"] = process
        else:
            words += [f"--addr={address}", f"--port={self.ports[4222]}", "--log=log"]
            process = subprocess.Popen([PROGRAMS / program, *words], cwd=root, env=environment)
        self.enter_context(process)
        self.callback(process.kill)

    def config_file(self, text, address):
        (folder := self.folder / f"config-{address}").mkdir()
        (folder / "nats.conf").write_text(self.local(text, address))
        return folder / "nats.conf"

    def await_nodes(self):
        def is_ready(url):
            assert self.nodes[url].poll() is None
            with suppress(httpx.TransportError):
                return httpx.get(f"{url}/health", verify=False, trust_env=False).is_success
            return False

        for url in self.nodes:
            until_sync(is_ready, url, every_s=0.1)

    def run_chart(self, values, secrets, nodes):
        """Start all NATS servers, and the nodes of the first pods."""
        objects = rendered(self.folder, values)
        pod = objects["StatefulSet", "bank"]["spec"]["template"]["spec"]
        [server], [node] = pod["initContainers"], pod["containers"]
        ports = {each["name"]: each["containerPort"] for each in node["ports"]}
        self.published = {ports[each["targetPort"]] for each in objects["Service", "bank"]["spec"]["ports"]}
        self.hosts = {f"bank-{number}.bank-nodes": address for number, address in enumerate(ADDRESSES)}
        self.access = self.folder / "acc"
        create_access_folders(self.access, ADDRESSES)
        create_access_folders(self.folder / "nats", ["nats", *ADDRESSES])
        secrets = {"bank-access": self.access / "node", "bank-nats": self.folder / "nats/node", **secrets}
        volumes = {each["name"]: secrets[each["secret"]["secretName"]] for each in pod["volumes"] if "secret" in each}
        for number, address in enumerate(ADDRESSES):
            config = objects["ConfigMap", "bank-nats"]["data"]["nats.conf"]
            volumes["config"] = self.config_file(config, address).parent
            volumes |= {claim: self.folder / f"{claim}-{number}" for claim in ("logs", "snapshots")}
            fields = {
                "metadata.name": f"bank-{number}",
                "metadata.labels['topology.kubernetes.io/region']": REGIONS[number],
            }
            for container in [server, node] if number < nodes else [server]:
                variables = {}
                for each in container["env"]:
                    value = each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
                    variables[each["name"]] = _expanded(value, variables)
                command = [*container.get("command", ["nats-server"]), *container["args"]]
                command = [_expanded(each, variables) for each in command]
                mounts = {each["mountPath"]: volumes[each["name"]] for each in container["volumeMounts"]}
                self.start(f"{container['name']}-{number}", address, command, variables, mounts)
        self.await_nodes()

    def run_compose(self, nodes):
        """Run the setup twice, and start all NATS servers and the first nodes. The environment has the variables."""
        files = [f"--file={DEPLOY / name}" for name in ("compose.yaml", "compose.system.yaml")]
        services = json.loads(said("docker-compose", *files, "config", "--format", "json"))["services"]
        self.published = {each["target"] for each in services["node-a"]["ports"]}
        self.hosts = dict(zip([*"abc", "node-a", "node-b", "node-c"], 2 * ADDRESSES, strict=True))
        self.access = self.folder / "volumes/operator/acc"

        def mounts_of(name):
            return {each["target"]: self.folder / "volumes" / each["source"] for each in services[name]["volumes"]}

        for name in [*services["setup"]["depends_on"], "setup"]:
            script = self.local(services[name]["command"][0], "127.0.0.1").replace("chown -R 1000", "ls")
            environment = os.environ | {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
            root = self.mount(name, mounts_of(name))
            subprocess.run([*services[name]["entrypoint"], 2 * script], cwd=root, env=environment, check=True)
        for name, address in list(self.hosts.items())[: 3 + nodes]:
            service, mounts = services[name], mounts_of(name)
            if config := mounts.get("/etc/nats.conf"):
                mounts["/etc/nats.conf"] = self.config_file(config.read_text(), address)
            command = [*(service.get("entrypoint") or ["nats-server"]), *service["command"]]
            self.start(name, address, command, service.get("environment", {}), mounts)
        self.await_nodes()


def _expanded(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
