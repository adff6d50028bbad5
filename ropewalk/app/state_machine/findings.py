"""The findings of an app's partition: stalled and parked work, and splits.

Checked by: tests/app/node/background/test_attention.py
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.transactions.queue import ENQUEUED, due_ns_of, parked_commands
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler
from ropewalk.app.state_machine.execution.subject_holds import held_events
from ropewalk.app.state_machine.splits.protocol import SplitStage
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.partitioning import log_name
from ropewalk.errors import sentence

if TYPE_CHECKING:
    from ropewalk.coordination.jobs.machine import JobMachine
    from ropewalk.runtime.node.node import Node

_BEHIND_S: Final = 300
"""How late a queue's first command may be without a known obstacle."""

_OTHERS_WORK_S: Final = 600
"""How long a split's coordinator waits for others to copy or clean up. It can't see their progress."""

_DEPLOY: Final = "They run when the later release is deployed again."

_REMOVE_CAUSE: Final = "It goes on by itself once the cause is gone: see the other entries of `ropewalk status`."


def timer_findings(state: AppState, scheduler: QueueScheduler, now_ns: int) -> Iterator[Finding]:
    """Yield findings for the first commands that are blocked, or else for a queue that is far behind."""
    log = state.place.log_name
    for each in (blocked := scheduler.blocked()):
        problem = f"The enqueued command {each.name} is overdue in {log}."
        yield Finding("timers", log, problem, sentence(each.reason), _REMOVE_CAUSE, each.due_ns, STALLED_S)
    if not blocked and (head := state.queue_head) and now_ns - due_ns_of(head) >= _BEHIND_S * 1e9:
        for key, value in state.store.page(head, QUEUE_END, limit=1):
            yield Finding(
                "timers",
                log,
                f"The enqueued commands of {log} are overdue, beginning with {ENQUEUED.decode(value).call.name}.",
                "They become due faster than they run, or the queue has been stopped.",
                "See the node's log. If the delay grows, make them cheaper or add partitions.",
                due_ns_of(key),
                _BEHIND_S,
            )


def parked_findings(state: AppState) -> Iterator[Finding]:
    """Yield a finding for each command whose due runs the leader's code can't run."""
    parked, log = parked_commands(state.store), state.place.log_name
    # They may all have been cancelled.
    if parked and (first := state.store.page(QUEUE, state.queue_head or QUEUE_END, limit=1)):
        for name, reason in parked.reasons.items():
            problem = f"Enqueued runs of {name} wait in {log}."
            yield Finding("timers", f"{log} {name}", problem, reason, _DEPLOY, due_ns_of(first[0][0]))


def held_event_findings(state: AppState) -> Iterator[Finding]:
    """Yield a finding while events wait behind dead letters."""
    if (held := held_events(state.store)) is not None:
        log, least = state.place.log_name, "" if held.is_complete else "at least "
        yield Finding(
            "held_events",
            log,
            f"{log} holds {least}{held.events:,} event{'s' * (held.events > 1)} of "
            f"{held.subjects:,} subject{'s' * (held.subjects > 1)}.",
            "An earlier event with the same subject or key has failed.",
            "See `ropewalk dead-letters list`, and retry or discard the dead letters that hold them.",
            held.since_ns,
        )


def unknown_job_findings(code: Registry, node: Node) -> Iterator[Finding]:
    """Yield a finding for each job of a later release that has runs, also before they are due."""
    keys = {key for schema in code.stored_schemas.values() for key in schema.commands if key not in code.signatures}
    queue = node.companions.get(f"{node.name}-jobs")
    for replica in queue.local_replicas if keys and queue else ():
        for name, count in cast("JobMachine", replica.partition.machine).unended_counts().items():
            if count and f"job:{name}" in keys:
                problem, reason = (
                    f"Runs of the job {name} of {node.name} wait.",
                    "This node's code doesn't define it.",
                )
                yield Finding("jobs", f"{node.name}/{name}", problem, reason, _DEPLOY)


def hold_finding(state: AppState) -> Finding:
    """Return the finding for a partition whose timers are held."""
    return Finding(
        "timers",
        state.place.log_name,
        f"The enqueued commands and the expiry of {state.place.log_name} are held.",
        "It was restored.",
        "Run `ropewalk resume`.",
        state.held_ns,
    )


def split_findings(state: AppState) -> Iterator[Finding]:
    """Yield a finding while this partition has a part in a split. It is listed if that doesn't progress."""
    resharder, log = state.resharder, state.place.log_name
    if not resharder.is_active or (split := resharder.progress()).stage is None:
        return
    stage, patience_s = split.stage.name.lower(), STALLED_S
    work = (copy := resharder.state.copy) or resharder.state.sweep
    progress: object = split.stage, split.awaited, work and work.passed, copy and copy.replies_start
    if split.waits_for_migration:
        reason, progress = "It waits for a migration.", None
    elif split.fraction == 1 and resharder.state.participant.pending is SplitStage.COPY:
        receivers = ", ".join(state.mailbox.receivers())
        reason = f"It waits for its messages to {receivers}." if receivers else "It waits for enqueued commands."
    elif split.timeouts > 1 and split.stage < SplitStage.SWITCH:
        reason, progress = f"Its partitions have failed {split.timeouts} times to pause together.", None
    elif resharder.state.participant.pending is not None or resharder.state.outgoing:
        reason = f"Its {stage} stage makes no progress. A partition may be down."
    elif split.awaited:
        reason = f"Its {stage} stage waits for the partitions {split.awaited}."
        awaited = [log_name(state.name, each) for each in split.awaited]
        if unsettled := [each for each in awaited if state.mailbox.settled(each) < state.mailbox.sent(each)]:
            progress = [state.mailbox.settled(each) for each in unsettled]
        elif not resharder.is_paused:
            patience_s = _OTHERS_WORK_S
    else:
        return
    problem = f"The split of {log} is held up."
    yield Finding("split", log, problem, reason, _REMOVE_CAUSE, patience_s=patience_s, progress=progress)
