"""The HTTP operation that streams an online backup of a service and its companions.

    POST /backup ──► application/octet-stream: a backup as `ropewalk.storage.transfer.backup_format` describes

With a `StepRequest` as its JSON body, it returns a step, or a full backup if the log does not continue from there.
With a `SnapshotsRequest`, it returns only some services.

It is a POST although it changes nothing: another site's page can trigger a GET, and a HEAD would do all the work for
nothing.

Checked by: tests/http/test_backup_routes.py
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk.http.problems import bad_request
from ropewalk.http.requests import body_of, is_closing
from ropewalk.runtime.backups.backup import Backup, open_snapshots, open_step_or_backup
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import BYTES, Operation
from ropewalk.storage.transfer.backup_format import SnapshotsRequest, StepRequest


class _Streamed(Response):
    """A response that streams a backup at the reader's pace, and pins the data until it is done."""

    media_type = BYTES

    def __init__(self, backup: Backup, kept: AsyncExitStack, request: Request) -> None:
        super().__init__(headers={"cache-control": "no-store"})
        del self.headers["content-length"]
        self._backup = backup
        self._kept = kept
        self._request = request

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Stream the backup. It ends early if the node stops."""
        del scope, receive
        async with self._kept:
            await send({"type": "http.response.start", "status": HTTPStatus.OK, "headers": self.raw_headers})
            async for piece in self._backup.pieces(is_over=lambda: is_closing(self._request)):
                if await self._request.is_disconnected():
                    return
                await send({"type": "http.response.body", "body": piece, "more_body": True})
            await send({"type": "http.response.body", "body": b""})


async def _back_up(node: Node, request: Request) -> Response:
    wanted = _request_in(await body_of(request))
    for note in node.cluster.backup_notes:
        await note(request)
    async with AsyncExitStack() as kept:
        if isinstance(wanted, SnapshotsRequest):
            backup = await kept.enter_async_context(open_snapshots(node, wanted))
        else:
            backup = await kept.enter_async_context(open_step_or_backup(node, wanted))
        return _Streamed(backup, kept.pop_all(), request)


def _request_in(body: bytes) -> StepRequest | SnapshotsRequest | None:
    if body.strip() in (b"", b"{}", b"null"):
        return None
    try:
        if "services" in msgspec.json.decode(body, type=dict[str, msgspec.Raw]):
            return msgspec.json.decode(body, type=SnapshotsRequest)
        return msgspec.json.decode(body, type=StepRequest)
    except (ValueError, RecursionError) as error:
        raise bad_request(f"Invalid body: {error}. Send none for a full backup.") from error


BACKUP_OPERATIONS: Final[Sequence[Operation]] = (
    Operation(
        method="POST",
        path="/backup",
        summary="All data of this service and its companions, in one file",
        handler=_back_up,
        answer={BYTES: bytes},
        group="operation",
        waits=True,
        changes=False,
        needs="backup",
    ),
)
"""The backup operations, which every service has."""
