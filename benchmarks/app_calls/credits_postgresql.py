"""The peer of `app_calls.credits`: FastAPI, asyncpg and PostgreSQL, with one prepared statement for each request.

A function (`credits.sql`) checks the idempotency key, locks rows in a fixed order, and stores the reply.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import date
from decimal import Decimal
from hashlib import sha256
from typing import Annotated, Any

import asyncpg
from fastapi import Depends, FastAPI, Header, HTTPException, Response
from pydantic import BaseModel, Field

from benchmarks.app_calls.login import signed_in

Amount = Annotated[Decimal, Field(ge=0, decimal_places=2)]
Key = Annotated[str, Header(alias="Idempotency-Key")]


class Move(BaseModel):
    source: str
    target: str
    amount: Amount


class Hold(BaseModel):
    customer: str
    day: date
    slot: str
    price: Amount


async def keep_session(_: object) -> None:
    """Return a connection to the pool without resetting it, which would be a second round trip."""


@asynccontextmanager
async def connected(program: FastAPI) -> AsyncIterator[None]:
    """Keep a pool of connections in `program.state.pool`."""
    host, user = os.environ["BENCH_HOST"], os.environ["BENCH_USER"]
    async with asyncpg.create_pool(
        host=host, user=user, database="postgres", min_size=16, max_size=16, reset=keep_session
    ) as pool:
        program.state.pool = pool
        yield


api = FastAPI(lifespan=connected)
api.get("/health")(lambda: True)


async def _reply(statement: str, key: str, body: BaseModel, *arguments: Any) -> Response:
    digest = sha256(body.model_dump_json().encode()).digest()
    try:
        reply = await api.state.pool.fetchval(statement, key, digest, *arguments)
    except (asyncpg.IntegrityConstraintViolationError, asyncpg.RaiseError) as error:
        raise HTTPException(409, str(error)) from error
    return Response(reply, media_type="application/json")


@api.get("/queries/customer")
async def customer(id: str) -> Response:
    row = await api.state.pool.fetchval("SELECT row_to_json(customers) FROM customers WHERE id = $1", id)
    if row is None:
        raise HTTPException(404)
    return Response(row, media_type="application/json")


@api.post("/commands/move")
async def move(body: Move, key: Key) -> Response:
    return await _reply("SELECT move($1, $2, $3, $4, $5)", key, body, body.source, body.target, body.amount)


@api.post("/commands/hold")
async def hold(body: Hold, key: Key) -> Response:
    return await _reply(
        "SELECT hold($1, $2, $3, $4, $5, $6)", key, body, body.customer, body.day, body.slot, body.price
    )


_LOGIN = [Depends(signed_in)]
api.get("/private/queries/customer", dependencies=_LOGIN)(customer)
api.post("/private/commands/move", dependencies=_LOGIN)(move)
api.post("/private/commands/hold", dependencies=_LOGIN)(hold)
