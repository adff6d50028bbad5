"""Planted bugs, one for each thing that a simulation checks: a checker that finds none of them proves nothing."""

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

import msgspec
import numpy as np
import pytest

from ropewalk.cli.proving.prove_workloads import SIMULATIONS
from ropewalk.core import partition
from ropewalk.core.chain import Head, Link, Position
from ropewalk.core.codec import HEADER_BYTES, Stored, checksum
from ropewalk.core.deduplication import Reply
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.machine import NO_ID, Batch, Outcome, Request
from ropewalk.core.reply_store import ReplyStore
from ropewalk.runtime.partition import checkpoints, recovery
from ropewalk.runtime.partition.replica import Replica
from ropewalk.runtime.partition.writer import Draft, Writer
from ropewalk.runtime.service.handles import Answers
from ropewalk.systems.payments.ledger.commands import Operation, encode
from ropewalk.systems.payments.ledger.layout import TRANSFER
from ropewalk.systems.payments.ledger.machine import LedgerMachine
from ropewalk.systems.payments.processing import postings
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.workloads.settlement import Settlement
from ropewalk.testing.checkers.history import Acknowledged, Broken, _check_acknowledged
from ropewalk.testing.simulation.single_partition import run_single_partition
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.keyed_bank import Move
from tests.support.known_seeds import known_first

SEEDS = 60


def claim_found(name: str = "bank", *, first: int = 0, seeds: int = SEEDS) -> str:
    """The first broken promise in so many simulations."""
    for seed in known_first(range(first, first + seeds)):
        verdict = run_single_partition(SIMULATIONS[name].single(seed), seed)
        if isinstance(verdict, Violation):
            return verdict.claim
    return "nothing was found"


def settlement_claim_found() -> str:
    """The same in simulations of ACH files."""
    verdicts = (run_single_partition(Settlement(), seed) for seed in known_first(range(SEEDS)))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_without_a_bug_nothing_is_found() -> None:
    # Sixty such simulations are run by tests/testing/simulation/test_single_partition.py.
    assert claim_found(seeds=5) == "nothing was found"


def test_a_chain_that_lets_a_second_record_follow(monkeypatch: pytest.MonkeyPatch) -> None:
    def follow(head: Head, link: Link) -> Head | None:
        return Head(link.position, link.checksum) if link.follows.position <= head.position else None

    monkeypatch.setattr(partition, "follow", follow)
    assert claim_found() != "nothing was found"


def test_sessions_that_forget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReplyStore, "_remember", lambda *_: None)
    # In some runs, the judge finds it first.
    assert any("Broken" in claim_found(first=seed, seeds=1) for seed in range(SEEDS))


def test_an_answer_before_the_append(monkeypatch: pytest.MonkeyPatch) -> None:
    async def append(writer: Any, draft: Draft, **_: object) -> Position:
        return Position(writer._partition.read_through + 1)

    monkeypatch.setattr(Writer, "append", append)
    assert claim_found() != "nothing was found"


def test_an_append_that_is_repeated_as_a_new_record(monkeypatch: pytest.MonkeyPatch) -> None:
    append = Writer.append

    async def append_twice(writer: Any, draft: Draft, **options: Any) -> object:
        await append(writer, draft, **options)
        return await append(writer, draft, **options)

    async def read_through(writer: Any, position: Position, mine: Draft, **_: object) -> list[object]:
        # Believes the position instead of reading what lies before it.
        stored = partition.Stored(Link(position, mine.checksum, mine.record.follows), mine.record)
        writer._partition.read_through = Position(position - 1)
        writer._partition.admit(stored)
        return [stored]

    monkeypatch.setattr(Writer, "append", append_twice)
    monkeypatch.setattr(Writer, "read_through", read_through)
    assert claim_found() != "nothing was found"


def test_a_log_trimmed_behind_the_newest_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoints, "SNAPSHOTS_KEPT", 1)
    assert "Trimmed" in claim_found()


def test_a_snapshot_without_its_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    load = ReplyStore.load

    def forget(replies: ReplyStore, parts: Any) -> None:
        load(replies, parts)
        replies.store.clear()

    monkeypatch.setattr(ReplyStore, "load", forget)
    assert claim_found().startswith(("Broken", "NotDeterministic"))


def test_a_timer_that_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    def fire_due(machine: Any, batch: Batch) -> None:
        while machine._timers and machine._timers.heap[0][0] <= batch.time_ns:
            machine._timers.pop()

    monkeypatch.setattr(KeyedMachine, "_fire_due", fire_due)
    assert "Broken" in claim_found()


