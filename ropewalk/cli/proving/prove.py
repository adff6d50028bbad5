"""`ropewalk prove`: runs a service in simulations, and prints how to reproduce any that fails.

Simulations of a user's service run with a fixed hash seed, so that a seed also reproduces behaviour that depends on
set order.

Checked by: tests/cli/test_prove.py, test_prove_user_service.py
"""

import json
import os
import signal
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache
from multiprocessing import active_children, get_context, parent_process
from pathlib import Path
from random import Random
from time import monotonic
from typing import Final, NoReturn

import click
import msgspec
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from ropewalk.app.application import App
from ropewalk.cli.launch.nodes import words_of
from ropewalk.cli.launch.processes import without_proxies
from ropewalk.cli.launch.serve import app_named, found_function, found_service
from ropewalk.cli.main import INTERRUPTED
from ropewalk.cli.proving.chaos.report import as_json_on_nodes, tell_on_nodes, timeline_page
from ropewalk.cli.proving.chaos.sites import PROVED, prove_sites
from ropewalk.cli.proving.prove_coverage import app_report, tell_app_report, tell_unchecked_handlers
from ropewalk.cli_toolkit.environment import without_access
from ropewalk.cli_toolkit.options import Seconds
from ropewalk.cli_toolkit.registry import INSTALLED
from ropewalk.cli_toolkit.terminal import error_console, reporting, say
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.host.code_references import is_local_code, reference_mistake
from ropewalk.host.system import end_with_parent
from ropewalk.replication.sites.service import at_site
from ropewalk.runtime.service.extensions import AT_SITE
from ropewalk.runtime.service.service import Service
from ropewalk.testing.cluster.hosts import shares_of
from ropewalk.testing.cluster.timeline import KINDS
from ropewalk.testing.simulation.command_generator import CommandGenerator, CommandOf
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.simulation.merge_laws import check_merge
from ropewalk.testing.simulation.user_app import callable_functions, calling_handlers, run_app, simulated_functions
from ropewalk.testing.simulation.user_service import run_own
from ropewalk.testing.verdict import COUNTS, Passed, Violation

# The NATS servers of a proof on nodes are an extra.
lazy from ropewalk.cli.proving.chaos.nodes import prove_on_nodes
lazy from ropewalk.cli.proving.chaos.systems import app_on_nodes, on_nodes, own_on_nodes
lazy from ropewalk.cli.proving.prove_workloads import NAMES, SIMULATIONS, run_seed

SEEDS: Final = 1_000
SEEDS_OWN: Final = 100
SECONDS: Final = 60.0
_HASH_SEED: Final = "0"
_SITE: Final = "site1"
"""The site name used to simulate a multi-site service. `ropewalk prove sites` tests replication."""
_PROCESSES: Final = os.cpu_count() or 1
_AHEAD: Final = 4
"""The number of simulations queued per process before the first result is awaited."""


class Proof(msgspec.Struct, frozen=True):
    """The service to test: MODULE:SERVICE, or the name of a built-in one. `commands` is MODULE:FUNCTION."""

    service: str
    commands: str | None = None
    partitions: int | None = None
    is_one_seed: bool = False
    with_handlers: bool = False

    @property
    def is_own(self) -> bool:
        """True if the service is a user's own, given as MODULE:SERVICE."""
        return ":" in self.service

    @property
    def words(self) -> str:
        """The start of the command line, which identifies the service and its command generator."""
        commands = f" --commands {self.commands}" if self.commands else ""
        partitions = f" --partitions {self.partitions}" if self.partitions else ""
        return f"ropewalk prove {self.service}{commands}{partitions}"


def _distances(_: click.Context, __: click.Parameter, text: str) -> str:
    """Validate `--regions` as feasible round trips between three regions, and return it unchanged."""
    if text:
        try:
            shares_of(_apart_ms(text))
        except ValueError:
            raise click.BadParameter(f"{text!r} is not a list of numbers. Use one like 30,60,80.") from None
        except Rejected as error:
            raise click.BadParameter(str(error)) from error
    return text


