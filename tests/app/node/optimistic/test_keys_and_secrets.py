"""A command that a follower runs stores its step's reply, and seals the copies of a secret."""

import time

import msgspec

from ropewalk.app.database.rows.serialization.data_keys import current_key
from ropewalk.app.database.store.schema import KEY_RING, KEY_RING_END, STEP_REPLIES, STEP_REPLIES_END
from ropewalk.app.database.transactions.step_replies import Run, with_run
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.codec import checksum
from ropewalk.core.machine import Request
from ropewalk.core.reply_store import ReplyStore, reply_in
from ropewalk.observability.metrics import APP_ATTEMPTS
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.optimistic.test_followers import NUMBERS, alone, cluster, together
from tests.app.test_secret_copies import SECRET, TEXT, clinic, new_process  # noqa: F401
from tests.app.test_secret_digests import confirms_guess  # noqa: F401

CALLS = 12


def requests_of(c, place, *, run=None):
    ids, call = [next(NUMBERS).to_bytes(16) for _ in range(CALLS)], c.use._call_of((place,), {})
    return [Request(id_, msgspec.msgpack.encode(with_run(call, run, id_) if run else call)) for id_ in ids]


async def admit_and_warm_up(c, nodes):
    admission = msgspec.msgpack.encode(c.admit._call_of(("ada", SECRET), {}))
    await alone(nodes[0], Request(next(NUMBERS).to_bytes(16), admission))
    await together(nodes[1], requests_of(c, "nothing"))
    APP_ATTEMPTS["clinic"].clear()


def stored(node, start, stop):
    return [value for _, value in node.replicas[0].partition.machine.store.items(start, stop)]


def test_a_followers_command_seals_its_reply_and_its_timer():
    c = clinic()

    async def main():
        async with cluster(*(c.app.service() for _ in range(3))) as nodes:
            await admit_and_warm_up(c, nodes)
            assert await together(nodes[1], requests_of(c, "reply")) == [TEXT] * CALLS
            # The first batch only shows that the command needs the time.
            for _ in range(2):
                await together(nodes[1], requests_of(c, "timer"))
            assert APP_ATTEMPTS["clinic"]["use", "valid"] > CALLS
            replies = nodes[0].replicas[0].partition.replies.store.items()
            assert SECRET not in repr([*stored(nodes[0], b"", None), *replies])
            assert len(stored(nodes[0], KEY_RING, KEY_RING_END)) == 1

    run_virtual(main())


def test_a_followers_command_stores_its_steps_reply_and_answers_a_late_retry(monkeypatch):
    c = clinic()

    async def main():
        async with cluster(*(c.app.service() for _ in range(3))) as nodes:
            await admit_and_warm_up(c, nodes)
            requests = requests_of(c, "reply", run=Run("clinic", "mail:a", 7))
            # As if each key had expired at once.
            monkeypatch.setattr(ReplyStore, "_remember", lambda *_: None)
            assert await together(nodes[1], requests) == [TEXT] * CALLS
            assert (
                APP_ATTEMPTS["clinic"]["use", "valid"]
                == len(stored(nodes[0], STEP_REPLIES, STEP_REPLIES_END))
                == CALLS
            )
            returned = c.app.code.meters.of("command", "use").returned
            assert await together(nodes[2], requests) == [TEXT] * CALLS
            assert c.app.code.meters.of("command", "use").returned == returned

    run_virtual(main())


def test_a_followers_command_has_a_keyed_checksum():
    c = clinic()

    async def main():
        async with cluster(*(c.app.service() for _ in range(3))) as nodes:
            await admit_and_warm_up(c, nodes)
            await together(nodes[1], requests := requests_of(c, "reply"))
            assert APP_ATTEMPTS["clinic"]["use", "valid"] == CALLS
            assert await alone(nodes[0], requests[0]) == TEXT
            replies = nodes[0].replicas[0].partition.replies
            assert [reply_in(replies.entry_of(each.id), checksum(each.command)) for each in requests] == [
                None
            ] * CALLS

    run_virtual(main())


def test_a_followers_command_hides_the_arguments_in_its_jobs_id(confirms_guess):  # noqa: F811
    c = clinic()

    async def main():
        async with cluster(*(c.app.service() for _ in range(3))) as nodes:
            await admit_and_warm_up(c, nodes)
            await together(nodes[1], requests_of(c, "job"))
            assert APP_ATTEMPTS["clinic"]["use", "valid"] == CALLS

    ids, enqueue = set(), c.mail.enqueue
    c.mail.enqueue = lambda text: ids.add(enqueue(text))
    run_virtual(main())
    assert (len(ids), confirms_guess([*ids])) == (CALLS, False)


def test_an_optimistic_worker_seals_with_a_key_that_the_leader_has_stored(new_process):  # noqa: F811
    c = clinic()
    with c.app.test() as test:
        c.admit.call_sync("ada", SECRET)
        leader = test._partitions[0].machine
        new_process()
        AppMachine(leader.code, leader.store, leader.place, now_ns=time.time_ns).adopt_stored_schema()
        assert leader.store.get(KEY_RING + current_key(leader.code.encoding_classes).id.encode())
