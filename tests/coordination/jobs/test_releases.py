"""The queue tells a worker which releases are newer than its own, also those that a rollback has left behind."""

from pathlib import Path

import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from ropewalk.coordination.jobs import messages as m
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Batch
from tests.coordination.jobs.test_machine import Queue
from tests.coordination.jobs.test_shards import MAIL, Queues


def define(release, newer=""):
    return m.Define(
        [MAIL, m.QueueSettings("sms")], [], release.encode(), newer=tuple(each.encode() for each in newer.split())
    )


def play(queue, story):
    """Deploy the named releases on the nodes. One with a question mark only polls, and `|` upgrades the queue."""
    for word in story.split():
        if word == "|":
            queue.version = JobMachine.version
        elif word.endswith("?"):
            queue.do(m.Poll(word, ["mail"], 0, 1_000, release=word[:-1].encode()))
        else:
            queue.do(define(word))
    return queue


def newer_for(queue, release):
    queue.add("job")
    [job] = queue.do(m.Poll("worker", ["mail"], 1, 1_000, release=release.encode())).jobs
    return b" ".join(job.newer).decode()


@pytest.mark.parametrize(
    ("story", "worker", "newer"),
    [
        ("| old new", "new", ""),
        ("| old new", "old", "new"),
        ("| old new old", "old", "new"),
        ("| old new old", "hotfix", "old new"),
        ("| old new old hotfix", "hotfix", "new"),
        ("| old new old hotfix second", "second", "new"),
        ("| old new old hotfix new", "new", "hotfix"),
        ("| old new old hotfix new hotfix second", "second", "new"),
        ("| old new old new old new next", "next", ""),
        ("| old new? next? new next", "next", ""),
        ("| old new hotfix? old", "hotfix", "old new"),
        ("| old new hotfix? old hotfix", "hotfix", "new"),
        ("| old new next old hotfix? next", "hotfix", "new next"),
        ("| old patch? next", "next", ""),
        ("| old patch? next", "patch", "next"),
        ("| old patch? second? next", "next", ""),
        ("| old patch? second?", "second", "old"),
        ("| old patch? second?", "patch", "old second"),
        ("| old new? patch? new", "new", "patch"),
        ("| old new? patch? new next", "next", ""),
        ("| old new old patch? hotfix", "hotfix", "new"),
        ("| old new patch? old hotfix", "hotfix", "new patch"),
        ("| old new patch? old", "hotfix", "old new patch"),
        ("| old patch? new old hotfix", "hotfix", "patch new"),
        ("| old new? patch? new old hotfix", "hotfix", "new patch"),
        ("| old patch? new patch", "patch", ""),
        ("| old hotfix? new old hotfix", "hotfix", "new"),
        ("old new | new next", "next", ""),
        ("old new old | hotfix", "hotfix", "new"),
        ("old new old hotfix? | old hotfix", "hotfix", "new"),
        ("old new old hotfix", "hotfix", ""),
    ],
)
def test_only_the_lineage_of_a_worker_is_older_than_it(story, worker, newer):
    assert newer_for(play(Queue(11), story), worker) == newer


def test_the_nodes_report_a_rollback_that_the_queue_has_missed():
    queue = play(Queue(), "old new next")
    queue.do(define("hotfix", "new next"))
    assert newer_for(queue, "hotfix") == "new next"


@pytest.mark.parametrize(
    ("story", "deployed", "newer"),
    [
        ("old patch? |", "old next", ""),
        ("old patch? next? |", "old next", ""),
        ("old patch? |", "", "patch"),
        ("old new patch? old |", "old new next", "new patch"),
    ],
)
def test_the_schema_tells_whether_version_11_has_seen_a_release_only_on_workers(story, deployed, newer):
    queue = play(Queue(11), story)
    queue.do(replace(define("next"), deployed=tuple(deployed.encode().split())))
    assert newer_for(queue, "next") == newer


def test_a_missed_rollback_leaves_the_releases_of_workers_behind_too():
    queue = play(Queue(), "old canary? new patch?")
    queue.do(define("hotfix", "new"))
    assert newer_for(queue, "hotfix") == "canary new patch"


def test_later_deploys_do_not_push_out_a_release_that_was_left_behind():
    queue = play(Queue(), f"old new old {' '.join(map(str, range(100)))}")
    assert newer_for(queue, "99") == "new"


@pytest.mark.parametrize("step", ["{0}", "{0}?", "{0} old", "old {0}", "{0} {1}", "{0}? {1}"])
def test_the_stored_releases_have_a_bound(step):
    queue = play(Queue(), "old " + " ".join(step.format(number, number // 2) for number in range(200)))
    releases = queue.machine._catalog.releases
    assert {*(releases.pending or ())} <= {*releases.undeployed} <= {*releases.parents} == {*releases.seen}
    assert len(releases.seen) <= 128


def hotfixed():
    """Return partition 0, two shards and a split queue after a rollback and a hotfix."""
    queues = Queues()
    for command in *map(define, ["old", "new", "old"]), m.SplitQueue("sms"), define("hotfix", "new"):
        queues.submit(command)
        for _ in range(3):
            queues.deliver_all()
            queues.write(0)
    return queues


def test_shards_and_split_queues_know_what_was_left_behind():
    assert [each.releases_after(b"hotfix") for each in hotfixed().machines] == [(b"new",)] * 4


def test_a_partition_of_version_11_ignores_the_parents_in_its_mail():
    machines = [JobMachine("jobs", OrderedStore(), number) for number in range(4)]
    for number, batch in hotfixed().records:
        machines[number].apply(Batch(batch.position, batch.time_ns, batch.requests, batch.messages, 11))
    assert not any(b"parents" in encode(each._catalog.releases) for each in machines)


def sample():
    """Return the content of `stored/hotfix.msgpack`, which is never written again."""
    queues = hotfixed()
    parts = [{name: bytes(part) for name, part in each.save().parts.items()} for each in queues.machines]
    return encode([queues.records, parts, [each.digest() for each in queues.machines]])


def test_the_stored_hotfix_gives_the_same_state_from_its_logs_and_from_its_snapshots():
    stored = (Path(__file__).parent / "stored/hotfix.msgpack").read_bytes()
    records, snapshots, digests = decode(stored, type=tuple[list[tuple[int, Batch]], list, list[bytes]])
    replayed, restored = ([JobMachine("jobs", OrderedStore(), number) for number in range(4)] for _ in range(2))
    for number, batch in records:
        replayed[number].apply(batch)
    for machine, parts in zip(restored, snapshots, strict=True):
        machine.load(parts)
    assert [each.digest() for each in replayed] == [each.digest() for each in restored] == digests
    assert [each.releases_after(b"hotfix") for each in restored] == [(b"new",)] * 4
