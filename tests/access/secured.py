"""A node under access control, for tests."""

import ssl
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

from ropewalk import Service, open_engine
from ropewalk.access import create_access_folders, open_guarded_nodes
from ropewalk.http import serving
from ropewalk.storage.ports.engine import Engine
from tests.cli.running import running as running_command
from tests.support import patient_httpx as httpx


def access_folder(folder: Path, settings: str = "", **replaced: str) -> Path:
    """Run `access init`, append `settings` to both access.toml, and replace values: `anonymous='["guest"]'`."""
    create_access_folders(folder, ["127.0.0.1", "bank.example"])
    for part in ("node", "edge"):
        file = folder / part / "access.toml"
        lines = [line for line in file.read_text().splitlines() if line.partition(" = ")[0] not in replaced]
        file.write_text("\n".join([*lines, *(f"{name} = {value}" for name, value in replaced.items()), settings]))
    return folder


def bearer(key: str) -> dict[str, str]:
    return {"authorization": f"Bearer {key}"}


def trusting(folder: Path, certificate: Path | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    if certificate is not None:
        context.load_cert_chain(certificate)
    return context


class Secured:
    """A served node. `http` sends no credential by itself; `admin` and `key` give headers that do."""

    def __init__(self, folder: Path, nodes, url: str, http: httpx.AsyncClient) -> None:
        self.folder, self.nodes, self.url, self.http = folder, nodes, url, http
        self.node = next(iter(nodes.values()))
        self.admin = bearer((folder / "admin.key").read_text().strip())

    async def key(self, name: str, *roles: str, **rights: object) -> dict[str, str]:
        """Create a key, with further members such as `only={"bank": "1"}`, and return its header."""
        body = {"name": name, "roles": roles, **rights}
        response = await self.http.post("/access/keys", json=body, headers=self.admin)
        assert response.status_code == 201, response.text
        return bearer(response.json()["key"])


@asynccontextmanager
async def secured(
    services: Service | Sequence[Service], folder: Path, engine: Engine | None = None, **options: object
) -> AsyncIterator[Secured]:
    """Serve services with the access folder in `folder`, which is created if it is new."""
    if not (folder / "admin.key").exists():
        access_folder(folder)
    listed = [services] if isinstance(services, Service) else services
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(
            open_guarded_nodes(
                listed, engine or open_engine("memory:"), access=folder / "node", check=False, **options
            )
        )
        url = await stack.enter_async_context(serving(nodes, port=0))
        http = await stack.enter_async_context(httpx.AsyncClient(base_url=url, verify=trusting(folder)))
        yield Secured(folder, nodes, url, http)


def problem(response: httpx.Response) -> tuple[int, str]:
    """Return the status and the problem's name."""
    return response.status_code, response.json().get("type", "").rpartition(":")[2]


@contextmanager
def running(folder: Path, *arguments: object) -> Iterator[dict]:
    """Run `ropewalk ARGUMENTS --port 0 --json` in a folder, and yield the line that says where it serves."""
    with running_command(*map(str, arguments), folder=folder) as command:
        yield command.started
