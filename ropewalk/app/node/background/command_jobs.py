"""The jobs that call a command on a node: for its schedule, or as a workflow's step.

Promise:    the job's id is the command's idempotency key, so all its attempts take effect once.
Checked by: tests/app/callables/jobs/test_jobs.py, tests/app/callables/workflows/test_internal_steps.py
"""

from typing import Any

import msgspec

from ropewalk.app.callables.calls.functions import Backend, Command, Options
from ropewalk.app.callables.calls.kept_replies import run_of
from ropewalk.app.callables.jobs import (
    COMMAND_STEPS,
    CommandStep,
    step_result,
)
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import TIMER
from ropewalk.app.database.messages import Call, SeededCall
from ropewalk.app.database.rows.serialization.encodings import SecretUse
from ropewalk.app.errors import Refuse
from ropewalk.app.node.once_in.identities import identity_of
from ropewalk.coordination.jobs.messages import RELEASE_BYTES, Declined, LeasedJob, Stamped
from ropewalk.coordination.jobs.shard_marks import unmarked
from ropewalk.core.sealed_values import SEALED_START


async def run_command(code: Registry, backend: Backend, leased: LeasedJob) -> Stamped:
    """Make one attempt of a schedule's or a step's job that calls a command."""
    command, call, options = command_call(code, leased)
    return step_result(command, await backend.call(command, call, options))


def command_call(code: Registry, leased: LeasedJob) -> tuple[Command[Any, Any], Call, Options]:
    """Return the call that a schedule's or a step's job makes, with options under which it takes effect once."""
    if leased.queue == COMMAND_STEPS.name:
        return *_step_call(code, leased), _options_of(code, leased)
    command = code.commands[leased.queue]
    call = command.stored_call(leased.arguments)
    if not command.is_internal:
        call = SeededCall(call.name, call.arguments, call.partition_key, leased.id.encode())
    return command, call, _options_of(code, leased)


def _step_call(code: Registry, leased: LeasedJob) -> tuple[Command[Any, Any], Call]:
    """Return the call of a step's job. Raises Declined if another release's arguments don't fit.

    A refusal would compensate the run. A failure would also undo this step, which may never have run.
    """
    step = msgspec.json.decode(leased.arguments, type=CommandStep)
    release, stored = leased.stamp[:RELEASE_BYTES], bytes(step.arguments)
    if step.command not in code.commands and release in leased.newer:
        raise Declined(f"This code has no command {step.command}.")
    command = code.commands[step.command]
    try:
        stored = command.arguments.opened(stored)
        arguments = command.arguments.converted(stored, leased.stamp, TIMER).json
        call = command.stored_call(arguments)
    except Unconvertible as error:
        if error.is_newer:
            raise Declined(str(error)) from None
        raise _outdated_step(command.name, str(error)) from None
    except Refuse as refusal:
        if release == code.release:
            raise
        if release in leased.newer:
            raise Declined(refusal.detail) from None
        raise _outdated_step(command.name, refusal.detail) from None
    return command, command.as_step(call, is_migrated=step.is_migrated or arguments != stored)


def _outdated_step(command: str, reason: str) -> Declined:
    advice = f"It needs a Migration of {command}, or of the class that has changed."
    return Declined(f"A step's stored arguments no longer fit. {advice} {reason}")


def _options_of(code: Registry, leased: LeasedJob) -> Options:
    """Return the options under which the command of a schedule's or a step's job takes effect once."""
    use = SecretUse(SEALED_START in leased.arguments)
    return Options(key=f"schedule\0{unmarked(leased.id)}", run=run_of(code.name, identity_of(leased), use))
