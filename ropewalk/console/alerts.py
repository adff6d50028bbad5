"""Alert rules for the console, each with its threshold, its impact on users, and the next step.

    Facts(…).needs          the alerts that each of the RULES raises: Need, Need, …

Checked by: tests/console/test_alerts.py
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from typing import Final

import msgspec

from ropewalk.console.cluster import BEHIND_RECORDS, Picture, listed
from ropewalk.console.discovery import LONG_TIMES, HoldingsOf, JobsOf, SagaOf
from ropewalk.console.formatting import lasting, number, pluralize, since
from ropewalk.console.markup import link
from ropewalk.console.masking import masked_text
from ropewalk.console.run_scans import RunGroup
from ropewalk.coordination.jobs.owners import WORKFLOW_QUEUES
from ropewalk.coordination.workflows.client import SUFFIX as WORKFLOWS
from ropewalk.core.attention import distinct_entries
from ropewalk.core.limits import OUTBOX_MESSAGES_MAX
from ropewalk.observability.attention import NOTICE_KINDS
from ropewalk.observability.function_meters import FAILING_ERRORS, FAILING_S

SHOWN: Final = 5
"""The number of alerts listed individually for each rule. The rest are only counted."""

_OUTBOX_SHARE: Final = 2

_NOT_URGENT: Final = (
    "paused",
    "failed_jobs",
    "retrying",
    "workflow_incidents",
    "conflicts",
    "ach_rejected",
    "ach_held",
    "recalls",
    "agents",
    *NOTICE_KINDS,
)
"""The kinds of entries that wait for a person while the service works."""

_OF_JOBS: Final = ("jobs", "failed_jobs", "declined_jobs", "paused", "retrying", "workflow")


class Facts(msgspec.Struct, frozen=True, dict=True):
    """The input to alert rules: cluster state, the first stuck, failed and retrying work, and long-held locks."""

    picture: Picture
    stuck: Sequence[SagaOf] = ()
    long_locks: Sequence[HoldingsOf] = ()
    stuck_runs: Sequence[RunGroup] = ()
    failing: Sequence[Need] = ()
    failed_timers: Sequence[TimerAlert] = ()
    failed_jobs: Sequence[JobsOf] = ()
    retrying_jobs: Sequence[JobsOf] = ()
    retrying_runs: Sequence[RunGroup] = ()

    @cached_property
    def needs(self) -> dict[Rule, list[Need]]:
        """Maps each alert rule that fired to its alerts."""
        found = {rule: [_without_cards(need) for need in rule.find(self)] for rule in RULES}
        return {rule: needs for rule, needs in found.items() if needs}


class Need(msgspec.Struct, frozen=True):
    """An alert: its title, its impact on users, and a link to its subject. `acts` are suggested actions."""

    title: str
    means: str
    link: str
    is_urgent: bool = False
    acts: Sequence[tuple[str, str]] = ()


class TimerAlert(msgspec.Struct, frozen=True):
    """An alert that accounts for `count` of a service's dead letters."""

    service: str
    count: int
    need: Need


class Rule(msgspec.Struct, frozen=True):
    """An alert rule: its name, its threshold in words, and the function that evaluates it.

    `place` is the menu entry whose badge counts its alerts.
    """

    name: str
    applies: str
    find: Callable[[Facts], Iterable[Need]]
    place: str = ""


def _silent(facts: Facts) -> Iterator[Need]:
    for node in facts.picture.nodes:
        if node.silent_s:
            left = sum(1 for each in facts.picture.nodes if not each.silent_s)
            means = f"Nodes that answer: {left} of {len(facts.picture.nodes)}. Start its process or machine again."
            yield Need(f"Node {node.name} gives no answer for {lasting(node.silent_s)}", means, link("nodes"), True)


def _refusing(facts: Facts) -> Iterator[Need]:
    for service in facts.picture.services:
        for each in service.partitions:
            if each.trouble:
                title, means = (
                    f"Partition {each.log} accepts no writes",
                    f"{each.trouble} Callers get 503 until that is mended.",
                )
                yield Need(title, means, f"{link('services', service.name)}#p{each.partition}", True)


