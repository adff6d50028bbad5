"""A real S3 server for tests: SeaweedFS on the loopback interface, without telemetry."""

import asyncio
import json
import os
import subprocess
import time
from contextlib import contextmanager, suppress
from hashlib import sha256
from shutil import which

from ropewalk.host.ports import claim_ports
from ropewalk.storage.transfer.buckets import open_bucket
from tests.harness.programs import PATH
from tests.support import patient_httpx as httpx

KEY, SECRET = "test-only-key", "test-only-secret"


class ObjectStore:
    """A server with the bucket `bucket`. With its `environment`, a client looks for no other endpoint or keys."""

    def __init__(self, folder):
        self.folder = folder
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        self.ports = dict(zip(names, claim_ports(len(names)), strict=True))
        self.url = f"http://127.0.0.1:{self.ports['s3.port']}"
        self.environment = {"AWS_ENDPOINT_URL": self.url, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        user = {
            "name": "test",
            "credentials": [{"accessKey": KEY, "secretKey": SECRET}],
            "actions": ["Read", "Write", "List", "Admin"],
        }
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "s3.json").write_text(json.dumps({"identities": [user]}))

    def configure(self, monkeypatch):
        """Replace all S3 settings of this process with `environment`."""
        for name in [each for each in os.environ if each.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in self.environment.items():
            monkeypatch.setenv(name, value)
        # The server's first upload can take longer than a start waits.
        asyncio.run(open_bucket("s3://bucket").put("first", b"first"))

    def start(self):
        options = [
            "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
            "-master.volumeSizeLimitMB=256", "-volume.max=64", "-volume.minFreeSpace=0", "-s3", "-s3.config=s3.json",
            "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
            *(f"-{name}={port}" for name, port in self.ports.items()),
        ]  # fmt: skip
        with (self.folder / "log").open("ab") as log:
            command = [which("weed", path=PATH), "server", *options]
            self.process = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def wait_ready(self):
        ends_s = time.monotonic() + 120
        probe = f"http://127.0.0.1:{self.ports['filer.port']}/buckets/bucket/ready"
        while time.monotonic() < ends_s and self.process.poll() is None:
            with suppress(httpx.TransportError), httpx.Client(verify=False) as http:
                if http.get(f"{self.url}/status").is_success and http.put(probe, content=bytes(9_000)).is_success:
                    return
            time.sleep(0.2)
        raise AssertionError((self.folder / "log").read_text()[-3_000:])

    def create_versioned(self, bucket):
        setting = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        curl = ["curl", "-fsS", "--noproxy", "*", "-XPUT", "--aws-sigv4", "aws:amz:us-east-1:s3", f"-u{KEY}:{SECRET}"]
        for query, body in (("", ""), ("?versioning=", setting)):
            digest = f"-Hx-amz-content-sha256: {sha256(body.encode()).hexdigest()}"
            request = [digest, "-Hcontent-type: application/xml", "-d", body, f"{self.url}/{bucket}{query}"]
            subprocess.run([*curl, *request], check=True, timeout=60)

    def kill(self):
        self.process.kill()
        self.process.wait()


@contextmanager
def object_store(folder):
    store = ObjectStore(folder)
    store.start()
    try:
        store.wait_ready()
        yield store
    finally:
        store.kill()
