"""`ropewalk prove --nodes 3 --access`: a temporary access folder, and callers that send commands over HTTPS.

Checked by: tests/cli/chaos/test_nodes.py
"""

import asyncio
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Any, Final

import httpx
import msgspec

from ropewalk.access.setup import create_access_folders
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.errors import Refuse
from ropewalk.cli.launch.local_cluster import soon
from ropewalk.core.callers import ADMIN, Caller
from ropewalk.core.chain import START
from ropewalk.core.machine import Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown
from ropewalk.http.clients.httpx_clients import async_http_client
from ropewalk.http.problems import INTERNAL_ERROR, REFUSAL
from ropewalk.net.rpc import RpcTransport
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.runtime.service.handles import Answers
from ropewalk.runtime.service.operations import DEADLINE, IDEMPOTENCY_KEY, JSON, TOKEN
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.cluster.clients import Callers
from ropewalk.testing.promises import Promise

PROVER: Final = Caller("key:prover", (ADMIN,))
"""The caller of all commands. Its key is in the key store, unlike the admin key, and has every permission."""

_WITHOUT_KEY: Final = 0.1
"""The share of attempts that are first sent without the key."""

_ANSWER_S: Final = 2.0
_AVOIDED_S: Final = 2.0
"""How long callers prefer other nodes to one that has not answered."""


class TrialAccess:
    """A run's access folder and API key. `refused` counts the requests without a key that were refused."""

    def __init__(self, folder: Path, addresses: Sequence[str], code: Registry) -> None:
        paths = create_access_folders(folder, addresses)
        self.folder, self.code = AccessFolder(paths.node), code
        self.refused = 0
        self.headers = {"Authorization": f"Bearer {Path(paths.admin_key).read_text('ascii').strip()}"}

    def client(self, *, timeout_s: float) -> httpx.AsyncClient:
        """Return a client that trusts the nodes, and sends the admin key or, once there is one, the API key."""
        http = async_http_client(timeout=timeout_s, trusted=self.folder.client_context())
        http.headers.update(self.headers)
        return http

    async def create_key(self, url: str) -> None:
        """Create the key of `PROVER`. Raises NotAccepted if the node doesn't do that in time."""
        name = PROVER.name.removeprefix("key:")

        async def created() -> str | None:
            try:
                response = await http.post(f"{url}/access/keys", json={"name": name, "roles": PROVER.roles})
                if response.status_code == HTTPStatus.CONFLICT:
                    # The response to an earlier attempt was lost.
                    response = await http.post(f"{url}/access/keys/{name}/rotate", json={})
            except httpx.TransportError:
                return None
            return response.json()["key"] if response.is_success else None

        async with self.client(timeout_s=30.0) as http:
            self.headers = {"Authorization": f"Bearer {await soon(created)}"}


class HttpsCallers(Callers):
    """Callers that send an app's commands to any of their nodes, as its users do."""

    def __init__(self, access: TrialAccess, switchboard: RpcTransport, urls: Sequence[str], **options: Any) -> None:
        super().__init__(switchboard, urls, trusted=access.folder.client_context(), **options)
        self._access, self._random = access, Random(0)
        self._avoided_until_s = dict.fromkeys(urls, 0.0)

    async def submit(self, log: str, request: Request, *, deadline_s: float) -> Answers:
        """Make one attempt. A refusal has no token, so its position is `START`. Raises Broken if access is wrong."""
        call, now_s = messages.CALLS.decode(request.command), asyncio.get_running_loop().time
        node = self._random.choice([url for url, end in self._avoided_until_s.items() if end < now_s()] or self.urls)
        url, wait_s = f"{node}/commands/{call.name}", min(deadline_s, _ANSWER_S)
        headers = {IDEMPOTENCY_KEY: request.id.hex(), DEADLINE: str(wait_s), "Content-Type": JSON}
        options = {"content": call.arguments, "timeout": wait_s + 1}
        is_probed = not self._access.refused or self._random.random() < _WITHOUT_KEY
        try:
            if is_probed and self._access.code.commands[call.name].needs != "public":
                self._check_refused(await self.send("POST", url, headers=headers, **options))
            return _answers_in(await self.send("POST", url, headers=headers | self._access.headers, **options), log)
        except (httpx.TransportError, NotAccepted, OutcomeUnknown) as error:
            self._avoided_until_s[node] = now_s() + _AVOIDED_S
            if isinstance(error, httpx.ConnectError):
                raise NotAccepted(f"{node} is not reachable.") from error
            if isinstance(error, httpx.TransportError):
                raise OutcomeUnknown(f"{node} did not answer.") from error
            raise

    def _check_refused(self, response: httpx.Response) -> None:
        if response.status_code == HTTPStatus.UNAUTHORIZED and REFUSAL not in response.json():
            self._access.refused += 1
        # A node that can't reach the key store, or is stopping, refuses everybody.
        elif response.status_code != HTTPStatus.SERVICE_UNAVAILABLE:
            raise Broken(f"a request without a key is refused [{_shown(response)}]", Promise.ACCESS)


def _answers_in(response: httpx.Response, log: str) -> Answers:
    """Return a command's response as its partition gave it, or raise the error that it stands for."""
    if response.is_success:
        reply = msgspec.json.decode(response.content, type=dict[str, msgspec.Raw])["reply"]
        return Answers([messages.RESULT + bytes(reply)], VectorClock.parse(response.headers[TOKEN]).at(log))
    problem = response.json()
    name, detail = problem["type"].rpartition(":")[2], problem["detail"]
    if REFUSAL in problem:
        return Answers([messages.refusal(Refuse(name, detail, problem[REFUSAL]))], START)
    if name == INTERNAL_ERROR:
        raise Failed(detail)
    if response.status_code == HTTPStatus.SERVICE_UNAVAILABLE:
        raise NotAccepted(detail)
    if response.is_server_error:
        raise OutcomeUnknown(detail)
    raise Broken(f"a valid command with a valid key is accepted [{_shown(response)}]", Promise.ACCESS)


def _shown(response: httpx.Response) -> str:
    return f"{response.url}: {response.status_code} {response.text[:200]}"
