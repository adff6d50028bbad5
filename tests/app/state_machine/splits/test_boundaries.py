"""The resharder's rules, record by record, on bare stores and mailboxes."""

from itertools import count

import msgspec
import pytest

from ropewalk import Refuse
from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.store.overlay import CommandOverlay
from ropewalk.app.database.store.schema import COUNTS, QUEUE_KEYS, SCHEMA, WAITING, decode_schema, prefix_of
from ropewalk.app.database.transactions.queue import ALIAS, MARKER_BYTES
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.state_machine.spanning_locks.lock_messages import PART_BYTES
from ropewalk.app.state_machine.splits.protocol import SplitStage
from ropewalk.app.state_machine.splits.requests import begin_call, begin_split, cancel_split
from ropewalk.app.state_machine.splits.resharder import Resharder
from ropewalk.app.state_machine.splits.shares import Locality, Shares
from ropewalk.app.state_machine.splits.transfer import ShareCopy
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.limits import OUTBOX_MESSAGES_MAX
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Batch, Message, Request
from ropewalk.core.mailbox import Delivery, Mailbox, Receipt
from ropewalk.core.partitioning import PartitionId, count_of, map_of, partition_of, place_in
from ropewalk.core.reply_store import ReplyStore
from tests.app.state_machine.splits.test_split import release


def schema_of(code):
    with code.app.test() as test:
        code.put.call_sync(0, 0)
        return decode_schema(test._machines[0].store.get(SCHEMA))


STORED = schema_of(release())
TABLE = prefix_of(STORED.tables["Seat"].number)
KEYS = [TABLE + encode_key(each) for each in range(8)]
SECOND = 10**9
CANCELLING = (
    "94c40178c43e98940095009191930001c09192930002c0930102000104c3809495009191930001c09192930002c093010200"
    "010491010000c0c0c000950a000000c40090c402786cc40132"
)


class Part:
    """A partition that writes a record only if one is due, or it has mail."""

    def __init__(self, number, created):
        self.place, self.store, self.mailbox = PartitionId("seats", number, created), OrderedStore(), Mailbox()
        self.resharder = Resharder(self.store, self.place)
        self.resharder.schema, self.resharder.keys_per_step = STORED, 2
        self.locking, self.due_ns, self.time_ns, self.version, self.pauses = [], None, 0, AppState.version, 0

    def record(self, *writes, messages=(), receipt=None, requests=()):
        resharder, was_paused = self.resharder, self.resharder.is_paused
        step = resharder.plan(self.mailbox, self.locking) if resharder.is_active else None
        sent, resharder.state.outgoing = resharder.state.outgoing, []
        if receipt:
            self.mailbox.settle(receipt)
        resharder.before_write(writes)
        self.store.put_all(writes)
        sent += resharder.apply(Batch(1, self.time_ns, requests, messages, self.version), step, last_event=0)
        self.due_ns = resharder.due_ns(self.mailbox)
        self.mailbox.post_all(sent)
        self.pauses += resharder.is_paused > was_paused

    def command(self, *calls):
        place = place_in("seats", 0, self.resharder.topology.partitioning)
        transaction = Transaction(CommandOverlay(self.store), {}, place, 0, "")
        for function, arguments in calls:
            function(transaction, arguments, False)
        self.record(*(each for pair in transaction.store.writes.items() for each in pair))


class Parts(list):
    """An app with rows, whose split has just begun. `rows` is the model."""

    def __init__(self, created, partitions):
        super().__init__(Part(number, created) for number in range(partitions))
        self.rows = {}
        for key in KEYS:
            self.write(key, b"old")
        self.begin(partitions)

    def begin(self, partitions):
        self[0].command((begin_split, begin_call(partitions=partitions).arguments))

    def owner(self, key):
        return self[owner_of(key[len(TABLE) :], self[0].resharder.topology.partitioning)]

    def write(self, key, value):
        part = self.owner(key)
        rows = int(part.store.get(COUNTS + TABLE) or 0) + bool(value) - bool(self.rows.get(key))
        self.rows[key] = value
        part.record(key, value, COUNTS + TABLE, b"%d" % rows)

    def step(self):
        for part in self:
            for log in part.mailbox.receivers():
                if log.startswith("seats/"):
                    first, letters = part.mailbox.letters(log, after=0, count_max=1, bytes_max=1)
                    other = self[int(log[-1])]
                    other.record(messages=other.mailbox.take_in(Delivery(part.place.log_name, log, first, letters)))
                    part.record(receipt=Receipt(log, first))
                    return True
            if part.due_ns is not None and part.due_ns <= part.time_ns:
                part.record()
                return True
        return False

    def run(self, until=lambda: False, *, after_s=0):
        for part in self:
            part.time_ns += after_s * SECOND
        assert any(until() or not self.step() for _ in range(1_000)), "a split that waits writes no records"
        return self.stage

    @property
    def stage(self):
        return self[0].resharder.progress().stage

    def assert_ends_with(self, partitions):
        assert self.run() is None
        assert count_of(self[0].resharder.topology.partitioning) == partitions
        assert self[0].resharder.topology.logs == len(self)
        for number, part in enumerate(self):
            share = {key: value for key, value in self.rows.items() if value and self.owner(key) is part}
            assert dict(part.store.items(b"t", b"u")) == share
            assert int(part.store.get(COUNTS + TABLE) or 0) == len(share)
            resharder, is_spare = part.resharder, number >= partitions
            assert (resharder.is_paused, resharder.is_active, resharder.progress().stage) == (
                is_spare,
                is_spare,
                None,
            )
            assert Resharder(part.store, part.place).topology == resharder.topology


