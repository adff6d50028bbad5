"""The advisor, which applies the rule table to a workload and a profile.

The same input always gives the same advice.

Checked by: tests/advice/test_rules.py, test_owners.py
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from ropewalk.advice.capacity_model import Prediction, predicted
from ropewalk.advice.failure_modes import (
    DESIGNS,
    FAILURES,
    LONE_SITE_FAILURES,
    NOT_MANAGED,
    NOT_YET,
    SIMPLER,
    Failure,
)
from ropewalk.advice.profile import Profile
from ropewalk.advice.quantities import amount as amount
from ropewalk.advice.quantities import counted, quantity_text
from ropewalk.advice.rules import (
    ARCHIVE_LOSS_S,
    CONSISTENCY,
    CONTRADICTIONS,
    COPIES,
    FAST_FAILOVER_S,
    HOME_FAILOVER_S,
    HOSTING,
    LARGER_SERVER,
    MEASURED,
    NEAR,
    NOT_DISTRIBUTED,
    OTHERS,
    PARTITIONS,
    PLACEMENT,
    REPLICAS,
    Case,
    Rule,
    first,
)
from ropewalk.advice.sensitivity import boundaries, changed, distance, relaxation
from ropewalk.advice.sizing import (
    ASSUMPTIONS,
    LARGE_CORES,
    leaders,
    one_partition_nodes,
    routed_size,
    smallest_split,
    usual_cores,
    utilisation,
)
from ropewalk.advice.workload import NUMBERS, Workload
from ropewalk.plugins import SYSTEMS_GROUP, System, entry_points
from ropewalk.plugins import load as load_plugin

Placement = Literal["centralised", "distributed"]

_OPTIMISTIC: Final = (
    "For an app, also try one partition with --optimistic. It helps with small or slow commands on unrelated rows, "
    "and not with hot rows, large transactions, few callers or starved cores."
)

_FOLLOWERS: Final = "Its followers run the commands, which helps unless those share hot rows or are large."

STAGES: Final = (
    "one process",
    "one machine with several workers",
    "one larger machine",
    "three nodes with one partition",
    "three nodes with several partitions",
    "more than three nodes",
    "a cluster in each region",
    "one cluster across three regions",
    "sites that merge later",
)
"""The designs, simplest first. The advice is the first that meets the workload's needs."""

READY_MADE: Final = "Or run the ready-made system. Load-test it, since these sizes are for your own code:"
"""The sentence that introduces a design's `system_command`."""

_TRIED_NODES: Final = 9
_TRIED_GB: Final = 100
"""Above these sizes, the advice says that Ropewalk has not been run at that scale."""

_EXCEEDED: Final = ("writes_per_s", "reads_per_s", "data_gb")
"""Inputs that flip the placement once they exceed a threshold. The advice reports the threshold."""

_UNMEASURED: Final = "assumed: typical costs, which `ropewalk measure` replaces in part"
"""The source cited for a threshold that was not measured on this machine."""


class Reason(msgspec.Struct, frozen=True, omit_defaults=True):
    """A matching rule, its explanation, and the two numbers that it compares."""

    rule: str
    text: str
    source: str
    value: float | None = None
    limit: float | None = None


class Contradiction(msgspec.Struct, frozen=True):
    """A conflict between requirements, and the ways to resolve it."""

    rule: str
    text: str
    ways_out: str
    source: str


class OperationAdvice(msgspec.Struct, frozen=True):
    """An operation's consistency level, and its cost beyond the client's own trip to the server."""

    name: str
    consistency: str
    rule: str
    read: str
    reason: str
    source: str
    never_seen: str
    may_be_seen: str
    write_round_trips: int
    write_ms: float
    read_round_trips: int
    read_ms: float
    code: str


