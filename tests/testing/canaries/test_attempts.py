"""Planted bugs in the attempts of followers, each of which their simulation must catch."""

import pytest
from msgspec.structs import replace

from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.node.optimistic import attempts, validation
from ropewalk.core.chain import Head
from ropewalk.core.proposal import Proposal
from ropewalk.core.recent_writes import RecentWrites
from ropewalk.testing.simulation.follower_attempts import AttemptSimulation, run_attempts
from ropewalk.testing.verdict import Passed, Violation
from tests.support.known_seeds import known_first

SERIAL, ONCE, TIME = "that of a serial run", "takes effect once", "never goes back"

SINCE, NUMBER_OF, BEGIN = RecentWrites.since, RecentWrites._number_of, RecentWrites.__init__
UNAPPLIED_KEYS, TAKE_VALID = validation._unapplied_keys, validation._take_valid
BEGIN_ATTEMPT = attempts._AttemptRecord.begin_attempt


def is_id(key):
    return len(key) == 16 and not key.startswith(b"t\0")


def only_ids_of_applied_records(recent, head, keys):
    return SINCE(recent, head, [*filter(is_id, keys)])


def only_keys_of_applied_records(recent, head, keys):
    return SINCE(recent, head, [each for each in keys if not is_id(each)])


def one_record_later(recent, head):
    return None if (number := NUMBER_OF(recent, head)) is None else number + 1


def noting_start(recent, head, keys_max):
    BEGIN(recent, head, keys_max)
    recent.start = head.position


def trusting_forgotten_heads(recent, head):
    is_forgotten = recent.start <= head.position and NUMBER_OF(recent, head) is None
    return 0 if is_forgotten else NUMBER_OF(recent, head)


def trusting_an_empty_memory(recent, head):
    return 0 if head.position < recent.start else NUMBER_OF(recent, head)


def by_position(recent, head, keys):
    known: list[Head] = [*recent._old.heads, *recent._new.heads]
    return SINCE(recent, next((each for each in known if each.position == head.position), head), keys)


def always_on_time(proposal, batch, changed):
    batch.sent = replace(batch.sent, ticket=replace(batch.sent.ticket, time_ns=proposal.evaluation.time_ns))
    TAKE_VALID(proposal, batch, changed)


def on_earlier_writes(record, time_ns):
    earlier = record.__dict__.setdefault("earlier", {})
    earlier.update({key: value for key, value in record.store.writes.items() if key.startswith(b"t")})
    BEGIN_ATTEMPT(record, time_ns)
    # These reads are not recorded, so nothing ties them to the attempt that has made the writes.
    record.store = Overlay(Overlay(record.reads, dict(earlier)))


BUGS = {
    "applied records are not checked": (RecentWrites, "since", only_ids_of_applied_records, SERIAL),
    "the first later record is not checked": (RecentWrites, "_number_of", one_record_later, (SERIAL, ONCE)),
    "the record in flight is not checked": (
        validation,
        "_unapplied_keys",
        lambda store, keys: store.writes.keys() & keys,
        SERIAL,
    ),
    "the record's own writes are not checked": (
        validation,
        "_unapplied_keys",
        lambda store, keys: UNAPPLIED_KEYS(store.below, keys),
        SERIAL,
    ),
    "a forgotten head is accepted": (RecentWrites, "_number_of", trusting_forgotten_heads, (SERIAL, ONCE)),
    "a new leader trusts its empty memory": (RecentWrites, "_number_of", trusting_an_empty_memory, (SERIAL, ONCE)),
    "a head's checksum is ignored": (RecentWrites, "since", by_position, (SERIAL, ONCE)),
    "ranges are not checked": (validation, "_has_pages", lambda *_: True, SERIAL),
    "the time is not checked": (validation, "_take_valid", always_on_time, TIME),
    "the follower ignores stored replies": (attempts.Attempter, "_stored_ids", lambda *_: set(), ONCE),
    "recent request ids are not checked": (RecentWrites, "since", only_keys_of_applied_records, ONCE),
    "request ids in flight are not checked": (
        Proposal,
        "unapplied_ids",
        lambda own, ids: own._own.keys() & ids,
        ONCE,
    ),
    "the record's own request ids are not checked": (
        Proposal,
        "unapplied_ids",
        lambda own, ids: own._unapplied.keys() & ids,
        ONCE,
    ),
    "attempts see each other's writes": (attempts._AttemptRecord, "begin_attempt", on_earlier_writes, SERIAL),
}


@pytest.mark.parametrize("seed", range(3))
def test_attempts_are_taken_and_give_the_replies_of_a_serial_run(seed):
    simulation = AttemptSimulation(seed)
    verdict = simulation.run()
    assert isinstance(verdict, Passed), verdict
    assert simulation.valid_attempts > 10
    assert verdict == run_attempts(seed)


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_in_attempts_is_found(bug, monkeypatch):
    owner, name, planted, claims = BUGS[bug]
    monkeypatch.setattr(RecentWrites, "__init__", noting_start)
    monkeypatch.setattr(owner, name, planted)
    verdicts = map(run_attempts, known_first(range(200)))
    claim = next((each.claim for each in verdicts if isinstance(each, Violation)), "nothing was found")
    assert any(each in claim for each in ([claims] if isinstance(claims, str) else claims)), claim
