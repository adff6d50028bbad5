"""The rules of style that a machine can check: each a function from a module to what it objects to there.

What it finds is a name inside the module, and what is wrong with it. `test_tidy` shows each to catch a violation.
"""

import ast
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tools.exports import export_sources

ROOT = Path(__file__).parents[2]
DECLARES_PURE = re.compile(r"^Pure: ", re.MULTILINE)
"""A line in the docstring of a module, or of the package that it is in."""

IMPURE_IMPORT = re.compile(
    r"(?:asyncio|concurrent|fcntl|http|io|logging|mmap|multiprocessing|os|pathlib|random|secrets|selectors|shutil|socket"
    r"|sqlite3|subprocess|tempfile|threading|time|urllib|uuid)(?:\.|$)"
)
IMPURE_LAYERS = {"host", "observability", "runtime", "http"}
IMPURE_CALLS = {"open", "input", "print", "id", "now", "today", "utcnow"}
HTTPX_SENDERS = {
    "Client",
    "AsyncClient",
    "request",
    "stream",
    "get",
    "options",
    "head",
    "post",
    "put",
    "patch",
    "delete",
}
HTTPX_CONNECTORS = {f"httpx.{name}" for name in (*HTTPX_SENDERS, "HTTPTransport", "AsyncHTTPTransport")}
HTTPX_FACTORY = "ropewalk/net/httpx_factory.py"
SUPERVISORS = {
    "ropewalk/runtime/archive/archiver.py::Archiving._prune",
    "ropewalk/app/data_tools/cli/mirror_command.py::open_run",
    "ropewalk/app/callables/calls/outbox_writers.py::insert_call",
    "ropewalk/app/callables/calls/outbox_writers.py::insert_call.insert",
    "ropewalk/app/node/once_in/attempt.py::_call_once",
    "ropewalk/app/node/once_in/attempt.py::_CommitRow._explained",
    "ropewalk/app/callables/calls/drivers.py::Driver.savepoint",
    "ropewalk/app/callables/calls/contracts.py::Contracts.repeated",
    "ropewalk/app/callables/jobs.py::QueuedFunction._result_reply",
    "ropewalk/app/callables/workflows.py::Workflow._compare_inputs",
    "ropewalk/app/state_machine/deploys/forwarded_calls.py::ForwardedAppCall.from_old_code",
    "ropewalk/app/database/evolution/conversion.py::_Conversion._is_read",
    "ropewalk/app/database/evolution/missed_changes.py::_upgraded",
    "ropewalk/app/database/evolution/typed.py::converted_fields",
    "ropewalk/http/protocol/request_cycle.py::RequestCycle.run",
    "ropewalk/core/trace_context.py::_contained",
    "ropewalk/core/trace_context.py::_contained.contained",
    "ropewalk/host/watchdog.py::Watch.run",
    "ropewalk/runtime/replicas/replica_set.py::ReplicaSet.add",
    "ropewalk/runtime/replicas/replica_set.py::ReplicaSet.try_add",
    "ropewalk/access/tokens.py::TokenVerifier._refresh",
    "ropewalk/plugins.py::load",
    "ropewalk/cli/launch/workers.py::Supervisor._fork",
    "ropewalk/host/background_loop.py::_Run._run",
    "ropewalk/app/state_machine/execution/evaluation.py::AppEvaluation.run_enqueued",
    "ropewalk/app/state_machine/execution/local_runner.py::LocalRunner.run_enqueued",
    "ropewalk/app/state_machine/execution/evaluation.py::AppEvaluation.run",
    # The leader runs a command again whose attempt has raised anything.
    "ropewalk/app/node/optimistic/attempts.py::_AttemptRunner.run",
    "ropewalk/app/state_machine/query_runner.py::QueryRunner._reply_to",
    "ropewalk/app/callables/frameworks/job_hooks.py::_in_thread",
    "ropewalk/app/callables/frameworks/job_hooks.py::_in_thread.run",
    "ropewalk/app/callables/frameworks/job_hooks.py::JobHooks.run_in_thread",
    "ropewalk/app/callables/frameworks/job_hooks.py::JobHooks.run_in_task",
    "ropewalk/app/node/background/inline_worker.py::InlineWorker._run_command",
    "ropewalk/app/node/background/inline_worker.py::InlineWorker._attempts",
    "ropewalk/app/node/background/inline_worker.py::InlineWorker._attempts.attempt",
    "ropewalk/app/node/background/steps.py::_run",
    "ropewalk/app/node/background/steps.py::_call",
    "ropewalk/app/database/transactions/history.py::read_versions",
    "ropewalk/app/state_machine/deploys/migrations.py::_migrate_versions",
    "ropewalk/app/state_machine/execution/repairs.py::_repair",
    "ropewalk/app/state_machine/execution/repairs.py::_is_usable",
    "ropewalk/app/state_machine/repairs/previews.py::preview",
    "ropewalk/app/state_machine/repairs/previews.py::preview.write",
    "ropewalk/app/state_machine/execution/link_steps.py::LinkStepRun._take_call",
    "ropewalk/app/state_machine/execution/link_turns.py::_prepared",
    "ropewalk/app/state_machine/repairs/savepoints.py::write_each",
    "ropewalk/app/data_tools/exports/export.py::ExportedTable._migrated",
    "ropewalk/app/state_machine/deploys/deploy_checks.py::first_misfit",
    "ropewalk/app/data_tools/exports/row_trials.py::RowTrial.run",
    "ropewalk/app/database/transactions/transaction.py::Transaction._migrated",
    "ropewalk/app/state_machine/deploys/index_comparison.py::_row_of",
    "ropewalk/app/state_machine/deploys/index_comparison.py::_entries_of",
    "ropewalk/app/state_machine/deploys/index_comparison.py::_has_entry",
    "ropewalk/app/state_machine/deploys/migrations.py::_fill",
    "ropewalk/app/state_machine/deploys/migrations.py::_index_page",
    "ropewalk/app/state_machine/deploys/migrations.py::_convert_page",
    "ropewalk/app/state_machine/deploys/page_conversion.py::PageConverter._converted_together",
    "ropewalk/app/callables/calls/sealed_replies.py::sealed",
    "ropewalk/app/database/transactions/transaction.py::Transaction.run_nested",
    "ropewalk/app/database/rows/serialization/encodings.py::FieldEncodings.encode",
    "ropewalk/app/database/rows/serialization/encodings.py::FieldEncodings.decode",
    "ropewalk/app/database/rows/serialization/encodings.py::FieldEncodings.deserialize",
    "ropewalk/app/database/rows/serialization/sealed_values.py::sealed_json",
    "ropewalk/app/database/transactions/transaction.py::Transaction.put",
    "ropewalk/testing/simulation/user_app.py::_Run.take",
    "ropewalk/testing/simulation/user_app.py::_running",
    "ropewalk/testing/checkers/serializability.py::SerialRun._check_invariant",
    "ropewalk/testing/checkers/serializability.py::_reply",
    "ropewalk/testing/simulation/app_recording.py::_RecordingRunner._recorded",
    "ropewalk/app/state_machine/execution/link_turns.py::execute_in_turns",
    "ropewalk/app/state_machine/spanning_commands/locking_runner.py::LockingRunner.run",
    "ropewalk/app/state_machine/spanning_commands/locking_runner.py::LockingRunner._attempt",
    "ropewalk/app/state_machine/spanning_commands/participant.py::LockParticipant._migrated",
    "ropewalk/testing/cluster/app_workload.py::_SampledReplay.check_machine",
    "ropewalk/runtime/partition/lifecycle.py::PartitionLifecycle.run",
    "ropewalk/runtime/partition/recovery.py::_apply",
    "ropewalk/runtime/node/node.py::_supervise",
    "ropewalk/observability/attention.py::AttentionList._findings",
    "ropewalk/host/tasks.py::open_tasks",
    "ropewalk/net/unix_sockets.py::_serve",
    "ropewalk/net/rpc_connection.py::begin_answer",
    "ropewalk/net/rpc_connection.py::_respond_later",
    "ropewalk/console/monitor.py::_kept_up",
    "ropewalk/runtime/cluster/purge.py::Purger._do",
    "ropewalk/runtime/calls/rpc_server.py::RpcServer._answer",
    "ropewalk/runtime/calls/rpc_server.py::RpcServer._enqueue",
    "ropewalk/net/request_batcher.py::RequestBatcher._answer",
    "ropewalk/runtime/service/service_loader.py::make_again",
    "ropewalk/runtime/determinism/determinism_check.py::_applied",
    "ropewalk/runtime/determinism/purity.py::PurityCheck._outcome",
    "ropewalk/coordination/sagas/worker.py::_Worker._do",
    "ropewalk/coordination/jobs/worker.py::Worker._run",
    "ropewalk/runtime/service/service.py::Service.partition_about",
    "ropewalk/errors.py::described",
    "ropewalk/events/source_credentials.py::_current_key",
    "ropewalk/host/threads.py::WorkThread._do",
    "ropewalk/host/suspendable.py::run_suspendable",
    "ropewalk/host/suspendable.py::run_suspendable.run",
    "ropewalk/observability/sentry_scopes.py::run_with_own_user",
    "ropewalk/storage/nats/rpc.py::NatsRpcTransport.answering",
    "ropewalk/storage/nats/rpc.py::NatsRpcTransport.answering.answer",
    "ropewalk/replication/caches/cached_reads.py::CachedReads._load",
    "ropewalk/replication/blobs/fetcher.py::Fetcher._run",
    "ropewalk/replication/sites/links.py::_Link.repeat",
    "ropewalk/systems/clinical/search/search_index.py::Finder.follow",
    "ropewalk/systems/clinical/search/search_index.py::Finder._index_or_wait",
    "ropewalk/systems/clinical/routes/bulk_routes.py::_Job._run",
    "ropewalk/replication/sites/machine.py::SiteMachine._merged_of",
    "ropewalk/coordination/workflows/activation.py::_Run._tried",
    "ropewalk/coordination/workflows/activation.py::_Run._tried_directly",
    "ropewalk/coordination/workflows/event_loop.py::WorkflowEventLoop.run",
    "ropewalk/coordination/workflows/step_executor.py::_apart",
    "ropewalk/coordination/sagas/transitions.py::called",
    "ropewalk/core/keyed.py::KeyedMachine._answer_all",
    "ropewalk/core/keyed.py::KeyedMachine._answered",
    "ropewalk/core/keyed.py::KeyedMachine._instead",
    "ropewalk/core/keyed.py::KeyedMachine._is_misrouted",
    "ropewalk/core/keyed.py::KeyedMachine._tried",
    "ropewalk/core/keyed.py::KeyedMachine._moved_back",
    "ropewalk/core/keyed.py::_is_own",
    "ropewalk/app/node/serving/call_batch_routes.py::_CallBatch._accepted",
    "ropewalk/app/node/serving/call_batch_routes.py::_CallBatch._settle",
    "ropewalk/runtime/calls/remote_partition.py::RemotePartition._exchange_for_others",
    "ropewalk/app/node/client/call_batcher.py::CallBatcher._send_batch",
    "ropewalk/app/node/client/call_batcher.py::CallBatcher._start_alone",
    "ropewalk/app/node/client/call_batcher.py::CallBatcher._start_alone.send",
    "ropewalk/http/application.py::Application._answered",
    "ropewalk/http/operation_relay.py::_Owner._run",
    "ropewalk/http/protocol/direct_requests.py::DirectRequest.accept",
    "ropewalk/http/protocol/direct_batches.py::DirectBatch._receive",
    "ropewalk/http/protocol/direct_batches.py::_failure",
    "ropewalk/runtime/calls/read_dispatch.py::ReadDispatch._read_together",
    "ropewalk/runtime/calls/read_dispatch.py::ReadDispatch._finish",
    "ropewalk/runtime/partition/local.py::LocalPartition.read_each",
    "ropewalk/runtime/calls/dispatch.py::Dispatch._collect",
    "ropewalk/runtime/partition/calls.py::CallQueue.admit_each",
    "ropewalk/runtime/partition/leader.py::Leader.enqueue_each",
    "ropewalk/runtime/partition/evaluator.py::Evaluator._run_ahead",
    "ropewalk/http/request_coalescing.py::_send_together",
    "ropewalk/testing/simulation/command_generator.py::CommandGenerator._chosen",
    "ropewalk/testing/simulation/command_generator.py::_key",
    "ropewalk/testing/simulation/instrumentation.py::_Watched.apply_batch",
    "ropewalk/testing/simulation/instrumentation.py::_Watched.read",
    "ropewalk/testing/simulation/instrumentation.py::_Watched.apply",
    "ropewalk/testing/simulation/instrumentation.py::_Watched._apply_again",
}
NAMES_THAT_SAY_NOTHING = {"utils.py", "util.py", "helpers.py", "common.py", "misc.py", "base.py"}
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
Function = ast.FunctionDef | ast.AsyncFunctionDef