class Design(msgspec.Struct, frozen=True):
    """The recommended deployment. Each site accepts writes and has `copies` replicas of each partition.

    `nodes` and `partitions` count one site's, and `workers` one node's. `command` starts one node, and `setup` says
    what else is needed. `utilisation` is the busy share of the cores at the peak, with one node of a cluster down.
    `write_ms` is the 99th percentile of a write that doesn't queue, and `region_loss` the effect of losing a region.
    With `has_home_region`, `utilisation` is that region's. `commits` is above 1 if that write spans partitions.
    `routing` describes a smaller deployment with routers, if there is one. `system_command` starts one node of the
    workload's `system`, if that can run in this design.
    """

    kind: str
    description: str
    engine: str
    copies: int
    partitions: int
    sites: int
    nodes: int = 1
    workers: int = 1
    stage: str = ""
    has_cache: bool = False
    utilisation: float = 0.0
    command: str = ""
    setup: str = ""
    capacity: str = ""
    write_ms: float = 0.0
    region_loss: str = ""
    disk: str = ""
    has_home_region: bool = False
    commits: int = 1
    routing: str = ""
    system_command: str = ""
    fast_failover_write_ms: float | None = None
    """With `has_home_region`: `write_ms` if the home is set with `--fast-failover`."""


class Flip(msgspec.Struct, frozen=True):
    """The values of one or more inputs at which the advice becomes the design `stage`."""

    at: Mapping[str, float]
    stage: str


class Turn(msgspec.Struct, frozen=True):
    """The value `at` of one workload input at which the advice flips between centralised and distributed.

    `is_near` means less than 30 % away.
    """

    key: str
    at: float
    placement: Placement
    is_near: bool


class Other(msgspec.Struct, frozen=True):
    """A tool that may fit the workload better than Ropewalk, and the reason."""

    rule: str
    tool: str
    text: str
    source: str


class Failing(msgspec.Struct, frozen=True):
    """A design's failure modes. `not_yet` is empty if Ropewalk fully supports the design."""

    design: str
    failures: Sequence[Failure]
    not_yet: str


class Advice(msgspec.Struct, frozen=True):
    """The complete advice for a workload. `not_yet` lists recommendations that Ropewalk doesn't support.

    `simpler` names the inputs that rule out a simpler design, and `larger` the nearest change to a larger one.
    """

    name: str
    profile: str
    decision: str
    placement: Placement
    hosting: str
    operations: Sequence[OperationAdvice]
    reasons: Sequence[Reason]
    design: Design
    contradictions: Sequence[Contradiction]
    assumed: Sequence[str]
    turns: Sequence[Turn]
    predicted: Sequence[Prediction]
    failures: Sequence[Failing]
    others: Sequence[Other]
    not_yet: Sequence[str]
    simpler: Flip | None = None
    larger: Flip | None = None
    model_assumptions: Sequence[str] = ()


def advise(workload: Workload, profile: Profile) -> Advice:
    """Return the advice for a workload, using a profile's thresholds."""
    case = Case(workload, profile)
    placement = placement_of(case)
    design = design_of(case)
    hosting = first(HOSTING, case)
    return Advice(
        name=workload.name,
        profile=profile.name,
        decision=f"{_verdict(case)} {_deployment(design)}",
        placement=placement,
        hosting=hosting.advice,
        operations=[_operation(case._replace(operation=each), design) for each in workload.operations],
        reasons=[_reason(rule, case) for rule in _holding(case, hosting)],
        design=design,
        contradictions=[
            Contradiction(rule.name, _filled(rule, case), rule.advice, _source(rule, case))
            for rule in CONTRADICTIONS
            if rule.holds(case)
        ],
        assumed=workload.assumed,
        turns=list(_turns(case, placement)),
        predicted=predicted(
            msgspec.structs.replace(profile, apart_ms=case.region_ms) if case.is_stretched else profile,
            copies=design.copies,
            request_ms=case.call_ms,
        ),
        failures=[
            Failing(DESIGNS[kind], _failures(kind, design), NOT_YET.get(kind, ""))
            for kind in (design.kind, SIMPLER.get(design.kind, ""))
            if kind
        ],
        others=[
            Other(rule.name, rule.advice, _filled(rule, case), _source(rule, case))
            for rule in OTHERS
            if placement == "centralised" and rule.holds(case)
        ],
        not_yet=[
            *([NOT_YET[design.kind]] if design.kind in NOT_YET else []),
            *_split_losses(case),
            *_limits(case),
            *([NOT_MANAGED] if hosting.advice == "managed" else []),
        ],
        simpler=_simpler(case),
        larger=_larger(case),
        model_assumptions=ASSUMPTIONS,
    )