def test_a_strong_read_that_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait_for(*_: object) -> None:
        return None

    monkeypatch.setattr(Replica, "_wait_for", wait_for)
    assert "a read sees what its level asks" in claim_found()


def test_answers_that_go_to_the_wrong_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "ropewalk.runtime.partition.calls.Answers", lambda replies, position: Answers(replies, Position(position - 1))
    )
    assert "in the log at its position" in claim_found()


def test_one_effect_that_is_acknowledged_to_two() -> None:
    acknowledged = Acknowledged(Request(NO_ID, b"once"), b"done", Position(2), 0.0, 1.0)
    told: dict[tuple[Position, bytes, bytes], list[Reply]] = {(Position(2), NO_ID, b"once"): [b"done", b"repeated"]}
    again = msgspec.structs.replace(acknowledged, reply=b"repeated")
    _check_acknowledged([acknowledged, again], deepcopy(told))
    with pytest.raises(Broken, match="what was answered is what the log gives"):
        _check_acknowledged([acknowledged, acknowledged], told)


def test_money_that_is_made(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = KeyedMachine.apply

    def apply_wrongly(machine: Any, batch: Batch) -> Outcome:
        outcome = apply(machine, batch)
        for request in batch.requests:
            command = machine._known.decode(request.command)
            if isinstance(command, Move) and command.amount == 7:
                balance = machine._state[command.target] + 1
                machine._value_store.put_all([(command.target, msgspec.msgpack.encode(balance), balance)])
        return outcome

    monkeypatch.setattr(KeyedMachine, "apply", apply_wrongly)
    claim = claim_found()
    assert "money is neither made nor lost" in claim or "judge" in claim


def test_a_ledger_that_is_one_off(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = LedgerMachine.apply

    def apply_wrongly(machine: Any, batch: Batch) -> Outcome:
        return apply(machine, msgspec.structs.replace(batch, requests=one_more(batch.requests)))

    def one_more(requests: Sequence[Request]) -> list[Request]:
        return [
            changed(request) if request.command[0] == Operation.CREATE_TRANSFERS else request for request in requests
        ]

    def changed(request: Request) -> Request:
        rows = np.frombuffer(request.command, TRANSFER, offset=1).copy()
        rows["amount_low"] += rows["amount_low"] == 7
        return Request(request.id, encode(Operation.CREATE_TRANSFERS, rows))

    monkeypatch.setattr(LedgerMachine, "apply", apply_wrongly)
    claim = claim_found("payments")
    assert "the oracle has the same" in claim or "judge" in claim


def test_a_damaged_record_that_is_believed(monkeypatch: pytest.MonkeyPatch) -> None:
    def decode_record(position: Position, payload: bytes, *, machine_version_max: int) -> Stored:
        sealed = bytearray(payload)
        fields = HEADER_BYTES - 16
        sealed[fields:HEADER_BYTES] = checksum(bytes(sealed[:fields]), bytes(sealed[HEADER_BYTES:]))
        return decode(position, bytes(sealed), machine_version_max=machine_version_max)

    decode = recovery.decode_record
    monkeypatch.setattr(recovery, "decode_record", decode_record)
    # It takes a damaged record that is read again, which is rare: that seed has one.
    assert claim_found(first=38) != "nothing was found"


def test_a_leader_that_stops_because_of_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    def is_due(_: object) -> bool:
        raise ZeroDivisionError("a mistake")

    monkeypatch.setattr(checkpoints.Checkpoints, "is_due", property(is_due))
    assert "no leader stops because of itself" in claim_found()


def test_a_receiver_who_gets_a_cent_too_much(monkeypatch: pytest.MonkeyPatch) -> None:
    rows_of_legs = postings._rows

    def one_more(legs: postings.Legs, purpose: postings.Move) -> object:
        rows = rows_of_legs(legs, purpose)
        rows["amount_low"] += purpose is postings.Move.RECEIVER_LEG
        return rows

    monkeypatch.setattr(postings, "_rows", one_more)
    claim = settlement_claim_found()
    assert "Bug" in claim or "NotDeterministic" in claim


def test_an_entry_whose_state_changes_without_its_count(monkeypatch: pytest.MonkeyPatch) -> None:
    change = File.change
    monkeypatch.setattr(File, "change", lambda file, rows, state: change(file, rows[1:], state))
    claim = settlement_claim_found()
    assert "Bug" in claim or "NotDeterministic" in claim
