"""The queue's stored format: conformance with a store in files, and a sample that every release must open.

`stored/version-N.msgpack` has a snapshot, the records after it, their outcomes, and the digest at the end. Never
write it again: for a new version of the machine, add another with `sample`.
"""

import asyncio
from pathlib import Path
from random import Random

import msgspec
import pytest
from msgspec.msgpack import encode

from ropewalk.coordination.jobs import messages as m
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.core.chain import Position
from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.machine import NO_ID, Batch, Request
from ropewalk.storage.local.files import FileSegmentStore
from ropewalk.storage.ports.segment_store import open_store
from ropewalk.testing.machine_checks import check_machine

S = 10**9
BEGIN_NS = 1_700_000_000 * S
SMALL = StoreSizes(3_000, 0, file_bytes=4_000, section_bytes=1_000, block_bytes=200, runs_merged=3, step_bytes=200)


def commands(records: int) -> list[list[bytes]]:
    """Return records, one a second, with every kind of command."""
    random, hourly = Random(1), m.ScheduleSettings("hourly", "0 * * * *", "UTC")
    mail = m.QueueSettings("mail", tries=2, at_once=2, rate=3, rate_period_ns=4 * S, kept_ns=9 * S)
    mail = msgspec.structs.replace(mail, total_at_once=2, total_rate=2, total_rate_period_ns=5 * S)
    log = [
        [m.Define([mail], [hourly])],
        [m.Fire(hourly, BEGIN_NS + S, BEGIN_NS + 2 * S, [m.Enqueue("h", "mail", b"1")])],
    ]
    for number in range(3, records + 1):
        ids = [str(random.randint(max(0, number - 8), number)) for _ in range(3)]
        queue, due_ns = random.choice(["mail", "mail", "sms"]), BEGIN_NS + (number + random.randint(-3, 3)) * S
        job = m.Enqueue(
            str(number), queue, b"{}", random.choice("xy"), random.randint(-1, 1), due_ns, m.QueueSettings(queue),
            random.choice(["", "", "runs/0"]), nonce=number % 3,
            options=m.JobOptions(
                random.choice(["same", "new", "never"]), number, b"context", number % 5 == 0, number % 4
            ),
        )  # fmt: skip
        results = [
            m.AttemptResult(id_, 1, random.choice(list(m.AttemptOutcome)), b"1", "e", is_final=number % 3 == 0)
            for id_ in ids
        ]
        job = msgspec.structs.replace(job, replaces_cancelled=True)
        results[0] = msgspec.structs.replace(results[0], pause_ms=2_500, receipts=b"\x80")
        others = [
            m.CancelJobs(ids[:1], "ada", "typo"),
            m.RetryJobs(ids),
            m.RemoveJobs(ids[:1]),
            m.Extend(ids, 2_000),
            m.PauseQueue("sms", number % 4 == 0),
            m.PauseSchedule("hourly", number % 4 == 0),
            m.FireNow("hourly", m.Enqueue(f"h{number}", "mail", b"1")),
            m.Define(
                [msgspec.structs.replace(mail, at_once=number % 2 + 1, after_archive=number % 3 == 1)], [hourly]
            ),
            m.Poll("v", ["mail"], 0, 1, is_leaving=True, number=number),
            m.NoteArchived(number - 2),
            m.Poll(f"node-{number}", ["mail", "sms"], 2, 30_000, number=1, lock="/0"),
        ]
        poll = m.Poll(random.choice(["w", "w", "v", ""]), ["mail", "sms"], 2, 3_000, (), results, number=number)
        log.append([job, others[number % len(others)], poll, msgspec.structs.replace(job, id=ids[0])])
    again = m.Enqueue("i", "index", b"{}", settings=m.QueueSettings("index"), replaces_cancelled=True)
    again, done = again.with_options(reuse="new"), m.AttemptResult("i", 1, m.AttemptOutcome.DONE)
    log[28] += [again, m.Poll("x", ["index"], 1, 30_000), again]
    log[32] += [m.Poll("x", ["index"], 1, 30_000, (), [done])]
    kept = m.QueueSettings("kept", kept_ns=10**6 * S)
    step, late = (m.Enqueue(id_, "kept", b"{}", settings=kept, reply_to="runs/0") for id_ in ("step", "late"))
    log[29] += [m.Poll("y", ["kept"], 0, 30_000, [("step", 1)], claims=[step])]
    log[33] += [each.with_options(is_resumed=True) for each in (step, late)]
    log[34] += [m.Poll("y", ["kept"], 1, 30_000, (), [msgspec.structs.replace(done, id="step")], claims=[late])]
    return [[encode(each) for each in record] for record in log]


def replay(
    machine: JobMachine, log: list[list[bytes]], *, first: int, version: int = JobMachine.version
) -> list[bytes]:
    outcomes = []
    for number, record in enumerate(log, first):
        outcome = machine.apply(
            Batch(Position(number), BEGIN_NS + number * S, [Request(NO_ID, each) for each in record], version=version)
        )
        sent = [(each.to, each.command) for each in outcome.sent]
        events = [(each.kind, each.subject, each.data) for each in outcome.events]
        outcomes.append(encode([outcome.replies, outcome.wakes_at_ns, sent, events]))
    return outcomes


def sample() -> bytes:
    machine, log = JobMachine("jobs", OrderedStore()), commands(50)
    replay(machine, log[:30], first=1)
    parts = {name: bytes(part) for name, part in machine.save().parts.items()}
    return encode([parts, log, replay(machine, log[30:], first=31), machine.digest()])


def test_the_machine_conforms_with_a_store_that_flushes_to_files(tmp_path: Path) -> None:
    shelves = [FileSegmentStore(tmp_path / name) for name in ("straight", "restarted", "again")]
    order = iter(shelves)

    def make() -> JobMachine:
        return JobMachine("jobs", open_store(next(order, shelves[1]), "jobs", SMALL))

    asyncio.run(check_machine(make, [[Request(NO_ID, each) for each in record] for record in commands(60)]))
    assert all(shelf.names() for shelf in shelves)


@pytest.mark.parametrize("version", [1, 2, 5, 6, 7, 8, 9, 10])
def test_the_stored_sample_gives_the_same_outcomes_and_state_from_its_snapshot_and_from_its_log(version) -> None:
    parts, log, outcomes, digest = msgspec.msgpack.decode(
        (Path(__file__).parent / f"stored/version-{version}.msgpack").read_bytes()
    )
    restored, replayed = JobMachine("jobs", OrderedStore()), JobMachine("jobs", OrderedStore())
    restored.load(parts)
    assert (
        replay(restored, log[30:], first=31, version=version)
        == replay(replayed, log, first=1, version=version)[30:]
        == outcomes
    )
    assert restored.digest() == replayed.digest() == digest
    restored.check()