def _short(facts: Facts) -> Iterator[Need]:
    for service in facts.picture.services:
        if short := [each for each in service.partitions if each.is_short]:
            worst = min(short, key=lambda each: each.working)
            title = f"Partition {worst.log} has {worst.working} of its {pluralize(worst.wanted, 'replica')}"
            if len(short) > 1:
                title += f", and {pluralize(len(short) - 1, 'other has', 'others have')} too few"
            means = (
                "Other nodes are adding replicas."
                if all(each.adding for each in short)
                else "Start the nodes that are down. By default, others replace them after 5 minutes."
            )
            yield Need(title, means, f"{link('nodes')}#replicas", is_urgent=worst.working <= 1)


def _behind(facts: Facts) -> Iterator[Need]:
    behind: dict[str, int] = {}
    for service in facts.picture.services:
        for each in service.partitions:
            for copy in each.copies:
                if copy.behind > BEHIND_RECORDS and not copy.silent:
                    behind[copy.node] = behind.get(copy.node, 0) + copy.behind
    for node, records in behind.items():
        means = f"{number(records)} records to go. Until then, losing one more node may stop writes."
        yield Need(f"Node {node} is catching up", means, link("nodes"))


def _stuck(facts: Facts) -> Iterator[Need]:
    for each in facts.stuck:
        saga, at = each.summary, {"service": each.service, "saga": each.summary.id}
        means = f"{saga.stuck}. Stuck for {since(saga.since_ns, facts.picture.time_ns)}."
        acts = [("Retry…", link("act", "retry", **at))]
        yield Need(f"Saga {saga.id} is stuck", means, link("sagas", saga.id, service=each.service), True, acts)


def _failing(facts: Facts) -> Iterator[Need]:
    yield from facts.failing


def _stuck_runs(facts: Facts) -> Iterator[Need]:
    for group in facts.stuck_runs:
        service, run, workflow = group.service, group.oldest, group.oldest.workflow
        means = f"{run.stuck.rstrip('.')}. Stuck for {since(run.since_ns, facts.picture.time_ns)}."
        if group.count == 1 and not group.has_more:
            acts = [("Retry…", link("act", "retry-workflow", service=service, run=run.id))]
            yield Need(f"Workflow {run.id} is stuck", means, link("jobs", service=service, run=run.id), True, acts)
        else:
            where = link("jobs", service=service, queue=f"{WORKFLOW_QUEUES}{workflow}", state="stuck")
            acts = [("Retry all…", retry_runs_link(service, workflow))]
            yield Need(f"{group.counted} are stuck", f"{run.id}: {means}", where, True, acts)


def retry_runs_link(service: str, workflow: str) -> str:
    """Return the address of the action that retries all stuck runs of a workflow."""
    return link("act", "retry-runs", service=service, workflow=workflow)


def retry_now_link(service: str, queue: str) -> str:
    """Return the address of the action that ends the pauses of a queue's retrying jobs or runs."""
    if queue.startswith(WORKFLOW_QUEUES):
        return link("act", "retry-runs-now", service=service, workflow=queue.removeprefix(WORKFLOW_QUEUES))
    return link("act", "retry-queue-now", service=service, name=queue)


def _failed_timers(facts: Facts) -> Iterator[Need]:
    yield from (each.need for each in facts.failed_timers)


def _failed_jobs(facts: Facts) -> Iterator[Need]:
    for each in facts.failed_jobs:
        service, job = each.service, each.jobs[-1]
        means = (
            f"{job.error.rstrip('.')}. Failed {since(job.ended_ns or job.enqueued_ns, facts.picture.time_ns)} ago."
        )
        if len(each.jobs) == 1 and not each.has_more:
            acts = [("Retry…", link("act", "retry-job", service=service, job=job.id))]
            yield Need(f"Job {job.id} has failed", means, link("jobs", service=service, id=job.id), True, acts)
        else:
            where = link("jobs", service=service, queue=job.queue, state="failed")
            acts = [("Retry all…", link("act", "retry-queue", service=service, name=job.queue))]
            yield Need(f"{_counted(each)} have failed", f"{job.id}: {means}", where, True, acts)