def _apart_ms(text: str) -> Sequence[float]:
    return [float(each) for each in text.split(",")] if text else ()


@click.command()
@click.argument("service", metavar="MODULE:SERVICE")
@click.option(
    "--commands",
    metavar="MODULE:FUNCTION",
    help="Function that returns a command, made with the random.Random that it gets.",
)
@click.option(
    "--seeds",
    type=click.IntRange(1),
    help=f"Number of simulations to run. [default: {SEEDS_OWN}; {SEEDS} for Ropewalk's own services]",
)
@click.option("--first", type=click.IntRange(0), default=0, help="Seed of the first simulation.")
@click.option("--seed", type=click.IntRange(0), help="Run only this seed's simulation, and print its events.")
@click.option(
    "--partitions",
    type=click.IntRange(1, PARTITIONS_MAX),
    help="For an app: use this many partitions. Simulations then also check concurrent calls for serializability.",
)
@click.option(
    "--nodes",
    type=click.Choice(["1", "3", "5"]),
    default="1",
    show_default=True,
    help="With 3: run real nodes on this machine, and kill one after the other. With 5, replicas move too.",
)
@click.option(
    "--for",
    "seconds",
    type=Seconds(0),
    default=SECONDS,
    show_default=True,
    help="With --nodes 3: how many seconds the run takes.",
)
@click.option(
    "--faults",
    default="kill",
    show_default=True,
    help=f"With --nodes 3: the faults to cause, of {','.join(KINDS)}.",
)
@click.option(
    "--rate",
    type=click.IntRange(10),
    help="With --nodes 3: about how many writes clients send a second at most. [default: as many as are answered]",
)
@click.option(
    "--streams",
    type=click.Choice(["1", "2"]),
    default="2",
    show_default=True,
    help="With --nodes 3: NATS streams for each log, as in nats://…?streams=1.",
)
@click.option(
    "--regions",
    default="",
    callback=_distances,
    metavar="MS,MS,MS",
    help="With --nodes 3: run each node in a region of its own. Give the round trips in milliseconds: from the "
    "first to the second, from the first to the third, and from the second to the third.",
)
@click.option(
    "--fast-failover",
    is_flag=True,
    help="With --nodes 3: run each node in a region of its own, and make the first the home, with fast failover.",
)
@click.option(
    "--access",
    is_flag=True,
    help="With --nodes 3, for an app: use access control with a temporary folder, and send commands over HTTPS.",
)
@click.option(
    "--html",
    type=click.Path(dir_okay=False, path_type=Path),
    help="With --nodes 3: also write a page with the timeline to this file.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.pass_context
def prove(
    context: click.Context, service: str, *, commands: str | None, seeds: int | None, first: int, seed: int | None,
    nodes: str, seconds: float, faults: str, rate: int | None, streams: str, regions: str, html: Path | None,
    as_json: bool, access: bool, partitions: int | None, fast_failover: bool,
) -> None:  # fmt: skip
    """Test an app or a service in simulations with injected faults.

    MODULE:SERVICE is a service of yours, for example seats:seats. Ropewalk makes commands from its types, and checks
    every promise in every simulation. It stops at the first broken promise, and prints what was expected, the
    shortest story that leads there, and a command that repeats it.

    For an app, such as credits:app, it makes calls from the signatures, with retries, waits and restarts between
    them, and checks the invariants and indexes after each command. It counts how many calls of each function succeed.
    Workflows run too, but their jobs and function steps are replaced by generated results, refusals and failures.
    Event handlers are called with events that are made from their types.
    With `--partitions 4` it also sends concurrent calls while leaders crash and messages are lost. Their answers must
    be those of a serial run on one partition, every call must end, and no lock may remain.

    Ropewalk's own services have names: payments, coordination, commerce and logistics, and apps, bank, branches,
    transfers and trips, which test its core. So have gossip, whose members must agree who is there, media, whose
    nodes must not lose a video or give a wrong byte of it, sites, which work alone while links between them are cut,
    clinical, whose sites keep patient records, jobs, which tests the job queue, its workers and schedules,
    workflows, whose runs must end though their nodes fail, attempts, in which followers run an app's commands, and
    placement, which moves replicas among up to 50 nodes.

    With `--nodes 3` there is no simulation: three nodes and three NATS servers run on this machine. Clients ask them
    while one fault follows another, and their answers must follow from the logs. Sites run without NATS. Links
    between them are slow or cut as well, and their clocks disagree. With `--nodes 5`, nodes are also emptied and
    refilled, so that replicas move during the faults. On real nodes an app's jobs really run, with all their effects.

    Exits with 1 if a promise is broken, or could not be checked. Ctrl-C stops early and prints the results so far.
    """
    context.with_resource(without_access())
    proof = Proof(_own_service_of(service, nodes) or service, commands, partitions, seed is not None, nodes == "1")
    context.with_resource(_calling_handlers(proof))
    _check(proof, nodes)
    if (access or partitions) and _app(proof) is None:
        option = "--access" if access else "--partitions"
        raise click.UsageError(f"{option} needs an app, and {service} is not one. Leave the option out.")
    _check_options(context, service, nodes)
    if fast_failover and (nodes != "3" or streams != "2" or service in PROVED):
        raise click.UsageError("--fast-failover needs --nodes 3, two streams, and a service that runs on NATS.")
    if nodes != "1":
        context.with_resource(without_proxies())
        kinds, seed = _faults(faults, has_regions=bool(regions)), seed or first
        if service in PROVED:
            _prove_sites(proof, count=int(nodes), seed=seed, seconds=seconds, as_json=as_json)
        _prove_nodes(
            proof,
            kinds,
            context,
            count=int(nodes),
            streams=int(streams),
            apart_ms=_apart_ms(regions),
            fast_failover=fast_failover,
            seed=seed,
            seconds=seconds,
            rate=rate,
            html=html,
            has_access=access,
            as_json=as_json,
        )
    count = seeds or (SEEDS_OWN if proof.is_own else SEEDS)
    wanted = range(first, first + count) if seed is None else range(seed, seed + 1)
    began_s, results, is_interrupted = monotonic(), list[Passed | Violation](), False
    try:
        for result in _shown(proof, wanted, is_shown=sys.stderr.isatty() and not as_json):
            results.append(result)
    except KeyboardInterrupt:
        is_interrupted = True
    except RopewalkError as error:
        raise click.ClickException(str(error)) from error
    took_s = monotonic() - began_s
    if as_json:
        say(json.dumps(_as_json(proof, results, took_s=took_s, is_simulated=True)))
    else:
        if seed is not None:
            _show_trace(results)
        _tell(proof, results, took_s=took_s)
    is_broken = any(isinstance(result, Violation) for result in results)
    sys.exit(1 if is_broken else INTERRUPTED if is_interrupted else 0)


def _own_service_of(name: str, nodes: str) -> str | None:
    """Return an installed system's MODULE:SERVICE if it has no workload for `nodes` nodes, else None."""
    system = INSTALLED.get(name)
    if system is None or (system.simulations if nodes == "1" else system.nodes or system.sites):
        return None
    return system.service


def _check_options(context: click.Context, service: str, nodes: str) -> None:
    """Raise UsageError for an option that doesn't apply to this service and number of nodes."""
    others, needs = ["seconds", "faults", "rate", "streams", "regions", "html", "access"], "needs --nodes 3"
    if nodes != "1":
        others, needs = ["seeds"], "needs --nodes 1"
        if service in PROVED:
            others = ["seeds", "faults", "rate", "streams", "regions", "html"]
            needs = f"can't be used with {service} --nodes {nodes}"
        elif nodes == "5":
            others, needs = ["seeds", "regions"], "can't be used with --nodes 5"
    for other in others:
        if context.get_parameter_source(other) is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{other} {needs}.")


def _faults(text: str, *, has_regions: bool) -> Sequence[str]:
    """Parse the comma-separated fault kinds of `--faults`."""
    kinds = [each.strip() for each in text.split(",") if each.strip()]
    unknown = [each for each in kinds if each not in KINDS]
    if unknown or not kinds:
        told = f"{unknown[0] if unknown else text!r} is not a fault. Use one or more of {','.join(KINDS)}."
        raise click.BadParameter(told, param_hint="--faults")
    if "region" in kinds and not has_regions:
        raise click.BadParameter("region needs --regions.", param_hint="--faults")
    return list(dict.fromkeys(kinds))


def _prove_sites(proof: Proof, *, count: int, seed: int, seconds: float, as_json: bool) -> NoReturn:
    began_s = monotonic()
    with reporting():
        verdict, is_interrupted = prove_sites(proof.service, count=count, seed=seed, seconds=seconds)
    took_s = monotonic() - began_s
    if as_json:
        say(json.dumps(_as_json(proof, [verdict], took_s=took_s)))
    elif isinstance(verdict, Violation):
        say(f"BROKEN: {verdict.claim}")
    else:
        told = f"every promise held ({_counted([verdict])})" if verdict.acknowledged else "nothing was proved"
        say(f"{proof.service} on {count} nodes for {took_s:.0f} s: {told}")
    sys.exit(1 if isinstance(verdict, Violation) else INTERRUPTED if is_interrupted else 0)


def _prove_nodes(
    proof: Proof,
    faults: Sequence[str],
    context: click.Context,
    *,
    count: int,
    streams: int,
    apart_ms: Sequence[float],
    fast_failover: bool,
    seed: int,
    seconds: float,
    rate: int | None,
    html: Path | None,
    has_access: bool,
    as_json: bool,
) -> NoReturn:
    try:
        if (app := _app(proof)) is not None:
            proved = app_on_nodes(proof.service, app, has_access=has_access, partitions=proof.partitions)
        else:
            proved = own_on_nodes(proof.service, *_own(proof)) if proof.is_own else on_nodes(proof.service)
    except Rejected as error:
        raise click.BadParameter(str(error), param_hint="--nodes") from error
    began_s = monotonic()
    with reporting():
        ran, left_out, is_interrupted = prove_on_nodes(
            proved,
            count=count,
            faults=faults,
            streams=streams,
            apart_ms=apart_ms,
            fast_failover=fast_failover,
            words=words_of(context, but=())(0),
            seed=seed,
            seconds=seconds,
            rate=rate,
            is_shown=sys.stderr.isatty() and not as_json,
        )
    took_s = monotonic() - began_s
    if html is not None:
        html.write_text(timeline_page(proof.service, ran, left_out), "utf-8")
    if as_json:
        say(json.dumps(_as_json(proof, [ran.verdict], took_s=took_s) | as_json_on_nodes(ran, left_out)))
    else:
        tell_unchecked_handlers(_app(proof))
        tell_on_nodes(proof.service, ran, left_out)
    is_sound = isinstance(ran.verdict, Passed) and not ran.undecided
    sys.exit(INTERRUPTED if is_interrupted and isinstance(ran.verdict, Passed) else 0 if is_sound else 1)


def _check(proof: Proof, nodes: str) -> None:
    """Raise ClickException if the service is unknown, or no commands can be generated for it."""
    if proof.is_own:
        service, command_of = _own(proof)
        if (app := _app(proof)) is not None:
            _check_app(proof, app, nodes)
            return
        with reporting():
            placed = service if AT_SITE.of(service) is None else at_site(service, _SITE)
            CommandGenerator(placed, command_of).draw(Random(0), 1)
        return
    if proof.service not in SIMULATIONS and (nodes == "1" or proof.service not in INSTALLED):
        is_code = proof.service not in INSTALLED and is_local_code(proof.service)
        if is_code and (mistake := reference_mistake(proof.service, "MODULE:SERVICE")):
            raise click.BadParameter(mistake, param_hint="MODULE:SERVICE")
        told = f"{proof.service!r} is not a service. Use MODULE:SERVICE, or one of {', '.join(NAMES)}."
        raise click.BadParameter(told, param_hint="MODULE:SERVICE")
    if proof.commands:
        raise click.BadParameter(
            f"{proof.service} has its own commands. Leave this option out.", param_hint="--commands"
        )


def _check_app(proof: Proof, app: App, nodes: str) -> None:
    if proof.commands:
        advice = "An app's calls are made from its signatures. To suggest values, give a parameter's type `examples`."
        raise click.BadParameter(advice, param_hint="--commands")
    with reporting():
        (simulated_functions if nodes == "1" and proof.partitions in (None, 1) else callable_functions)(app)


@cache
def _app(proof: Proof) -> App | None:
    return app_named(proof.service) if proof.is_own else None


def _calling_handlers(proof: Proof) -> AbstractContextManager[None]:
    app = _app(proof) if proof.with_handlers else None
    return nullcontext() if app is None else calling_handlers(app)


@cache
def _own(proof: Proof) -> tuple[Service, CommandOf | None]:
    """Import the user's service, and its command generator if one is named."""
    return found_service(proof.service), found_function(proof.commands) if proof.commands else None


def _shown(proof: Proof, seeds: range, *, is_shown: bool) -> Iterator[Passed | Violation]:
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=error_console(), disable=not is_shown) as progress:
        task = progress.add_task(f"simulations of {proof.service}", total=len(seeds))
        for result in _run_own(proof, seeds) if proof.is_own else _run_known(proof, seeds):
            progress.advance(task)
            yield result