MACHINE_PATH = re.compile("(?<![\\w.])/(?:" + "|".join(("work", "tmp", "home", "root")) + r")(?:/|\b(?=[\s\"'`]))")
REGISTRY = re.compile("index-" + "url|find-" + "links|trusted-" + r"host|pypi\." + "org|python" + "hosted")
UNFINISHED = re.compile(r"\b(?:TO" + r"DO|FIX" + r"ME|HA" + r"CK)\b(?!\(#\d+\))")


class Module(NamedTuple):
    """A Python file."""

    path: str
    source: str
    tree: ast.Module


class Finding(NamedTuple):
    """What a rule objects to: `place` is the file, or file::name."""

    rule: str
    place: str
    what: str


Found = Iterator[tuple[str, str]]
"""Names inside the module (empty for the module itself), and what is wrong with each."""


def module(path: str, source: str) -> Module:
    return Module(path, source, ast.parse(source))


def functions(tree: ast.AST, prefix: str = "") -> Iterator[tuple[str, Function]]:
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.expr):
            continue
        name = f"{prefix}{node.name}" if isinstance(node, (*FUNCTIONS, ast.ClassDef)) else prefix.rstrip(".")
        if isinstance(node, FUNCTIONS):
            yield name, node
        yield from functions(node, f"{name}." if name else "")


