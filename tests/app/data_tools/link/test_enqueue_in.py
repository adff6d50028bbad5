"""`enqueue_in` with each library's connections."""

import asyncio
import json
import subprocess
import sys
from contextlib import closing, suppress
from datetime import timedelta

import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from ropewalk.app.errors import AppUsageError, Refuse
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import APP

NOTE = "%s :a $1 {} ' é \0"

DJANGO = """
import sys, django
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase
from tests.app.data_tools.link.rentals import APP

name, port = sys.argv[1:]
options = dict(ENGINE="django.db.backends.postgresql", NAME=name, USER=name, HOST="127.0.0.1", PORT=port)
settings.configure(DATABASES={"default": options})
django.setup()

def view():
    for rolls_back in True, False:
        with transaction.atomic():
            APP.rent.enqueue_in(connection, "a")
            with transaction.atomic():
                APP.rent.enqueue_in(connection, "undone")
                transaction.set_rollback(True)
            transaction.set_rollback(rolls_back)
    APP.rent.enqueue_in(connection.cursor(), "b")

view()
with APP.test():
    view()
    TestCase.setUpClass()
    view()
    print(*APP.rented())
"""


def notes_in(team):
    return [json.loads(data)["arguments"]["note"] for [data] in team(f"SELECT data FROM {OUTBOX} ORDER BY id")]


def engine_for(team, driver, create=sqlalchemy.create_engine):
    return create(team.url.replace("postgresql", f"postgresql+{driver}"), poolclass=sqlalchemy.NullPool)


def test_a_call_shares_the_fate_of_its_transaction(app, team):
    for connection in [
        psycopg.connect(team.url, cursor_factory=psycopg.RawCursor),
        psycopg2.connect(team.url),
        engine_for(team, "psycopg2").connect(),
        orm.scoped_session(orm.sessionmaker(engine_for(team, "psycopg"))),
    ]:
        with closing(connection):
            app.rent.enqueue_in(connection.cursor() if hasattr(connection, "cursor") else connection, "undone")
            connection.rollback()
            app.rent.enqueue_in(connection, NOTE)
            connection.commit()
    assert notes_in(team) == [NOTE] * 4


def test_async_connections_are_awaited(app, team):
    async def write():
        for connection in [
            await psycopg.AsyncConnection.connect(team.url),
            await engine_for(team, "psycopg", create_async_engine).connect(),
            AsyncSession(engine_for(team, "asyncpg", create_async_engine)),
        ]:
            for end in connection.rollback, connection.commit:
                await app.rent.enqueue_in(connection, NOTE)
                await end()
            await connection.close()
        async with asyncpg.create_pool(team.url, min_size=1) as pool, pool.acquire() as connection:
            await app.rent.enqueue_in(connection, NOTE)

    asyncio.run(write())
    assert notes_in(team) == [NOTE] * 4


def test_a_sessions_new_rows_precede_the_call(app, team):
    class Customer(orm.declarative_base()):
        __tablename__ = "customer"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    with orm.Session(engine_for(team, "psycopg"), autoflush=False) as session, session.begin():
        session.add(Customer(id=7))
        app.rent.enqueue_in(session, "a", 7)
    assert team(f"SELECT kind FROM {OUTBOX} ORDER BY id") == [["upsert"], ["call"]]


def test_djangos_rollbacks_count_in_production_and_in_tests(app, team):
    output = subprocess.check_output([sys.executable, "-c", DJANGO, team.name, str(team.server.port)], text=True)
    assert (notes_in(team), output) == (["a", "b"], "a b a b\n")


@pytest.mark.parametrize("kind", ["psycopg", "connection", "session", "fixture"])
def test_rollbacks_and_savepoints_count_in_tests(team, kind):
    outer = psycopg.connect(team.url) if kind == "psycopg" else engine_for(team, "psycopg2").connect()
    if kind == "fixture":
        outer.begin()
    is_session = kind in ("session", "fixture")
    connection = orm.Session(outer, join_transaction_mode="create_savepoint") if is_session else outer
    savepoint = connection.transaction if kind == "psycopg" else connection.begin_nested
    with APP.test(), outer:
        for end in connection.rollback, connection.commit:
            APP.rent.enqueue_in(connection, "a")
            with suppress(KeyError), savepoint():
                with savepoint():
                    APP.rent.enqueue_in(connection, "undone")
                raise KeyError
            with savepoint():
                APP.remind.enqueue_in(connection, "b")
            assert APP.rented() == []
            end()
        assert APP.rented() == ["a", "b"]


@pytest.mark.filterwarnings("error::asyncpg.InterfaceWarning")
def test_async_rollbacks_count_in_tests(team):
    async def write():
        for connection in [
            await psycopg.AsyncConnection.connect(team.url),
            await engine_for(team, "psycopg", create_async_engine).connect(),
            AsyncSession(engine_for(team, "asyncpg", create_async_engine)),
        ]:
            for end in "rollback", "commit":
                await APP.rent.enqueue_in(connection, end)
                await getattr(connection, end)()
            await connection.close()
        async with asyncpg.create_pool(team.url, min_size=1) as pool, pool.acquire() as connection:
            for end in "rollback", "commit":
                await connection.execute("BEGIN")
                await APP.remind.enqueue_in(connection, end)
                await connection.execute(end)
            return APP.rented()

    with APP.test():
        assert asyncio.run(write()) == ["commit"] * 4


def test_a_transaction_of_psycopg2_is_refused_in_tests(team):
    with APP.test(), closing(psycopg2.connect(team.url)) as connection:
        connection.autocommit = True
        APP.rent.enqueue_in(connection, "a")
        with pytest.raises(AppUsageError, match="link=URL"), connection:
            APP.rent.enqueue_in(connection, "b")
        assert APP.rented() == ["a"]


def test_keys_and_delays_apply(team):
    with APP.test() as test:
        for _ in range(2):
            APP.rent.using(key="k", after=timedelta(hours=1), replace=False).enqueue_in(team.connection, "a")
        assert APP.rented() == []
        test.advance(hours=1)
        assert APP.rented() == ["a"]


def test_a_mistake_raises_at_the_call(team):
    for function, connection, note, reason in [
        (APP.rent, team.connection, "a", "no outbox for rentals"),
        (APP.rent, engine_for(team, "psycopg"), "a", "has the type Engine"),
        (APP.rent, team.connection, 5, "note"),
        (APP.rent, team.connection, "a" * 2_000_000, "limit"),
        (APP.remind, team.connection, "a" * 1_000_001, "limit"),
        (APP.rent.using(deadline_s=1), team.connection, "a", "deadline_s"),
    ]:
        with pytest.raises((AppUsageError, Refuse), match=reason):
            function.enqueue_in(connection, note)
