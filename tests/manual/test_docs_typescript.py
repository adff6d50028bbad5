"""The book's TypeScript client compiles against the schema of its server, and runs."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from ropewalk.host.ports import claim_ports
from tests.harness.programs import NODE_MODULES
from tests.harness.requirements import require
from tests.manual.test_docs import FENCE, ROOT
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

SET_PLAN = "import web, claims\nwith claims.app.open('sqlite:data'): claims.set_plan.call_sync('north', 'gold')"
TSC = ["--strict", "--noEmit", "--module", "nodenext", "--target", "esnext", "--lib", "esnext,dom"]


@pytest.mark.second_tier
def test_the_typescript_client_of_the_book_is_typed_and_works(tmp_path):
    require("node", "openapi-typescript", "openapi-fetch", "eventsource", "typescript-7")
    [port] = claim_ports(1)
    for language, name, body in FENCE.findall((ROOT / "docs/book/tenants.md").read_text()):
        if name or language == "typescript":
            (tmp_path / (name or "client.ts")).write_text(body.replace("localhost:8080", f"127.0.0.1:{port}"))
    (tmp_path / "package.json").write_text('{"type": "module"}')
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)
    client = (tmp_path / "client.ts").read_text()
    (tmp_path / "mistakes.ts").write_text(client.replace('"exists"', '"exits"').replace("id: 1", 'id: "1"'))

    def run(*command, code=0):
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stdout

    def schema():
        try:
            return httpx.get(f"http://127.0.0.1:{port}/openapi.json").text
        except httpx.ConnectError:
            assert server.poll() is None
            return ""

    run(sys.executable, "-c", SET_PLAN)
    with ExitStack() as stack:
        server = subprocess.Popen([sys.executable, "-m", "uvicorn", "web:api", "--port", str(port)], cwd=tmp_path)
        stack.callback(server.wait)
        stack.callback(server.kill)
        (tmp_path / "openapi.json").write_text(until_sync(schema))
        run("node", "node_modules/openapi-typescript/bin/cli.js", "openapi.json", "-o", "api.d.ts")
        errors = run("node", "node_modules/typescript-7/bin/tsc", *TSC, "client.ts", "mistakes.ts", code=2)
        assert [line.partition("(")[0] for line in errors.splitlines() if "error TS" in line] == ["mistakes.ts"] * 2
        assert run("node", "client.ts").splitlines() == ["This claim was filed already.", "Water damage"]