def classes(tree: ast.Module) -> Iterator[ast.ClassDef]:
    return (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef))


def begins_with_a_docstring(given: Module) -> Found:
    if given.source.strip() and not ast.get_docstring(given.tree):
        yield "", "begins without a docstring that says what it is"


def declares_pure(given: Module) -> bool:
    package = ROOT / given.path.rpartition("/")[0] / "__init__.py"
    return bool(
        DECLARES_PURE.search(given.source) or (package.exists() and DECLARES_PURE.search(package.read_text()))
    )


def machines_declare_purity(given: Module) -> Found:
    # An app's machine runs the user's functions, which need not be pure: the log keeps their results.
    is_machine = given.path.endswith("/machine.py") and given.path != "ropewalk/app/state_machine/machine.py"
    if given.path.startswith("ropewalk/") and is_machine and not declares_pure(given):
        yield "", "is a state machine, and its docstring has no line `Pure:`"


@cache
def does_io(name: str) -> bool:
    """Return True for a module of the platform that imports I/O, a clock or randomness, or whose layer does."""
    path = ROOT / f"{name.replace('.', '/')}.py"
    if name.startswith("ropewalk.systems.") or not (name.startswith("ropewalk.") and path.exists()):
        return False
    imported = [each for node in ast.parse(path.read_text()).body for each in imported_by(node)]
    return name.split(".")[1] in IMPURE_LAYERS or any(map(IMPURE_IMPORT.match, imported))