def _split_losses(case: Case) -> Iterator[str]:
    """Yield a warning if a few partitions would take fewer writes than one."""
    load, size = case.load(), case.size
    if (least := smallest_split(load, size.nodes)) == 1:
        return
    cause = f"{load.spanning_share:.0%} of the writes use two keys"
    loss = f"{cause}, so a split into fewer than {least} partitions would lower capacity, even with a core for each."
    if size.partitions == 1:
        yield f"Keep one partition, also on three nodes. {loss}"
    elif leaders(load, size) >= least:
        yield loss
    else:
        yield (
            f"{cause}, so this split adds room only for reads and data. More writes than one partition takes "
            f"would need {least} partitions, with a core for each."
        )


def placement_of(case: Case) -> Placement:
    """Return "centralised" if one relational server could accept a workload's writes, else "distributed"."""
    return "distributed" if any(rule.holds(case) for rule in PLACEMENT) else "centralised"


def stage_of(case: Case) -> int:
    """Return the index in `STAGES` of the simplest design that meets a workload's needs."""
    if case.is_stretched:
        return STAGES.index("one cluster across three regions")
    if case.has_sites or case.workload.write_regions > 1:
        return STAGES.index("sites that merge later" if case.has_sites else "a cluster in each region")
    size = case.size
    if size.nodes == 1:
        return (size.workers > 1) + (size.workers > usual_cores(case.profile))
    return STAGES.index("three nodes with one partition") + (size.partitions > 1) + (size.nodes > size.copies)


def _holding(case: Case, hosting: Rule) -> Iterator[Rule]:
    """Yield the rules that led to the advice, starting with those on whether to distribute."""
    yield from [rule for rule in PLACEMENT if rule.holds(case)] or [NOT_DISTRIBUTED]
    yield from (rule for rule in PARTITIONS if rule.holds(case))
    yield first(COPIES, case)
    yield from (rule for rule in (LARGER_SERVER, REPLICAS) if rule.holds(case))
    yield hosting


def design_of(case: Case) -> Design:
    """Return the simplest design that meets a workload's needs."""
    workload, size = case.workload, case.size
    kind = first(COPIES, case).advice
    if kind == "majority" and stage_of(case) > STAGES.index("three nodes with one partition"):
        kind = "regions" if workload.write_regions > 1 else "partitions"
    sites = max(case.deployments, 2 if kind == "sites" else 1)
    load = case.load(is_cached=case.needs_cache)
    use = utilisation(load, size, case.profile)
    percent = f"about {use:.0%}" if use >= 0.01 else "under 1%"
    costs = "measured and assumed" if case.profile.is_measured else "assumed"
    commands = f"commands of {amount(workload.code_ms)} ms" if workload.code_ms else "small commands"
    where = " in the home region" if load.has_home else " with a node down" if size.nodes > 1 else ""
    return Design(
        kind,
        DESIGNS[kind],
        "sqlite:" if size.nodes == 1 else "nats://",
        size.copies,
        size.partitions,
        sites,
        nodes=size.nodes,
        workers=size.workers,
        stage=STAGES[stage_of(case)],
        has_cache=case.needs_cache,
        utilisation=round(use, 3),
        command=_command(case),
        setup=_setup(case),
        capacity=f"{counted(load.writes_per_s, 'write')} and {counted(load.reads_per_s, 'read')} a second"
        f"{f' for {_part(case)}' if sites > 1 else ''} use {percent} of the processor time"
        f"{where}, at {costs} costs for {commands}.",
        write_ms=round(case.write_ms, 1),
        region_loss=_region_loss(case),
        disk=case.profile.disk_text,
        has_home_region=load.has_home,
        fast_failover_write_ms=round(case.fast_failover_write_ms, 1) if load.has_home else None,
        commits=case.commits,
        routing=_routing(case),
        system_command=_system_command(case),
    )