@pytest.mark.parametrize("value", [b"new", b""])
def test_a_write_before_at_or_after_the_last_copied_key_arrives_once(value):
    for last in KEYS:
        parts = Parts(1, 2)
        (resharder := parts[0].resharder).keys_per_step = 1
        while resharder.state.copy is None or resharder.state.copy.start < last:
            parts[0].record()
        resharder.keys_per_step = 0
        for key in *KEYS, last + b"\0":
            parts.write(key, value)
        resharder.keys_per_step = 99
        parts[0].record()
        parts.assert_ends_with(2)


@pytest.mark.parametrize("locality", Locality)
@pytest.mark.parametrize("home", [0, 1])
@pytest.mark.parametrize("owner", [0, 1])
def test_a_marker_is_copied_and_deleted_wherever_functions_look_for_it(owner, home, locality):
    after, stores = map_of(1).grown(2), [OrderedStore(), OrderedStore()]
    keys = [QUEUE_KEYS.ljust(MARKER_BYTES, bytes([each])) for each in range(20)]
    marker, home_key = (next(key for key in keys if partition_of(key.hex(), after) == each) for each in (owner, home))
    id_, copy = b"00." + home_key.hex().encode(), ShareCopy(Shares(0, [1], map_of(1), after, {}, locality))

    def places(copies):
        for child, message in copies:
            stores[child].put_all(message.pairs)
        pairs = [(number, *pair) for number, store in enumerate(stores) for pair in store.page(limit=9)]
        return {(number, key): value for number, key, value in pairs if number or copy.shares.stays(key, value)}

    expected = {(home if locality is Locality.ALL else owner, marker): id_}
    if locality is Locality.SOME:
        expected[home, marker + ALIAS] = id_
    stores[0].put(marker, id_)
    assert places(copy.step(stores[0], ReplyStore(), 9, ())) == expected
    deletions = copy.before_write(stores[0], [marker, b""], ())
    stores[0].delete(marker)
    assert places(deletions) == {}


def test_moved_rows_are_hidden_at_each_step_of_the_sweep_unless_they_are_written_again():
    parts = Parts(1, 2)
    parts.run(lambda: parts[0].resharder.state.sweep)
    *moved, rewritten = [key for key in KEYS if parts.owner(key) is parts[1]]
    parts[0].record(rewritten, b"again")
    while parts.step():
        assert [key for key, _ in parts[0].store.items(b"t", b"u")] == [key for key in KEYS if key not in moved]
    assert not parts[0].store.page(b"y", b"z", limit=1)


@pytest.mark.parametrize("receiver", ["seats-jobs/0", "mail/0"])
@pytest.mark.parametrize("created", [1, 2])
def test_the_switch_waits_for_a_message_to_another_service(created, receiver):
    parts = Parts(created, 3)
    parts.run(lambda: parts[created - 1].resharder.is_paused)
    (part := parts[created - 1]).mailbox.post_all([Message(receiver, b"job")])
    parts.run()
    part.record()
    assert parts.run() is SplitStage.PAUSE
    part.record(receipt=Receipt(receiver, 1))
    parts.assert_ends_with(3)


def test_the_switch_waits_for_commands_with_locks_and_a_timeout_lets_calls_run_four_times_as_long():
    parts = Parts(2, 3)
    parts.run(lambda: parts[1].resharder.is_paused and parts[1].resharder.state.participant.pending)
    parts[1].record(WAITING, b"1")
    assert [parts.run(after_s=each).name for each in (0, 1, 1)] == ["PAUSE", "PAUSE", "COPY"]
    assert not any(each.resharder.is_paused for each in parts[:2])
    assert [parts.run(after_s=each).name for each in (7, 1, 3)] == ["COPY", "PAUSE", "PAUSE"]
    assert [each.resharder.is_frozen for each in parts] == [True, False, True]
    parts[1].record(WAITING, b"")
    parts.assert_ends_with(3)