def imported_by(node: ast.AST) -> list[str]:
    """Return the modules that a statement imports. For a package's export, that is the module which defines it."""
    match node:
        case ast.Import(names=names):
            return [each.name for each in names]
        case ast.ImportFrom(module=str(name), names=names):
            init = ROOT / name.replace(".", "/") / "__init__.py"
            if not init.exists():
                return [name]
            sources = [(export_sources(init).get(each.name, name), each.name) for each in names]
            return [f"{name}.{each}" if source == name else source for source, each in sources]
        case _:
            return []


def is_pure(given: Module) -> Found:
    if not declares_pure(given):
        return
    for node in ast.walk(given.tree):
        match node:
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in IMPURE_CALLS:
                yield "", f"line {node.lineno} calls {name}, in a pure module"
            case ast.AsyncFunctionDef() | ast.Await():
                yield "", f"line {node.lineno} is async, in a pure module"
        for name in imported_by(node):
            if IMPURE_IMPORT.match(name) or does_io(name):
                yield "", f"imports {name}, in a pure module"


def counts_in_integers(given: Module) -> Found:
    """A float rounds, and differently in another order. Limits of time are for the runtime and may be floats."""
    if not declares_pure(given) or given.path.endswith("/limits.py"):
        return
    for node in ast.walk(given.tree):
        match node:
            case ast.Constant(value=float()) | ast.Name(id="float") | ast.BinOp(op=ast.Div()):
                yield "", f"line {node.lineno} makes a float, in a pure module"


