"""The ledger's peer over HTTP: the function that pgbench calls (`postgres.sql`), behind FastAPI and asyncpg."""

from uuid import UUID

from fastapi import FastAPI, Response
from pydantic import BaseModel

from benchmarks.app_calls.credits_postgresql import connected


class Transfer(BaseModel):
    id: int
    debit_account_id: int
    credit_account_id: int
    amount: int


api = FastAPI(lifespan=connected)
api.get("/health")(lambda: True)


@api.post("/ledger/transfers")
async def transfer(body: list[Transfer]) -> Response:
    [only] = body
    arguments = UUID(int=only.id), only.debit_account_id, only.credit_account_id, only.amount
    result = await api.state.pool.fetchval("SELECT transfer($1, $2, $3, $4)", *arguments)
    return Response(f'["{result}"]', media_type="application/json")
