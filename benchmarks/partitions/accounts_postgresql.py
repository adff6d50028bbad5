"""The peer of `partitions.accounts`: FastAPI and asyncpg on two PostgreSQL servers, with `PREPARE TRANSACTION`.

A customer's server is the last digit of its id, modulo two. The first server prepares, and the second one's commit,
which stores the idempotency key, is the decision (the last-agent optimization). That makes three round trips and
three syncs, and the fixed order prevents deadlocks. A real system would also need a process that resolves
transactions after a crash.
"""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from hashlib import sha256
from typing import Annotated
from uuid import uuid4

import asyncpg
from fastapi import FastAPI, Response
from pydantic import BaseModel, Field

from benchmarks.app_calls.credits_postgresql import Amount, Key, keep_session

CustomerId = Annotated[str, Field(pattern=r"^c[0-9]+$")]
"""Safe as a literal: several statements share a round trip only without parameters."""

_DECIDE = """
WITH request AS (INSERT INTO requests VALUES ($1, $2, 'null') ON CONFLICT DO NOTHING RETURNING key)
SELECT key, add_to($3, $4) FROM request
"""


class Move(BaseModel):
    source: CustomerId
    target: CustomerId
    amount: Amount


@asynccontextmanager
async def connected(program: FastAPI) -> AsyncIterator[None]:
    """Keep a pool of connections to each server in `program.state.pools`."""
    options = {"user": os.environ["BENCH_USER"], "database": "postgres", "min_size": 16, "max_size": 16}
    async with AsyncExitStack() as stack:
        program.state.pools = [
            await stack.enter_async_context(asyncpg.create_pool(host=host, reset=keep_session, **options))
            for host in os.environ["BENCH_HOSTS"].split(",")
        ]
        yield


api = FastAPI(lifespan=connected)
api.get("/health")(lambda: True)


@api.post("/commands/move")
async def move(body: Move, key: Key) -> Response:
    changes = {
        int(body.source[-1]) % 2: (body.source, -body.amount),
        int(body.target[-1]) % 2: (body.target, body.amount),
    }
    (customer, amount), name, is_new = changes[0], uuid4().hex, False
    async with api.state.pools[0].acquire() as first:
        try:
            await first.execute(f"BEGIN; SELECT add_to('{customer}', {amount}); PREPARE TRANSACTION '{name}'")
        except asyncpg.PostgresError:
            await first.execute("ROLLBACK")
            raise
        try:
            digest = sha256(body.model_dump_json().encode()).digest()
            is_new = await api.state.pools[1].fetchval(_DECIDE, key, digest, *changes[1]) is not None
        finally:
            await first.execute(f"{'COMMIT' if is_new else 'ROLLBACK'} PREPARED '{name}'")
    return Response(b"null", media_type="application/json")
