"""The commands of `app_calls.credits_postgresql` as most teams write them: with SQLAlchemy's ORM, on asyncpg.

Each request has a session and one transaction, on the same tables. It stores its reply under its idempotency key.
"""

import os
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from hashlib import sha256
from uuid import UUID, uuid4

from fastapi import FastAPI, HTTPException, Response
from pydantic import BaseModel
from pydantic_core import to_json
from sqlalchemy import DateTime, select
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from benchmarks.app_calls.credits_postgresql import Hold, Key, Move


class Model(DeclarativeBase):
    pass


class Customer(Model):
    __tablename__ = "customers"
    id: Mapped[str] = mapped_column(primary_key=True)
    email: Mapped[str]
    balance: Mapped[Decimal]


class Booking(Model):
    __tablename__ = "bookings"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    customer: Mapped[str]
    day: Mapped[date]
    slot: Mapped[str]
    price: Mapped[Decimal]
    made: Mapped[datetime] = mapped_column(DateTime(timezone=True))
    expires: Mapped[datetime] = mapped_column(DateTime(timezone=True))
    state: Mapped[str]


class Request(Model):
    __tablename__ = "requests"
    key: Mapped[str] = mapped_column(primary_key=True)
    digest: Mapped[bytes]
    reply: Mapped[str]


_LOGIN = {"host": os.environ["BENCH_HOST"], "user": os.environ["BENCH_USER"]}
_ENGINE = create_async_engine("postgresql+asyncpg:///postgres", connect_args=_LOGIN, pool_size=16, max_overflow=0)
_SESSIONS = async_sessionmaker(_ENGINE, expire_on_commit=False)

api = FastAPI()
api.get("/health")(lambda: True)


@api.post("/commands/move")
async def move(body: Move, key: Key) -> Response:
    async with _SESSIONS.begin() as session:
        if earlier := await session.get(Request, key):
            return _repeated(earlier, body)
        customers = await _lock(session, {body.source, body.target})
        _pay(customers[body.source], body.amount)
        customers[body.target].balance += body.amount
        return _stored(session, key, body, None)


@api.post("/commands/hold")
async def hold(body: Hold, key: Key) -> Response:
    async with _SESSIONS.begin() as session:
        if earlier := await session.get(Request, key):
            return _repeated(earlier, body)
        customers = await _lock(session, {body.customer})
        _pay(customers[body.customer], body.price)
        now = datetime.now(UTC)
        fields = dict(body, id=uuid4(), made=now, expires=now + timedelta(minutes=10), state="held")
        session.add(Booking(**fields))
        return _stored(session, key, body, fields)


async def _lock(session: AsyncSession, ids: set[str]) -> dict[str, Customer]:
    query = select(Customer).where(Customer.id.in_(ids)).order_by(Customer.id).with_for_update()
    customers = {each.id: each for each in await session.scalars(query)}
    if customers.keys() != ids:
        raise HTTPException(404)
    return customers


def _pay(customer: Customer, amount: Decimal) -> None:
    if customer.balance < amount:
        raise HTTPException(409, "too_little")
    customer.balance -= amount


def _stored(session: AsyncSession, key: str, body: BaseModel, result: object) -> Response:
    reply = to_json(result).decode()
    session.add(Request(key=key, digest=_digest(body), reply=reply))
    return Response(reply, media_type="application/json")


def _repeated(earlier: Request, body: BaseModel) -> Response:
    if earlier.digest != _digest(body):
        raise HTTPException(409, "key_reused")
    return Response(earlier.reply, media_type="application/json")


def _digest(body: BaseModel) -> bytes:
    return sha256(body.model_dump_json().encode()).digest()