def _retrying_jobs(facts: Facts) -> Iterator[Need]:
    for each in facts.retrying_jobs:
        service, job = each.service, each.jobs[-1]
        means = f"{job.error.rstrip('.')}. {pluralize(job.failures, 'attempt has', 'attempts have')} failed."
        if job.due_ns and job.due_ns > facts.picture.time_ns:
            means += f" The next is in {since(facts.picture.time_ns, job.due_ns)}."
        if len(each.jobs) == 1 and not each.has_more:
            name = (
                f"Step {job.queue} of {job.id.split('/')[1]}"
                if job.id.startswith(WORKFLOW_QUEUES)
                else f"Job {job.id}"
            )
            acts = [("Retry now…", link("act", "retry-job-now", service=service, job=job.id))]
            yield Need(f"{name} is retrying", means, link("jobs", service=service, id=job.id), acts=acts)
        else:
            where = link("jobs", service=service, queue=job.queue, state="retrying")
            acts = [("Retry all now…", retry_now_link(service, job.queue))]
            yield Need(f"{_counted(each)} are retrying", f"{job.id}: {means}", where, acts=acts)


def _counted(group: JobsOf) -> str:
    return f"{number(len(group.jobs))}{' or more' * group.has_more} jobs of {group.jobs[0].queue}"


def _retrying_runs(facts: Facts) -> Iterator[Need]:
    for group in facts.retrying_runs:
        service, run, workflow = group.service, group.oldest, group.oldest.workflow
        means = f"The step {run.retrying_step} has failed, and will try again."
        if group.count == 1 and not group.has_more:
            acts = [("Retry now…", link("act", "retry-workflow-now", service=service, run=run.id))]
            yield Need(f"Workflow {run.id} is retrying", means, link("jobs", service=service, run=run.id), acts=acts)
        else:
            queue = f"{WORKFLOW_QUEUES}{workflow}"
            where = link("jobs", service=service, queue=queue, state="retrying")
            acts = [("Retry all now…", retry_now_link(service, queue))]
            yield Need(f"{group.counted} are retrying", f"{run.id}: {means}", where, acts=acts)


def _long_locks(facts: Facts) -> Iterator[Need]:
    for each in facts.long_locks:
        claim, holder = each.claim, each.claim.held[0]
        held = since(holder.since_ns, facts.picture.time_ns)
        title = f"{claim.kind.capitalize()} {claim.name} has been held for {held}"
        usual = "" if each.usual_ms is None else f" {lasting(each.usual_ms / 1_000).capitalize()} is usual."
        waits = "waits" if claim.waiting == 1 else "wait"
        means = f"By {holder.session}.{usual} {pluralize(claim.waiting, 'other')} {waits} for it."
        at = {"service": each.service, "kind": claim.kind, "name": claim.name}
        release = link("act", "release", **at, session=holder.session, token=holder.token)
        yield Need(title, means, link("locks", name=claim.name), acts=[("Release…", release)])


def _aside(facts: Facts) -> Iterator[Need]:
    for service in facts.picture.services:
        count = sum(each.aside for each in service.partitions)
        count -= sum(each.count for each in facts.failed_timers if each.service == service.name)
        if count > 0:
            means = "The service's program raised an exception. Fix it, and then run `ropewalk dead-letters retry`."
            title = f"{pluralize(count, 'message')} to {service.name} failed and wait{'s' if count == 1 else ''}"
            yield Need(title, means, link("services", service.name), is_urgent=True)


def _dead(facts: Facts) -> Iterator[Need]:
    dead = {name: count for node in facts.picture.nodes for name, count in node.dead_letters.items()}
    for name, count in sorted(dead.items()):
        service, _, endpoint = name.partition("/")
        means = "Its receiver refused them too often. Send them again with `ropewalk webhooks retry`."
        yield Need(
            f"Webhook {endpoint} did not accept {pluralize(count, 'message')}", means, link("services", service)
        )


def _outbox(facts: Facts) -> Iterator[Need]:
    for service in facts.picture.services:
        for each in service.partitions:
            if each.outbox * _OUTBOX_SHARE > OUTBOX_MESSAGES_MAX:
                means = (
                    f"At {number(OUTBOX_MESSAGES_MAX)} it refuses calls. Look at the services that it sends them to."
                )
                title = f"{number(each.outbox)} messages of {each.log} wait for delivery"
                yield Need(title, means, f"{link('services', service.name)}#p{each.partition}", True)


