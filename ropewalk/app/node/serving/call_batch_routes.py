"""The routes on which `app.connect` sends independent calls together. For ordered commands, see `serving.batches`.

    POST /commands/-/batch    [{"name": "move", "arguments": {…}, "key": "order-7"}, …]
    POST /queries/-/batch     {"outcomes": [{"result": …, "token": …}, {"status": 409, "problem": {…}}, {}], …}

Promise:    a call has the request id, the checks and the outcome of its function's own route, or it is declined and
            has had no effect; an outcome waits at most `_STRAGGLER_S` for the others, unless some wait for room in
            this process, or a split reroutes some.
Not given:  any order between the calls.
Checked by: tests/app/node/client/test_call_batches.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final

import msgspec
from opentelemetry import trace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.messages import KEY_REUSED, value_in
from ropewalk.app.database.transactions.step_replies import Run
from ropewalk.app.errors import Refuse
from ropewalk.app.node.dispatcher import FunctionProcedure, procedure_of, start_task
from ropewalk.app.node.serving.routes import path_of, problem_of, trusted_run
from ropewalk.core.partitioning import PartitionMap, count_of
from ropewalk.errors import OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.tasks import is_set_within
from ropewalk.http.authorization import count_batch, unchanged_paths, verified_caller
from ropewalk.http.budgets import hold_bytes
from ropewalk.http.clients.worker_identity import WORKER, worker_header
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.http.problems import ERROR_RESPONSE, bad_request
from ropewalk.http.requests import (
    body_of,
    deadline_s_of,
    header,
    json_response,
    key_of,
    parse_key,
    terms_of,
)
from ropewalk.net.disconnects import CALLER
from ropewalk.observability.traces import traces_all
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.pipeline import RoutedCall
from ropewalk.runtime.calls.placed_partition import is_backlogged, relief_of, replica_of
from ropewalk.runtime.calls.read_dispatch import ReadDispatch
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import CALLED_WORKERS
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.operations import (
    DEADLINE_PARAMETER,
    IN_HANDLER,
    JSON,
    LEVEL_PARAMETERS,
    PRIORITY_PARAMETER,
    STAMP,
    Operation,
)

COMMANDS_PATH: Final = "/commands/-/batch"
QUERIES_PATH: Final = "/queries/-/batch"

CALLS_MAX: Final = 128
"""Calls in one batch. Larger batches save little more, and delay their first callers."""

_ANSWERS_BYTES: Final = 4 * 1_048_576
"""Size of answers at which a batch's other queries are declined. Large answers gain nothing from a batch."""

_STRAGGLER_S: Final = 0.25
"""How long after a batch's first outcome the remaining calls are withdrawn, such as those that have no leader."""

_UNCOUNTED_BYTES: Final = UNCOUNTED_BYTES // CALLS_MAX