def _routing(case: Case) -> str:
    if (routed := routed_size(case.load(is_cached=case.needs_cache), case.size, case.profile)) is None:
        return ""
    size, routers = routed
    options = f"--workers {size.workers} --partitions {size.partitions}"
    if size.nodes == 1:
        text = f"An app needs fewer cores with {options} --routers {routers}."
    else:
        text = f"An app needs only {options} behind {routers} processes of `ropewalk route`, with a core each."
    untried = " Load-test that: each further router makes batches smaller." if routers > 1 else ""
    return f"{text}{untried} `app.connect` needs no router."


def _failures(kind: str, design: Design) -> Sequence[Failure]:
    own = LONE_SITE_FAILURES if kind == "sites" and design.nodes == 1 else ()
    return (*own, *FAILURES[kind][len(own) :])


def _region_loss(case: Case) -> str:
    if case.is_stretched:
        return (
            f"If a region is lost, writes pause for up to {HOME_FAILOVER_S} s, and no acknowledged one is lost. With "
            f"--fast-failover it is usually under {FAST_FAILOVER_S} s, but a write takes "
            f"{amount(case.fast_failover_write_ms)} ms, not {amount(case.write_ms)}."
        )
    if case.has_sites:
        return "If a region is lost, the other sites go on, without the writes that it had not sent."
    stops = "its keys are" if case.deployments > 1 else "all data is"
    return f"If a region is lost, {stops} unavailable, and only a backup elsewhere is left."


def _command(case: Case) -> str:
    return f"ropewalk serve MODULE:SERVICE {_options(case, workers=case.size.workers)}"


def _system(name: str) -> System:
    system: System = load_plugin(name, dict(entry_points(SYSTEMS_GROUP))[name], System)
    return system


def _system_command(case: Case) -> str:
    """Return the system's command. It has no workers or partitions, since the sizing is that of an app."""
    name = case.workload.system
    if not name:
        return ""
    if case.has_sites and not _system(name).sites:
        return ""
    return f"ropewalk up {name} {_options(case, workers=1)}"


def _options(case: Case, *, workers: int) -> str:
    engine = "sqlite:data" if case.size.nodes == 1 else "'nats://127.0.0.1,a,b,c?folder=data&monitor=127.0.0.1:8222'"
    options = [f"--engine {engine}"]
    if workers > 1:
        options.append(f"--workers {workers}")
    if case.has_sites:
        options.append("--site NAME --peer URL")
    if case.is_stretched:
        options.append("--region NAME")
    if case.needs_archive:
        options.append("--archive URL")
    return " ".join(options)


def _setup(case: Case) -> str:
    size = case.size
    if case.is_stretched:
        steps = [
            "Spread the machines evenly over three regions, each with a NATS server tagged with its region.",
            "Then set the home region, where most callers are: `ropewalk move --region NAME`.",
            "Without one, writes take about 3 times as long.",
        ]
    elif size.nodes == 1 and case.has_sites:
        steps = ["Run it at each site. A replaced machine gets the data back from the others."]
    elif size.nodes == 1:
        steps = ["Keep the archive on another machine, such as s3://BUCKET/PREFIX, and rehearse a restore."]
    else:
        steps = ["Run it on each machine, spread over three zones, with a NATS server on each (hosts a, b, c)."]
    if case.workload.survive_region_loss and not (case.is_stretched or case.has_sites):
        steps.append("Keep the archive in another region.")
    if case.has_sites:
        steps.append("Repeat --peer for each other site.")
    if size.partitions > 1 and case.has_sites:
        steps.append(f"Declare the service with partitions={size.partitions}.")
    elif size.partitions > 1:
        steps.append(f"Start an app with --partitions {size.partitions}; a service declares them.")
    if size.workers > size.partitions:
        steps.append("The extra workers are for HTTP, although `serve` warns of them.")
    if size.nodes == 1 and size.workers > 1 and not case.has_sites and not case.workload.system:
        steps.append(_OPTIMISTIC)
    is_split_cluster = size.nodes > 1 and size.partitions > 1 and not (case.has_sites or case.workload.system)
    if is_split_cluster and (nodes := one_partition_nodes(case.load(), case.profile)):
        steps.append(f"For an app, first try one partition on {nodes} nodes with one worker each. {_FOLLOWERS}")
    return " ".join(steps)