def _run_own(proof: Proof, seeds: range) -> Iterator[Passed | Violation]:
    """Run simulations of the user's service, and stop at the first violation."""
    for result in _run_in_pool(proof, seeds, processes=_PROCESSES):
        if isinstance(result, Violation) and len(seeds) > 1:
            # Once more in a new process, as `--seed` will: what other runs left behind is not in its story.
            [again] = _run_in_pool(proof, range(result.seed, result.seed + 1), processes=1)
            result = again if isinstance(again, Violation) else result
        yield result
        if isinstance(result, Violation):
            return


def _run_known(proof: Proof, seeds: range) -> Iterator[Passed | Violation]:
    if len(seeds) == 1:
        yield _run_seed(proof, seeds[0])
        return
    # Blocks of a megabyte go back to the system when they are freed (mallopt(3)). Otherwise what lies unused between
    # those in use grows to more than a gigabyte a process within some hundred runs of payments.
    os.environ.setdefault("MALLOC_MMAP_THRESHOLD_", str(2**20))
    yield from _run_in_pool(proof, seeds, processes=_PROCESSES)


def _run_in_pool(proof: Proof, seeds: range, *, processes: int) -> Iterator[Passed | Violation]:
    """Run simulations in worker processes, and yield their results in seed order."""
    running: deque[Future[Passed | Violation]] = deque()
    # A new interpreter for each: a fork of one that has compiled code and threads is not safe.
    context = get_context("spawn")
    with ProcessPoolExecutor(processes, context, initializer=_end_with_parent) as pool, _workers_end():
        for seed in seeds:
            with _workers_begin():
                running.append(pool.submit(_run_seed, proof, seed))
            if len(running) > _AHEAD * processes:
                yield running.popleft().result()
        while running:
            yield running.popleft().result()