def test_no_pause_begins_before_earlier_work_ends_and_later_work_causes_only_one():
    parts = Parts(2, 3)
    (part := parts[1]).mailbox.post_all([Message("mail/0", b"earlier")])
    part.locking = [b"earlier"]
    part.record(WAITING, b"1")
    for _ in range(3):
        parts.run(after_s=60)
    part.mailbox.post_all([Message("mail/0", b"later")])
    part.record(receipt=Receipt("mail/0", 1))
    assert (parts.run(after_s=60), part.pauses) == (SplitStage.COPY, 0)
    part.locking = [b"later"]
    assert parts.run(after_s=1) is SplitStage.PAUSE
    part.locking = []
    part.record(WAITING, b"")
    assert ({parts.run(after_s=60) for _ in range(4)}, part.pauses) == ({SplitStage.COPY}, 1)
    part.record(receipt=Receipt("mail/0", 2))
    parts.assert_ends_with(3)


def test_records_of_version_3_pause_without_that_check():
    parts = Parts(1, 2)
    parts[0].version = 3
    parts[0].mailbox.post_all([Message("mail/0", b"stuck")])
    assert parts.run() is SplitStage.PAUSE


def test_a_copy_that_a_full_outbox_has_ended_begins_again_without_stale_rows():
    parts = Parts(1, 2)
    parts.run(lambda: parts[1].store.page(b"t", b"u", limit=1))
    parts[0].mailbox.post_all([Message("mail/0", b"")] * (half := OUTBOX_MESSAGES_MAX // 2))
    for key in KEYS:
        parts.write(key, b"")
    assert (parts.run(), parts[0].resharder.state.copy) == (SplitStage.COPY, None)
    parts[0].record(receipt=Receipt("mail/0", half))
    parts.assert_ends_with(2)


@pytest.mark.parametrize("created", [1, 2])
def test_a_split_can_be_cancelled_at_any_record_until_its_switch_and_later_ones_reuse_its_partitions(created):
    stages = set()
    for steps in count():
        parts = Parts(created, 4)
        for _ in range(steps):
            parts.step()
        if parts.stage is SplitStage.SWITCH:
            break
        stages.add(parts.stage)
        for _ in range(2):
            parts[0].command((cancel_split, b""))
        with pytest.raises(Refuse, match="Wait until"):
            parts.begin(3)
        parts.assert_ends_with(created)
        for partitions in 3, 4:
            parts.write(KEYS[partitions], b"")
            parts.begin(partitions)
            parts.assert_ends_with(partitions)
    assert stages == {SplitStage.COPY, SplitStage.PAUSE}
    with pytest.raises(Refuse, match="already switched to 4"):
        parts[0].command((cancel_split, b""))
    parts.assert_ends_with(4)


def test_a_split_that_is_cancelled_in_its_first_record_never_begins():
    (parts := Parts(1, 2)).run()
    parts[0].command((begin_split, begin_call(partitions=3).arguments), (cancel_split, b""))
    parts.assert_ends_with(2)


def test_the_stored_state_of_a_cancellation_opens():
    part = Part(0, 1)
    part.store.put_all(msgspec.msgpack.decode(bytes.fromhex(CANCELLING)))
    part.resharder.load()
    progress = part.resharder.progress()
    assert (progress.stage, progress.awaited, part.resharder.topology.logs) == (SplitStage.CANCEL, [1], 2)


def test_replies_reach_each_child_whenever_they_are_stored():
    parts, ids = Parts(1, 3), []
    replies = parts[0].resharder.replies
    while not parts[0].resharder.is_paused:
        ids.append(id_ := bytes([len(ids) * 97 % 255 + 1]) * 16)
        parts[0].record(requests=[Request(id_, b"")])
        replies.adopt([(id_, bytes(16), b"reply")], time_ns=0)
        for _ in range(4):
            parts.step()
    parts.assert_ends_with(3)
    assert {part.resharder.replies.reply_for(each) for part in parts for each in ids} == {b"reply"}


def test_copies_fit_a_message_stay_out_of_the_parents_log_and_show_progress():
    [parent, _] = Parts(1, 2)
    fractions = [parent.resharder.progress().fraction]
    parent.store.put_all([each for key in KEYS for each in (key, bytes(PART_BYTES // 2))])
    parent.resharder.keys_per_step = 99
    for _ in range(9):
        parent.record()
        assert not parent.resharder.state.outgoing
        fractions.append(parent.resharder.progress().fraction)
    _, letters = parent.mailbox.letters("seats/1", after=0, count_max=99, bytes_max=2**31)
    assert PART_BYTES // 2 < max(each.size for each in letters) <= PART_BYTES
    assert (fractions[0], fractions[-1], fractions) == (0, 1, sorted(fractions))