class BatchedCall(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A call in a batch. A command's `key` is the value that its Idempotency-Key header would have.

    Only workers send a `run`.
    """

    name: str
    arguments: msgspec.Raw
    key: str = ""
    run: Run | None = None


class CallOutcome(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A call's `result` and `token`, or its `status` and `problem`. With neither, send it to its own route."""

    result: msgspec.Raw = msgspec.field(default=msgspec.UNSET)  # type: ignore[assignment]
    token: str = ""
    status: int = 0
    problem: dict[str, Any] | None = None


class CallOutcomes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The outcomes of a batch in its order, and for each partition whether the answering process `leads` it.

    After an online split, `partition_map` says which partition has a key.
    """

    outcomes: list[CallOutcome]
    leads: list[bool]
    partition_map: PartitionMap | None = None


_CALLS: Final = msgspec.json.Decoder(list[BatchedCall])
_Routes = Mapping[str, tuple[FunctionProcedure, Operation]]


def call_batch_operations(code: Registry, singles: Sequence[Operation]) -> list[Operation]:
    """Return the operations that batch calls of `singles`, the functions' own operations."""
    by_path = {each.path: each for each in singles if each.method == "POST"}

    def operation(functions: Mapping[str, Function[Any, Any]], *, changes: bool) -> Operation:
        routes = {
            name: (procedure_of(each), own) for name, each in functions.items() if (own := by_path.get(path_of(each)))
        }
        group = "commands" if changes else "queries"
        return Operation(
            method="POST",
            path=COMMANDS_PATH if changes else QUERIES_PATH,
            summary=f"Run independent {group}, each as its own route would",
            handler=partial(_handle, routes, changes),
            body={JSON: list[BatchedCall]},
            answer={JSON: CallOutcomes},
            parameters=(DEADLINE_PARAMETER, PRIORITY_PARAMETER) if changes else LEVEL_PARAMETERS,
            group=group,
            changes=changes,
            needs="write" if changes else "read",
            owner={kind: IN_HANDLER for each in functions.values() for kind in each.owner},
        )

    return [operation(code.commands, changes=True), operation(code.queries, changes=False)]


async def _handle(routes: _Routes, changes: bool, node: Node, http: HttpRequest) -> Response:
    try:
        calls = _CALLS.decode(await body_of(http))
    except (ValueError, RecursionError) as error:
        raise bad_request(f'Send a list of {{"name": …, "arguments": {{…}}}}: {error}') from error
    if not 1 <= len(calls) <= CALLS_MAX:
        raise Rejected(f"The request has {len(calls)} calls. Send 1 to {CALLS_MAX}.")
    if changes and key_of(http) and not all(map(attrgetter("key"), calls)):
        raise bad_request("An Idempotency-Key doesn't cover the commands of this batch. Give each its own `key`.")
    count_batch(http, len(calls))
    outcomes = await _CallBatch(routes, node, http, calls, changes=changes).run()
    partitioning, caller = node.partitioning, verified_caller(http)
    leads = [each is not None and each.leads for each in map(replica_of, node.partitions[: count_of(partitioning)])]
    if (called := CALLED_WORKERS.of(node.service)) and len(leads) == 1 and node.cluster.worker is not None:
        # A client then divides its calls by their keys, as if each of these workers led a partition.
        leads = [number == node.cluster.worker.number for number in called]
    elif (relief := relief_of(node.partitions)) is not None and relief.is_crowded:
        # A client that knows no leader balances its calls over all its URLs.
        leads = [False]
    # A map may name other tenants' keys. Without it, a client's calls are only forwarded more often.
    may_see = caller is None or (caller.may("read") and not caller.only)
    shown = partitioning if may_see and isinstance(partitioning, PartitionMap) else None
    response = json_response(CallOutcomes(outcomes, leads, shown))
    if header(http, b"connection") == WORKER and (worker := node.cluster.worker) is not None and worker.count > 1:
        response.raw_headers.append(worker_header(node.cluster.node_name, worker.number, worker.count))
    return response


class _CallBatch:
    """The calls of one request, and their outcomes by place."""

    def __init__(
        self, routes: _Routes, node: Node, http: HttpRequest, calls: Sequence[BatchedCall], *, changes: bool
    ) -> None:
        self._routes, self._node, self._http, self._calls, self._changes = routes, node, http, calls, changes
        self._caller = verified_caller(http)
        self._terms = terms_of(http, self._caller, changes=changes)
        self._outcomes: dict[int, CallOutcome] = {}
        self._has_any, self._has_all = asyncio.Event(), asyncio.Event()
        self._has_ended = False
        self._dispatches: list[Dispatch | ReadDispatch] = []
        self._answer_bytes = 0

    async def run(self) -> list[CallOutcome]:
        accepted = self._accepted()
        # Spans cost several times as much as a call, so a sampled batch has those of its first call only.
        traced = 1 if trace.get_current_span().is_recording() and not traces_all() else len(accepted)
        if accepted:
            self._submit(accepted[:traced])
        if others := accepted[traced:]:
            with trace.use_span(trace.INVALID_SPAN):
                self._submit(others)
        try:
            self._note_progress()
            backlogged = self._backlogged({call.partition for _, call in accepted})
            await self._has_any.wait()
            wait_s = min(_STRAGGLER_S, deadline_s_of(self._http) / 2)
            is_complete = self._has_all.is_set() or await is_set_within(self._has_all, wait_s)
            if not is_complete:
                # To withdraw a call that waits for room would cost it its place, and the partition a retry.
                pending = {call.partition for place, call in accepted if place not in self._outcomes}
                has_waited = bool(pending & backlogged or self._backlogged(pending))
                if has_waited or any(each.has_rerouted for each in self._dispatches):
                    is_complete = await is_set_within(self._has_all, deadline_s_of(self._http) / 2)
        finally:
            self._has_ended = True
            while self._dispatches:
                self._dispatches.pop().cancel()
        places = range(len(self._calls))
        for place in () if is_complete else places - self._outcomes.keys():
            self._fail(place, OutcomeUnknown("The call took longer than the others of its batch."))
        # Cancelled tasks refer to this object until the garbage collector runs.
        return [self._outcomes.pop(place) for place in places]

    def _backlogged(self, partitions: set[PartitionHandle]) -> set[PartitionHandle]:
        return {each for each in partitions if self._changes and is_backlogged(each, self._terms.priority)}

    def _accepted(self) -> list[tuple[int, RoutedCall]]:
        """Return the valid and permitted calls with their places. Decline the others."""
        unchanged = unchanged_paths([each for _, each in self._routes.values()], self._node.service.operations)
        caller, accepted = self._caller, []
        stamps = dict(each.partition(":")[::2] for each in self._http.headers.get(STAMP, "").split(","))
        for name in stamps.keys() & self._routes.keys():
            with suppress(RopewalkError):
                if self._routes[name][0].function.contracts.caller_of(stamps[name]) is None:
                    del stamps[name]
        for place, given in enumerate(self._calls):
            try:
                procedure, operation = self._routes[given.name]
                if operation.path in unchanged:
                    if given.run is not None:
                        procedure = procedure_of(procedure.function, trusted_run(given.run, caller))
                    call = pipeline.accept(procedure, caller, bytes(given.arguments), stamps.get(given.name, ""))
                    key = parse_key(given.key.encode()) if given.key else b""
                    accepted.append((place, pipeline.prepare(self._node, procedure, call, caller, self._terms, key)))
                    continue
            except BaseException:  # noqa: BLE001 - the call's own route finds the same fault, and reports it
                pass
            self._outcomes[place] = CallOutcome()
        return accepted

    def _submit(self, accepted: Sequence[tuple[int, RoutedCall]]) -> None:
        places, calls = zip(*accepted, strict=True)
        settle, clients = partial(self._settle, places), [CALLER.get()] * len(calls)
        self._dispatches.append(pipeline.submit(self._node, calls, self._terms, settle, start_task, clients=clients))

    def _settle(self, places: Sequence[int], outcomes: pipeline.Outcomes) -> None:
        for number, outcome in outcomes:
            if (place := places[number]) in self._outcomes or self._has_ended:
                continue
            if isinstance(outcome, Exception):
                self._fail(place, outcome)
                continue
            try:
                result, token = value_in(outcome[0] or KEY_REUSED), str(outcome[1])
                if not self._changes:
                    self._keep_answer(place, result, token)
                    continue
                if len(result) > _UNCOUNTED_BYTES:
                    self._hold(result)
                self._outcomes[place] = CallOutcome(msgspec.Raw(result), token)
            except Exception as error:  # noqa: BLE001 - it is this call's outcome
                self._fail(place, error)
        self._note_progress()

    def _keep_answer(self, place: int, answer: bytes, token: str) -> None:
        """Set a query's outcome. If the batch or its caller's budget is full, decline all that have none."""
        with suppress(RopewalkError):
            if len(answer) > _UNCOUNTED_BYTES:
                self._hold(answer)
            self._outcomes[place] = CallOutcome(msgspec.Raw(answer), token)
            self._answer_bytes += len(answer)
            if self._answer_bytes < _ANSWERS_BYTES:
                return
        self._outcomes = dict.fromkeys(range(len(self._calls)), CallOutcome()) | self._outcomes
        for dispatch in self._dispatches:
            dispatch.cancel()

    def _hold(self, result: bytes) -> None:
        # Twice, for its copy in the response.
        hold_bytes(self._http.scope, 2 * len(result), has_effect=self._changes)

    def _fail(self, place: int, error: Exception) -> None:
        operation, scope = self._routes[self._calls[place].name][1], self._http.scope
        alone = HttpRequest({**scope, "path": operation.path})
        response = scope[ERROR_RESPONSE](operation, alone, problem_of(error) if isinstance(error, Refuse) else error)
        self._outcomes[place] = CallOutcome(status=response.status_code, problem=msgspec.json.decode(response.body))

    def _note_progress(self) -> None:
        if self._outcomes:
            self._has_any.set()
        if len(self._outcomes) == len(self._calls):
            self._has_all.set()