def _end_with_parent() -> None:
    """Make this worker exit if the parent command is killed."""
    parent = parent_process()
    ask = end_with_parent(parent.pid if parent else None)
    if ask is not None:
        ask()


@contextmanager
def _workers_end() -> Iterator[None]:
    """Terminate the workers if the block is interrupted or its results are no longer wanted."""
    try:
        yield
    except KeyboardInterrupt, GeneratorExit:
        for worker in active_children():
            worker.terminate()
        raise


@contextmanager
def _workers_begin() -> Iterator[None]:
    """Make processes started in this block use a fixed hash seed and ignore Ctrl-C."""
    before, handler = os.environ.get("PYTHONHASHSEED"), signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.environ["PYTHONHASHSEED"] = _HASH_SEED
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)
        if before is None:
            del os.environ["PYTHONHASHSEED"]
        else:
            os.environ["PYTHONHASHSEED"] = before


def _run_seed(proof: Proof, seed: int) -> Passed | Violation:
    """Run the simulation for one seed in the current process."""
    if (app := _app(proof)) is not None:
        with _calling_handlers(proof):
            # A mistake of the app's has a shorter story when calls come one at a time.
            serial = run_app(app, seed, shortens_warning=proof.is_one_seed)
            if isinstance(serial, Violation) or proof.partitions in (None, 1):
                return serial
            verdict = run_concurrently(app, seed, partitions=proof.partitions, splits=seed % 3 == 2)
        if isinstance(verdict, Violation):
            return verdict
        return msgspec.structs.replace(verdict, steps=serial.steps, replaced=serial.replaced, warning=serial.warning)
    if proof.is_own:
        service, command_of = _own(proof)
        if AT_SITE.of(service) is None:
            return run_own(service, seed, command_of=command_of)
        breach = check_merge(service, seed, command_of=command_of)
        return breach or run_own(at_site(service, _SITE), seed, command_of=command_of)
    return run_seed(proof.service, seed)