def _verdict(case: Case) -> str:
    if placement_of(case) == "centralised":
        standby = " with a standby" if case.is_replicated else ""
        return f"Don't distribute: one relational server{standby} can take all writes."
    if case.has_sites or case.workload.write_regions > 1:
        return "Distribute: several places must accept writes."
    if case.is_stretched:
        return "Distribute: writes must survive the loss of a region."
    return "Distribute: this is more than one relational server can take."


def _deployment(design: Design) -> str:
    if design.nodes > 1:
        run = f"{design.nodes} nodes" + (f" of {design.workers} cores" if design.workers > 1 else "")
    elif design.workers > 1:
        run = f"{design.workers} workers on one machine of at least {design.workers} cores"
    else:
        run = "one process on one machine"
    if design.partitions > 1:
        run += f" with {design.partitions:,} partitions"
    if design.sites > 1:
        run += f" {'at' if design.kind == 'sites' else 'in'} each of {design.sites:,} {design.kind}"
    elif design.kind == "stretched":
        run += " as one cluster across three regions"
    elif design.kind == "majority":
        run += ", one to take the writes and two for failover"
    return f"With Ropewalk, run {run}{', behind a cache or CDN' if design.has_cache else ''}."


def _limits(case: Case) -> Iterator[str]:
    """Yield a warning for each need that the design meets only in part, or at a size that has not been run."""
    if case.has_sites and case.workload.loss_s == 0 and case.size.nodes == 1:
        yield "A lost machine takes its unsent writes with it. State loss_s = 0 to get three nodes at each site."
    elif case.has_sites and case.workload.loss_s == 0:
        yield "Sites replicate asynchronously. If a whole site is destroyed, the writes it had not sent are lost."
    if case.workload.system and not _system_command(case):
        yield f"`ropewalk up {case.workload.system}` can't run as sites that merge later."
    elif case.workload.system and (note := _system(case.workload.system).sizing_note):
        yield note
    if case.size.nodes > _TRIED_NODES:
        yield f"More than {_TRIED_NODES} nodes have only been simulated. Load-test the cluster, and NATS, first."
    if (data_gb := case.load().data_gb) > _TRIED_GB:
        yield (
            f"Ropewalk is measured up to 10 million keys, not with {quantity_text(data_gb, 'gigabytes')}. Test that "
            "size first, and keep large files in an object store."
        )


def _operation(case: Case, design: Design) -> OperationAdvice:
    rule = first(CONSISTENCY, case)
    level = LEVELS[rule.advice]
    is_strong = rule.advice == "strong"
    trip_ms = case.region_ms if case.is_stretched else case.profile.zone_ms
    to_home = case.region_trips - design.commits if case.is_stretched else 0
    writes = 0 if design.copies == 1 else design.commits + to_home
    reads = 1 + to_home if design.copies > 2 and is_strong else 0
    return OperationAdvice(
        name=case.operation.name,
        consistency=rule.advice,
        rule=rule.name,
        read=level.read,
        reason=rule.reason,
        source=rule.source,
        never_seen=level.never,
        may_be_seen=level.may,
        write_round_trips=writes,
        write_ms=writes * trip_ms,
        read_round_trips=reads,
        read_ms=reads * trip_ms,
        code=level.code,
    )


def _reason(rule: Rule, case: Case) -> Reason:
    return Reason(
        rule.name,
        _filled(rule, case),
        _source(rule, case),
        None if rule.value is None else rule.value(case),
        None if rule.limit is None else rule.limit(case),
    )


def _filled(rule: Rule, case: Case) -> str:
    """Fill in a rule's reason template with the numbers and names of a case."""
    facts: Mapping[str, str] = {
        "value": amount(rule.value(case)) if rule.value else "",
        "limit": amount(rule.limit(case)) if rule.limit else "",
        "strong": _operation_names(case.strong),
        "unmergeable": _operation_names(case.unmergeable),
        "largest": "a site has no workers" if case.has_sites else f"{case.size.nodes} nodes of {LARGE_CORES} cores",
        "slowest": _slowest(case) if "{slowest}" in rule.reason else "",
        "each": _part(case),
        "pause": quantity_text(case.workload.write_pause_s, "seconds"),
        "loss": quantity_text(case.workload.loss_s, "seconds"),
        "restore": quantity_text(case.restore_s, "seconds"),
        "archive": quantity_text(ARCHIVE_LOSS_S, "seconds"),
        "hit": quantity_text(case.workload.cache_hit, "share"),
        "needs": _listed(case.workload.needs),
    }
    return rule.reason.format_map(facts)