def iterates_no_set(given: Module) -> Found:
    """A set's order depends on the hash seed: sort it first. Finds sets that are visible in the same function."""
    if not declares_pure(given):
        return
    for name, function in functions(given.tree):
        sets = set(names_of_sets(function))
        for iterated in (each for node in ast.walk(function) for each in iterated_by(node)):
            if makes_set(iterated) or ast.unparse(iterated) in sets:
                yield name, f"line {iterated.lineno} iterates a set: sort it, its order depends on the hash seed"


def names_of_sets(function: Function) -> Iterator[str]:
    for node in ast.walk(function):
        match node:
            case ast.Assign(value=value, targets=[target]) if makes_set(value):
                yield ast.unparse(target)
            case ast.AnnAssign(value=ast.expr() as value, target=target) if makes_set(value):
                yield ast.unparse(target)


def makes_set(node: ast.expr) -> bool:
    match node:
        case ast.Set() | ast.SetComp() | ast.Call(func=ast.Name(id="set" | "frozenset")):
            return True
        case ast.BinOp(op=ast.BitOr() | ast.BitAnd() | ast.Sub(), left=left, right=right):
            return makes_set(left) or makes_set(right)
        case _:
            return False


def iterated_by(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.For(iter=iterated) | ast.comprehension(iter=iterated) | ast.Starred(value=iterated):
            return [iterated]
        case ast.Call(func=ast.Name(id="list" | "tuple" | "enumerate" | "iter" | "zip"), args=args):
            return args
        case ast.Call(func=ast.Attribute(attr="join" | "extend"), args=args):
            return args
        case _:
            return []


def catches_what_it_names(given: Module) -> Found:
    for name, function in functions(given.tree):
        for handler in ast.walk(function) if f"{given.path}::{name}" not in SUPERVISORS else ():
            match handler:
                # `on` names the errors that a retry loop catches.
                case ast.ExceptHandler(type=errors) | ast.keyword(arg="on", value=errors):
                    caught = "everything" if errors is None else ast.unparse(errors)
                case _:
                    continue
            if caught in ("everything", "Exception", "BaseException"):
                yield name, f"line {handler.lineno} catches {caught}: name the errors that are expected"


def asserts_only_in_tests(given: Module) -> Found:
    if given.path.startswith("ropewalk/") and not re.match(r"ropewalk/(testing/|systems/\w+/workloads)", given.path):
        for node in ast.walk(given.tree):
            if isinstance(node, ast.Assert):
                yield "", f"line {node.lineno} asserts, which `python -O` leaves out: use `invariant`"


def keeps_hold_of_its_tasks(given: Module) -> Found:
    for node in ast.walk(given.tree):
        match node:
            case ast.Call(
                func=ast.Attribute(value=ast.Name(id="asyncio"), attr="create_task" | "ensure_future" as name)
            ):
                yield "", f"line {node.lineno} calls asyncio.{name}: use a TaskGroup, which waits for its tasks"


_BARE_PAUSES = ("await asyncio.sleep(0)", "await pause()", "pause_thread()")


def neither_waits_nor_pretends(given: Module) -> Found:
    if not given.path.startswith("tests/"):
        return
    for node in ast.walk(given.tree):
        match node:
            # A workflow sleeps in the time of its log, which tests let pass.
            case ast.Call(func=ast.Attribute(value=ast.Name(id="flow"), attr="sleep")):
                continue
            case ast.Call(func=ast.Attribute(attr="sleep"), args=[time, *_]) if ast.unparse(time) != "0":
                yield "", f"line {node.lineno} sleeps: wait for what is to happen"
            case ast.While(test=test, body=[step]) if (
                ast.unparse(step) in _BARE_PAUSES and ast.unparse(test) != "True"
            ):
                yield "", f"line {node.lineno} polls without a limit: use tests.support.waiting"
            case ast.Attribute(attr="skip" | "skipif" | "xfail" | "importorskip" as name):
                yield "", f"line {node.lineno} uses {name}: skip only through tests.harness.requirements"
            case ast.ImportFrom(module="unittest.mock") | ast.ImportFrom(module="unittest"):
                yield "", f"line {node.lineno} imports a mock: fakes are engines and pass conformance"


def names_its_http_timeouts(given: Module) -> Found:
    for node in ast.walk(given.tree):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id="httpx"), attr=name), keywords=keywords):
                if name in HTTPX_SENDERS and "timeout" not in {each.arg for each in keywords}:
                    fix = "pass a timeout, or in a test use `from tests.support import patient_httpx as httpx`"
                    yield "", f"line {node.lineno} leaves httpx.{name} its default of 5 seconds: {fix}"