def _totals(results: Sequence[Passed | Violation]) -> dict[str, int]:
    return {name: sum(getattr(each, name) for each in results if isinstance(each, Passed)) for name in COUNTS}


def _counted(results: Sequence[Passed | Violation]) -> str:
    return ", ".join(f"{count:,} {name.replace('_', ' ')}" for name, count in _totals(results).items() if count)


def _as_json(
    proof: Proof, results: Sequence[Passed | Violation], *, took_s: float, is_simulated: bool = False
) -> dict[str, object]:
    breaches = [msgspec.to_builtins(result) for result in results if isinstance(result, Violation)]
    told: dict[str, object] = {"workload": proof.service, "seeds": len(results), "seconds": round(took_s, 1)}
    return {
        **told,
        **app_report(_app(proof), results, is_simulated=is_simulated),
        **_totals(results),
        "breaches": breaches,
    }


def _show_trace(results: Sequence[Passed | Violation]) -> None:
    for result in results:
        if not (result.warning if isinstance(result, Passed) else result.story):
            say("\n".join(result.trace))


def _tell(proof: Proof, results: Sequence[Passed | Violation], *, took_s: float) -> None:
    breaches = [result for result in results if isinstance(result, Violation)]
    for breach in breaches:
        say(f"BROKEN in seed {breach.seed}: {breach.claim}")
        if breach.expected:
            say(f"  expected: {breach.expected}")
        if breach.story:
            say("\n    ".join(["  what led to it:", *breach.story]))
        elif proof.is_own and not breach.expected:
            say("  No mistake of the service was found, so this may be a bug in Ropewalk. Please report it.")
        say(f"  repeat it with: {proof.words} --seed {breach.seed}")
    if not breaches:
        tell_app_report(_app(proof), results, words=proof.words, shows_stories=proof.is_one_seed)
    counted = _counted(results)
    verdict = f"{len(breaches)} broken" if breaches else "every promise held" if results else "nothing was proved"
    if not breaches and (warned := sum(isinstance(each, Passed) and each.warning is not None for each in results)):
        verdict = f"none broken, {warned:,} with a warning"
    simulations = "1 simulation" if len(results) == 1 else f"{len(results):,} simulations"
    speed = f"{simulations} of {proof.service} in {took_s:.0f} s, {len(results) / took_s:.1f}/s"
    say(f"{speed}: {verdict}{f' ({counted})' if counted else ''}")
