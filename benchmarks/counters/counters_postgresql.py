"""A counter on FastAPI, asyncpg and PostgreSQL, with one prepared statement for each request.

The statement adds, and stores the reply under the idempotency key. A repeated key violates the primary key, which
undoes the addition.
"""

from typing import Final

import asyncpg
from fastapi import FastAPI, HTTPException, Response
from pydantic import BaseModel

from benchmarks.app_calls.credits_postgresql import Key, connected

SCHEMA: Final = """
CREATE TABLE counters (name text PRIMARY KEY, total bigint NOT NULL) WITH (fillfactor = 70);
CREATE TABLE requests (key text PRIMARY KEY, counter text NOT NULL, amount bigint NOT NULL, reply bigint NOT NULL);
"""

_ADD: Final = """
WITH added AS (
    INSERT INTO counters VALUES ($2, $3) ON CONFLICT (name) DO UPDATE SET total = counters.total + $3 RETURNING total
)
INSERT INTO requests SELECT $1, $2, $3, total FROM added RETURNING reply
"""
_EARLIER: Final = "SELECT reply FROM requests WHERE key = $1 AND counter = $2 AND amount = $3"


class Add(BaseModel):
    counter: str
    amount: int


api = FastAPI(lifespan=connected)
api.get("/health")(lambda: True)


@api.post("/commands/Add")
async def add(body: Add, key: Key) -> Response:
    try:
        reply = await api.state.pool.fetchval(_ADD, key, body.counter, body.amount)
    except asyncpg.UniqueViolationError as error:
        reply = await api.state.pool.fetchval(_EARLIER, key, body.counter, body.amount)
        if reply is None:
            raise HTTPException(422, "This key was used with another body.") from error
    return Response(b'{"reply":%d}' % reply, media_type="application/json")