def _slowest(case: Case) -> str:
    """Name the largest part of a write's latency."""
    parts = {
        "round trips between regions (region_ms)": case.region_trips * case.region_ms,
        "its own code (code_ms)": case.code_ms,
    }
    parts["the disk"] = case.write_ms - sum(parts.values())
    return max(parts, key=parts.__getitem__)


def _source(rule: Rule, case: Case) -> str:
    if rule.source != MEASURED:
        return rule.source
    return case.profile.source if case.profile.is_measured else _UNMEASURED


def _part(case: Case) -> str:
    return "each site" if case.has_sites else "each region" if case.deployments > 1 else "the cluster"


def _operation_names(names: Sequence[str]) -> str:
    more = f" (and {len(names) - 1} more)" if len(names) > 1 else ""
    return f'"{names[0][:60]}"{more}' if names else ""


def _listed(names: Sequence[str]) -> str:
    *others, last = names or ("",)
    return f"{', '.join(others)} and {last}" if others else last


def _simpler(case: Case) -> Flip | None:
    stage = stage_of(case)
    values = relaxation(case, lambda other: stage_of(other) < stage) if stage else {}
    return Flip(values, STAGES[stage_of(changed(case, values))]) if values else None


def _larger(case: Case) -> Flip | None:
    stage = stage_of(case)
    found = boundaries(case, lambda other: stage_of(other) > stage, is_harder=True)
    # A second region always changes the design, and nobody gets one by drifting.
    found.pop("write_regions", None)
    found.pop("survive_region_loss", None)
    values = dict(list(found.items())[:1])
    return Flip(values, STAGES[stage_of(changed(case, values))]) if values else None


def flip_text(workload: Workload, flip: Flip) -> str:
    """Describe the inputs of a flip, their values now, and the values that lead to the other design."""
    now, then = [], []
    for key, at in flip.at.items():
        stated, unit = getattr(workload, key), NUMBERS[key].unit
        now.append(f"{key} = {quantity_text(stated, unit)}{' (assumed)' if key in workload.assumed else ''}")
        if unit == "rate":
            value = f"about {amount(float(f'{at:.3g}'))}"
        elif unit == "seconds" and 0 < at < stated:
            then.append(f"{key} below {quantity_text(at + 1, unit)}")
            continue
        else:
            value = quantity_text(at, unit)
        side = "=" if at == NUMBERS[key].least else "from" if at > stated else "up to"
        then.append(f"{key} {side} {value}")
    return f"{_listed(now)}. With {_listed(then)}, the advice is {flip.stage}."


def _turns(case: Case, placement: Placement) -> Iterator[Turn]:
    """Yield each input that alone could flip the advice between centralised and distributed, nearest first."""
    is_harder = placement == "centralised"
    turned: Placement = "distributed" if is_harder else "centralised"
    found = boundaries(case, lambda other: placement_of(other) == turned, is_harder=is_harder)
    if is_harder:
        # Nobody comes to need this by drifting.
        found.pop("survive_region_loss", None)
    for key, at in found.items():
        is_near = (
            key not in ("write_pause_s", "loss_s", "write_regions", "survive_region_loss")
            and distance(case, key, at) <= NEAR
        )
        yield Turn(key, at - 1 if is_harder and key in _EXCEEDED else at, turned, is_near)


