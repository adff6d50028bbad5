"""Transactions of a real PostgreSQL arrive whole, in an order that their commits allow."""

import asyncio
from datetime import timedelta
from string import ascii_lowercase

import psycopg
import pytest

from ropewalk.app.data_tools.link.database import open_database
from ropewalk.app.data_tools.link.outbox import _DELETE, _DISCARD, _ENTRIES, LinkOutbox, OutboxHead
from ropewalk.app.data_tools.link.receiver import LinkReceiver
from ropewalk.errors import Failed
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import rentals
from tests.app.data_tools.link.test_relay import wait_for_calls, wait_until_equal
from tests.support.dead_letters import listed_aside
from tests.support.waiting import until_sync

INVALID_CALL = '{"name": "rent", "arguments": {}}'
FILL = "INSERT INTO customer SELECT n, n FROM generate_series(10, 2109) n"


@pytest.fixture
def small_limit(monkeypatch):
    for module in "commit_order", "outbox":
        monkeypatch.setattr(f"ropewalk.app.data_tools.link.{module}.LINK_WHOLE_CHANGES", 2_050)


def test_a_large_transaction_follows_those_that_ended_inside_it_and_is_not_interrupted(app, team, small_limit):
    async def next_batch():
        async with open_database(team.url) as database:
            await (outbox := LinkOutbox(database, "ropewalk_link_rentals")).read()
            await outbox.oldest_age_s()
            await outbox.claim()
            entries, bounds, _ = await outbox.entries()
            await outbox.acknowledge()
            return len(entries), bounds.edges, bounds.is_bulk

    with psycopg.connect(team.url) as late:
        app.rent.enqueue_in(late, "late")
        with psycopg.connect(team.url) as large:
            large.execute(FILL)
            team("UPDATE customer SET name = 'small'")
            large.execute("UPDATE customer SET name = 'large' WHERE id = 1")
        assert [asyncio.run(next_batch()) for _ in range(2)] == [(2, [0, 2], False), (2_000, [0], True)]
    assert [asyncio.run(next_batch()) for _ in range(2)] == [(101, [101], True), (1, [0, 1], False)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_calls_of_interleaved_transactions_run_at_their_places(app, team, partitions, monkeypatch):
    async def counted(receiver):
        waits.append(await wait(receiver))

    wait, waits = LinkReceiver._wait_for_commands, []
    monkeypatch.setattr(LinkReceiver, "_wait_for_commands", counted)
    with psycopg.connect(team.url) as second, psycopg.connect(team.url) as first:
        for number in range(15):
            for id_, connection in enumerate([first, second], 1):
                connection.execute("UPDATE customer SET name = %s WHERE id = %s", (number, id_))
                # One call is refused, and must not stop or reorder the others.
                app.rent.enqueue_in(connection, f"{id_}:", id_ if (id_, number) != (1, 0) else 404)
    with app.open("memory:", link=team.url, partitions=partitions):
        wait_for_calls(app, *[f"{id_}:{number}" for id_ in (1, 2) for number in range(15)][1:])
    assert len(waits) < 20 or partitions > 1


def test_mishaps_between_turns_lose_and_repeat_no_call_or_version(team):
    app = team.link(rentals(history=timedelta(days=1)))

    @app.query
    def versions() -> str:
        return "".join(each.row.name if each.row else "-" for each in reversed([*app.customers.history(3)]))

    with app.open("memory:", link=team.url) as node:
        wait_until_equal(app, team)
        with team.connection.transaction():
            for name in ascii_lowercase:
                team(f"INSERT INTO customer VALUES (3, '{name}') ON CONFLICT (id) DO UPDATE SET name = '{name}'")
                if name == "e":
                    team("UPDATE customer SET name = NULL WHERE id = 2")
                elif name in "hi":
                    app.remind.enqueue_in(team.connection, name.upper())
                elif name in "jk":
                    team(f"INSERT INTO {OUTBOX} (data) VALUES ('{INVALID_CALL}')")
                elif name == "n":
                    app.rent.enqueue_in(team.connection, "", 404)
                app.rent.using(key="once" if name in "uv" else None).enqueue_in(team.connection, "", 3)
        until_sync(lambda: len(app.rented()) >= 27 and len([*listed_aside(node)]) == 3, every_s=0.02)
        assert "".join(sorted(app.rented(), key=lambda note: note * note.isupper())) == "abcdefghijklmnopqrstuwxyzHI"
        assert versions.call_sync() == ascii_lowercase
        with pytest.raises(Failed, match="doesn't fit Customer"):
            app.rows()
        team("DELETE FROM customer WHERE id = 2")
        until_sync(lambda: not team(f"TABLE {OUTBOX}"), every_s=0.02)
        assert app.rows() == [[1, "ada"], [3, "z"]]


@pytest.mark.parametrize("atomic", [False, True])
def test_a_bulk_update_is_reported_unless_its_table_is_atomic(team, caplog, small_limit, atomic):
    app = team.link(rentals(atomic=atomic))
    team(FILL)
    with app.open("memory:", link=team.url):
        wait_until_equal(app, team)
    assert caplog.text.count("may have seen part of a transaction") == (not atomic)


def test_entries_of_a_restored_dump_arrive_although_their_transactions_seem_to_be_open(app, team):
    app.rent.enqueue_in(team.connection, "a")
    team(f"UPDATE {OUTBOX} SET transaction = '4000000000'")
    with app.open("memory:", link=team.url):
        wait_for_calls(app, "a")


def test_a_batch_is_found_by_its_ids_after_a_vacuum_of_the_empty_outbox(app, team):
    team(f"{FILL}; DELETE FROM customer; DELETE FROM {OUTBOX}")
    team(f"VACUUM ANALYZE {OUTBOX}")
    team(f"{FILL}; SET enable_seqscan = off; SET enable_sort = off")
    values = {"token": "", "is_pending": True, "fingerprints": "{}", "source": "", "last_id": 9_000, "limit": 9}
    for statement in f"{_DELETE} {_DISCARD}; {_ENTRIES}".format(schema="ropewalk_link_rentals").split(";"):
        plan = str(psycopg.ClientCursor(team.connection).execute(f"EXPLAIN {statement}", values).fetchall())
        assert ("outbox_pkey" in plan, "outbox_transaction_id_key" in plan) == (True, False), plan


def test_stored_tokens_are_read():
    tokens = {"0a": "", "0a.1b": "", "0a:731:": "731", "0a:731:bulk": "731", "0a::bulk.1b": ""}
    assert {each: OutboxHead(1, each, "", False, False, False, {}).open_transaction for each in tokens} == tokens