def leaves_httpx_clients_to_the_factory(given: Module) -> Found:
    if not given.path.startswith(("ropewalk/", "examples/story/")) or given.path == HTTPX_FACTORY:
        return
    for node in ast.walk(given.tree):
        match node:
            case ast.Call(func=used):
                names = [ast.unparse(used)]
            case ast.ClassDef(bases=bases):
                names = [ast.unparse(each) for each in bases]
            case ast.ImportFrom(module="httpx", names=imported):
                names = [f"httpx.{each.name}" for each in imported]
            case ast.Import(names=imported) if any(each.name == "httpx" and each.asname for each in imported):
                yield "", f"line {node.lineno} renames httpx, which hides its clients from this rule"
                continue
            case _:
                continue
        for name in sorted(HTTPX_CONNECTORS.intersection(names)):
            yield "", f"line {node.lineno} uses {name}: call `new_httpx_client`, which chooses the proxies"


def has_a_name_that_says_something(given: Module) -> Found:
    if Path(given.path).name in NAMES_THAT_SAY_NOTHING:
        yield "", "has a name that does not say what it is about"


RULES: Mapping[Callable[[Module], Found], re.Pattern[str]] = {
    begins_with_a_docstring: re.compile(""),
    is_pure: re.compile(""),
    machines_declare_purity: re.compile(""),
    counts_in_integers: re.compile(""),
    iterates_no_set: re.compile(""),
    catches_what_it_names: re.compile(r"except:|except .*Exception"),
    asserts_only_in_tests: re.compile(r"^\s*assert\b", re.MULTILINE),
    keeps_hold_of_its_tasks: re.compile(r"asyncio\.(?:create_task|ensure_future)"),
    neither_waits_nor_pretends: re.compile(r"\.(?:sleep\((?!0\))|skip|xfail|importorskip)|unittest|while "),
    names_its_http_timeouts: re.compile(r"^\s*import httpx$", re.MULTILINE),
    leaves_httpx_clients_to_the_factory: re.compile(r"(?:import|from) httpx\b"),
    has_a_name_that_says_something: re.compile(""),
}
"""Each rule, and words without which it finds nothing: to look through every node of every module takes long."""


def findings(given: Module) -> list[Finding]:
    return [
        Finding(rule.__name__, f"{given.path}::{name}" if name else given.path, what)
        for rule, words in RULES.items()
        if words.search(given.source)
        for name, what in rule(given)
    ]


def text_findings(path: str, text: str) -> list[Finding]:
    """What no file may hold, of whatever kind."""
    patterns = (("machine_path", MACHINE_PATH), ("registry", REGISTRY), ("unfinished", UNFINISHED))
    present = [each for each in patterns if each[1].search(text)]
    return [
        Finding(rule, path, f"line {number} holds {found[0]!r}")
        for rule, pattern in present
        for number, line in enumerate(text.splitlines(), start=1)
        for found in pattern.finditer(line)
    ]