def turning(workload: Workload, turns: Sequence[Turn]) -> str:
    """Describe the smallest input change that flips the advice between centralised and distributed."""
    if not turns:
        return "No change of a single answer turns the decision whether to distribute."
    turn = turns[0]
    is_distributed = turn.placement == "distributed"
    stated = amount(getattr(workload, turn.key))
    if NUMBERS[turn.key].unit == "flag":
        stated, to = quantity_text(not turn.at, "flag"), quantity_text(turn.at, "flag")
    elif turn.key in _EXCEEDED:
        to = f"more than {turn.at:,.0f}" if is_distributed else f"{turn.at:,.0f} or less"
    else:
        to = f"{turn.at:,.3f}".rstrip("0").rstrip(".")
    then = "several servers should take writes" if is_distributed else "one server that takes all writes is enough"
    near = " That is less than 30 % away, so the decision is not clear: plan for both." if turn.is_near else ""
    return (
        f"The smallest change that turns the decision whether to distribute: {turn.key} "
        f"from {stated} to {to}. Then {then}.{near}"
    )


def engine_text(design: Design) -> str:
    """Describe which Ropewalk engine the design uses."""
    if design.engine == "sqlite:":
        return "Ropewalk's engine for this: sqlite:, which keeps the data in files on one machine."
    parts = f" and {design.partitions:,} partitions" if design.partitions > 1 else ""
    sites = f" at each of {design.sites:,} sites" if design.sites > 1 else ""
    return f"Ropewalk's engine for this: nats://, with {design.copies} copies{parts} on NATS servers{sites}."


def latency_text(workload: Workload, design: Design) -> str:
    """Describe the latency of a write, and compare it with the workload's bound."""
    bound = f" You allow {amount(workload.latency_ms)} ms." if workload.latency_ms else ""
    write = "A write across partitions" if design.commits > 1 else "A write"
    where = ""
    if design.has_home_region:
        where = " from outside the home region" if workload.write_regions > 1 else " in the home region"
    elif design.kind == "regions":
        where = " in its key's region"
    return f"{write} takes about {amount(design.write_ms)} ms (p99){where}, unless it queues.{bound}"


def speed_title(advice: Advice, profile: Profile) -> str:
    """Return the heading of the table of predicted write performance."""
    measured = "" if profile.is_measured else " (usual values, not measured)"
    alone = ", without other workers" if advice.design.workers > 1 else ""
    return f"Top speed of one process over HTTP{alone}{measured}"


def with_costs(operation: OperationAdvice) -> dict[str, object]:
    """Return an operation's fields, with its read and write costs as text."""
    costs = {
        "write": (operation.write_round_trips, operation.write_ms),
        "read": (operation.read_round_trips, operation.read_ms),
    }
    said = {
        name: f"{counted(trips, 'round trip')}, {amount(took)} ms" if trips else "nothing"
        for name, (trips, took) in costs.items()
    }
    return {**msgspec.to_builtins(operation), **said}


def assumptions(workload: Workload) -> Iterator[tuple[str, str]]:
    """Yield each omitted key with the value that was assumed for it."""
    for key in workload.assumed:
        if key == "region_ms":
            yield key, "that of the profile"
        elif key == "code_ms":
            yield key, "that of a small command"
        elif key in NUMBERS:
            yield key, quantity_text(getattr(workload, key), NUMBERS[key].unit)
        else:
            yield key, "none"


# Consistency levels: the anomalies that each prevents and allows, and how to request it.


class Level(NamedTuple):
    """A consistency level, with the anomalies that it prevents and allows.

    `read` names a class in `ropewalk.storage.ports.read_levels`, and `code` is an example read at this level.
    """

    never: str
    may: str
    read: str
    code: str


LEVELS: Final[Mapping[str, Level]] = {
    "strong": Level(
        "an old value after anybody saw the new one; two callers who both get the last unit",
        "a wait or a refusal while most copies can't be reached",
        "Strong",
        "await node.get(key, level=Strong())",
    ),
    "causal": Level(
        "an answer before its question",
        "unrelated changes in another order; changes of others a little late",
        "AtLeast",
        "await node.get(key, level=AtLeast(reply.token))",
    ),
    "session": Level(
        "one's own change missing",
        "changes of others a little late",
        "AtLeast",
        "await node.get(key, level=AtLeast(reply.token))",
    ),
    "eventual": Level(
        "a value that is older than max_age_s, the limit that you set",
        "anything newer missing, also one's own change",
        "Stale",
        "await node.get(key, level=Stale(max_age_s=5))",
    ),
}