def _warnings(facts: Facts) -> Iterator[Need]:
    names: dict[str, list[str]] = {}
    for node in facts.picture.nodes:
        for warning in () if node.silent_s else node.warnings:
            names.setdefault(warning, []).append(node.name)
    reported = (each for node in facts.picture.nodes if not node.silent_s for each in node.attention)
    entries = {each.text: each for each in distinct_entries(reported)}
    for warning, reporting in names.items():
        problem, _, advice = warning.partition(". ")
        kind = age = ""
        if entry := entries.get(warning):
            kind, age = entry.kind, f" for {since(int(entry.since.timestamp()) * 10**9, facts.picture.time_ns)}"
        if kind in _DETAILED and any(need for find in _DETAILED[kind] for need in find(facts)):
            continue
        means = f"{advice} Reported by {listed(reporting)}{age}.".lstrip()
        where = link("jobs" if kind in _OF_JOBS else "nodes")
        if entry is not None and kind == "workflow_incidents":
            where = link("jobs", service=entry.subject.partition("/")[0].removesuffix(WORKFLOWS))
        yield Need(problem.rstrip("."), means, where, is_urgent=kind not in _NOT_URGENT)


def _notices(facts: Facts) -> Iterator[Need]:
    reported = (each for node in facts.picture.nodes if not node.silent_s for each in node.notices)
    for each in distinct_entries(reported):
        means = " ".join(filter(None, (each.reason, each.action, "This notice fires no alert.")))
        yield Need(each.problem.rstrip("."), means, link("nodes"))


def _unsaved(facts: Facts) -> Iterator[Need]:
    for node in facts.picture.nodes:
        failed = [each for each in node.partitions if each.cant_save]
        if failed and not node.silent_s:
            means = f"{failed[0].cant_save} Until it can, each restart takes longer."
            title = f"Node {node.name} can't write snapshots of {listed([each.log for each in failed[:3]])}"
            yield Need(title, means, link("nodes"))


_DETAILED: Final = {
    "errors": [_failing],
    "partition": [_refusing],
    "saga": [_stuck],
    "workflow": [_stuck_runs],
    "dead_letters": [_aside, _failed_timers],
    "failed_jobs": [_failed_jobs],
    "retrying": [_retrying_jobs, _retrying_runs],
    "writes": [_refusing, _unsaved],
}
"""The kinds of entries that other rules show in more detail."""

RULES: Final[Sequence[Rule]] = (
    Rule("refusing partition", "nobody leads it, or its log can't be written to", _refusing, "services"),
    Rule("silent node", "no answer for 2 seconds", _silent, "nodes"),
    Rule("failing function", f"{FAILING_ERRORS} exceptions in {lasting(FAILING_S)} in a process", _failing, "errors"),
    Rule("stuck saga", "at once", _stuck, "sagas"),
    Rule("stuck workflow", "at once", _stuck_runs, "jobs"),
    Rule("failed timer", "at once", _failed_timers, "timers"),
    Rule("failed job", "at once", _failed_jobs, "jobs"),
    Rule("retrying job", "from its first failure, if it has the default tries", _retrying_jobs, "jobs"),
    Rule("retrying workflow", "from a step's first failure, in an app", _retrying_runs, "jobs"),
    Rule("full outbox", f"half of {number(OUTBOX_MESSAGES_MAX)} messages", _outbox, "services"),
    Rule("node warning", "an entry in `attention` of /health, such as stopped background work", _warnings, "nodes"),
    Rule("missing replicas", "a partition has fewer working replicas than it should", _short, "nodes"),
    Rule("copy behind", f"{number(BEHIND_RECORDS)} records", _behind, "nodes"),
    Rule("long lock", f"held {LONG_TIMES} times as long as usual while others wait", _long_locks, "locks"),
    Rule("failed messages", "at once", _aside, "services"),
    Rule("dead letters", "at once", _dead, "services"),
    Rule("failed snapshot", "at once", _unsaved, "nodes"),
    Rule("notice", "an entry in `notices` of /health", _notices),
)


def _without_cards(need: Need) -> Need:
    return msgspec.structs.replace(need, title=masked_text(need.title), means=masked_text(need.means))


def in_order(needs: Iterable[Sequence[Need]]) -> list[Need]:
    """Flatten groups of alerts into one list, urgent ones first."""
    return sorted(chain.from_iterable(needs), key=lambda need: not need.is_urgent)
