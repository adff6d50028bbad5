"""The peer of `examples.wholesale`: FastAPI, asyncpg and PostgreSQL, with one round trip for each request.

The transactions are functions in `wholesale.sql`, which also build the replies.
"""

from hashlib import sha256

import asyncpg
from fastapi import FastAPI, HTTPException, Response
from pydantic import BaseModel

from benchmarks.app_calls.credits_postgresql import Key, connected
from examples.wholesale.transactions import Cents, Lines


class InDistrict(BaseModel):
    warehouse: int
    district: int


class NewOrder(InDistrict):
    customer: int
    lines: Lines


class OfCustomer(InDistrict):
    customer: int | str

    def id_and_name(self) -> tuple[int | None, str | None]:
        return (self.customer, None) if isinstance(self.customer, int) else (None, self.customer)


class Payment(OfCustomer):
    customer_warehouse: int
    customer_district: int
    amount: Cents


class Delivery(BaseModel):
    warehouse: int
    carrier: int


class StockLevel(InDistrict):
    threshold: int


api = FastAPI(lifespan=connected)


@api.post("/commands/new_order")
async def new_order(body: NewOrder, key: Key) -> Response:
    columns = zip(*[(line.item, line.supplier, line.quantity) for line in body.lines], strict=True)
    buyer = body.warehouse, body.district, body.customer
    return await _once(key, body, "new_order($3, $4, $5, $6, $7, $8)", *buyer, *columns)


@api.post("/commands/payment")
async def payment(body: Payment, key: Key) -> Response:
    places = body.warehouse, body.district, body.customer_warehouse, body.customer_district
    return await _once(key, body, "payment($3, $4, $5, $6, $7, $8, $9)", *places, *body.id_and_name(), body.amount)


@api.post("/commands/delivery")
async def delivery(body: Delivery, key: Key) -> Response:
    return await _once(key, body, "delivery($3, $4)", body.warehouse, body.carrier)


@api.post("/queries/order_status")
async def order_status(body: OfCustomer) -> Response:
    return await _select("order_status($1, $2, $3, $4)", body.warehouse, body.district, *body.id_and_name())


@api.post("/queries/stock_level")
async def stock_level(body: StockLevel) -> Response:
    return await _select("stock_level($1, $2, $3)", body.warehouse, body.district, body.threshold)


api.get("/health")(lambda: True)


async def _once(key: str, body: BaseModel, call: str, *arguments: object) -> Response:
    digest = sha256(body.model_dump_json().encode()).digest()
    return await _select(f"coalesce(recall($1, $2), remember($1, $2, {call}))", key, digest, *arguments)


async def _select(call: str, *arguments: object) -> Response:
    try:
        reply = await api.state.pool.fetchval(f"SELECT {call}", *arguments)
    except asyncpg.NoDataFoundError as error:
        raise HTTPException(404, "not_found") from error
    except asyncpg.UniqueViolationError as error:
        raise HTTPException(409, "A request with this key ran at the same time. Retry.") from error
    if reply == "key_reused":
        raise HTTPException(422, reply)
    return Response(reply, media_type="application/json")
