"""Steps of the link and their commands, run in turn within one record of an app's only partition.

It is a shortcut for the relay's wait between two steps, which takes two durable writes. At the first command or step
that doesn't succeed, the record ends as if the relay had sent no further step, and the queue runs what is left.

Checked by: tests/app/link/test_transactions.py
"""

from typing import Final

import msgspec

from ropewalk.app.execution.evaluation import STOPPING, AppEvaluation, Execute
from ropewalk.app.following.messages import LINK_STEP, is_linked_command
from ropewalk.app.limits import RECORD_RESULT_BYTES
from ropewalk.app.messages import Call
from ropewalk.app.store.overlay import CommandOverlay
from ropewalk.app.store.schema import TIMER_HOLD
from ropewalk.app.transactions.queue import ENQUEUED
from ropewalk.app.transactions.transaction import Transaction


class _Turns(msgspec.Struct):
    then: list[msgspec.Raw] = []


_TURNS: Final = msgspec.json.Decoder(_Turns)


def execute_in_turns(
    execute: Execute, record: AppEvaluation, transaction: Transaction, call: Call, is_enqueued: bool
) -> tuple[bytes, int]:
    """Do as `execute`, and also take the steps in `LinkStep.then` while that is possible."""
    if (
        call.name != LINK_STEP
        or transaction.view is not None
        or not record.is_routine
        or record.store.get(TIMER_HOLD)
        or not (steps := _TURNS.decode(call.arguments).then)
    ):
        return execute(record, transaction, call, is_enqueued)
    reply, writes = _commit(execute, record, call)
    try:
        for step in steps:
            if not _run_commands(execute, record, writes) or _is_full(record):
                break
            reply, writes = _commit(execute, record, Call(LINK_STEP, bytes(step)))
    except STOPPING:
        raise
    except BaseException:  # noqa: BLE001 - it has left no write, and fails again where that is reported
        return reply, 0
    return reply, 0


def _run_commands(execute: Execute, record: AppEvaluation, writes: dict[bytes, bytes]) -> bool:
    """Run the commands that a step has enqueued. Return False if any is left, or for a repeated step without any."""
    keys = sorted(filter(is_linked_command, writes))
    for key in keys:
        call = ENQUEUED.decode(writes[key]).call
        if _is_full(record) or record.code.source_of(call.name):
            return False
        _commit(execute, record, call)
        record.store.writes[key] = b""
        if call.name in record.function_meters:
            record.function_meters[call.name].returned += 1
    return bool(keys)


def _commit(execute: Execute, record: AppEvaluation, call: Call) -> tuple[bytes, dict[bytes, bytes]]:
    transaction = Transaction(CommandOverlay(record.store), record.tables, record.place, record.time_ns, "", b"")
    result, size = execute(record, transaction, call, call.name != LINK_STEP)
    record.keep(transaction, call.name, 0, size)
    return result, transaction.store.writes


def _is_full(record: AppEvaluation) -> bool:
    return record.is_full or record.size >= RECORD_RESULT_BYTES
