"""The answers of calls that have waited in PostgreSQL past a deadline."""

import time
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from ropewalk import App, Flow
from ropewalk.app.data_tools.link.start_checks import local_links
from ropewalk.app.database.transactions.seeds import time_of
from ropewalk.app.node.background import link_progress
from ropewalk.coordination.workflows.messages import Answer, GetRun, ReportOvertaken, View
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from ropewalk.http.companions import ask_as
from ropewalk.storage.local.memory import MemoryEngine
from tests.support.waiting import until

app = App("checkouts")


@app.workflow
async def checkout(flow: Flow) -> int | None:
    return await flow.wait("paid", timeout_s=3_600)


@app.command
def pay(run: str) -> None:
    checkout.answer(run, "paid", 5)


@pytest.fixture
def shop(team):
    team.link(app)
    return team


async def outage(team, partitions, at=None):
    """Stop the app while runs wait. The first is paid too late, and the others in time. Return how to reopen it."""
    engine = MemoryEngine()
    async with app.open(engine, link=team.url, partitions=partitions) as node:
        runs, journal = [await checkout.start() for _ in range(6)], node.companions["checkouts-workflows"]

        async def all_wait():
            return all([(await ask_as(journal, GetRun(run.id), View)).waits_for for run in runs])

        await until(all_wait)
        await until(lambda: any(link.cursor.token for link in local_links(node)))
    for run in runs[::-1]:
        pay.using(at=at).enqueue_in(team.connection, run.id)
    team("UPDATE ropewalk_link_checkouts.outbox SET created_at = now() + interval '90 minutes' WHERE id = 6")
    return runs, lambda link: app.open(engine, link=link, clock_ns=lambda: time.time_ns() + 7_200 * 10**9)


@pytest.mark.anyio
@pytest.mark.parametrize("partitions", [1, 4])
async def test_a_call_from_before_the_deadline_answers_after_an_outage(shop, partitions):
    runs, reopen = await outage(shop, partitions)
    async with reopen(shop.url):
        assert [await run.result(timeout_s=60) for run in runs] == [None, 5, 5, 5, 5, 5]


@pytest.mark.anyio
@pytest.mark.parametrize("is_delayed", [False, True])
async def test_the_timely_answers_of_a_stalled_link_become_dead_letters(shop, monkeypatch, is_delayed):
    monkeypatch.setattr(link_progress, "_STALLED_S", 0)
    runs, reopen = await outage(shop, 1, datetime.now(UTC) + timedelta(minutes=30) if is_delayed else None)
    async with reopen(f"{shop.url}_missing"):
        assert [await run.result(timeout_s=60) for run in runs] == [None] * 6
    async with reopen(shop.url) as node:
        [journal] = node.companions["checkouts-workflows"].replicas
        await until(lambda: journal.partition.mailbox.counts().accepted.get("checkouts/0") == 6)
        await until(lambda: len(journal.dead_letters()) == 5)
        assert "timed out while this answer's command was delayed" in journal.dead_letters()[0].error
        assert ((await retry_aside(node, RetryAside())).left, len(journal.dead_letters())) == (5, 5)
        await retry_aside(node, RetryAside("checkouts-workflows", 0, [1, 2, 3, 4, 5]))
        assert journal.dead_letters() == []


def test_the_stored_times_of_a_seed_and_an_answer_are_read():
    assert (time_of(b"\xfftime\xff\0\0\0\0\0\0\0\7seed"), time_of(b"seed" * 4)) == (7, 0)
    stored = b"\x84\xa4type\xafworkflow_answer\xa2id\xa1r\xa4name\xa1a\xa9caused_ns\x07"
    assert msgspec.msgpack.decode(stored, type=Answer).caused_ns == 7
    timer = b"\x84\xa4type\xb9workflow_report_overtaken\xa2id\xa1r\xabis_reported\xc3\xa6answer" + stored
    assert msgspec.msgpack.decode(timer, type=ReportOvertaken).is_reported
