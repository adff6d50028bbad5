"""Event handlers: the internal commands that `App.subscribe` defines, and the call that an event becomes.

Checked by: tests/app/test_connected.py, test_stored_results.py
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

import msgspec

from ropewalk.app.calls.arguments import Arguments
from ropewalk.app.calls.functions import Command
from ropewalk.app.errors import AppUsageError, line_of
from ropewalk.app.rows.codecs import to_json
from ropewalk.app.sharding.routing import hinted_rule
from ropewalk.app.transactions.inbox import InboxEntry
from ropewalk.app.transactions.queue import moment_of
from ropewalk.app.transactions.row_copies import UPGRADES, AppTables, RowCopies
from ropewalk.app.transactions.seeds import time_of, with_time
from ropewalk.app.transactions.transaction import Transaction
from ropewalk.core.codec import checksum
from ropewalk.core.signatures import signature_of
from ropewalk.events.messages import ReceivedEvent

_ATTRIBUTES: Final = ("kind", "time", "trace")


class EventSource(msgspec.Struct, frozen=True):
    """An app or service with the options of `App.subscribe`. Without `at`, it runs on the same nodes."""

    name: str
    at: str | Sequence[str]
    after: Mapping[str, int]
    accept_missed: bool


def check_handler(function: Callable[..., Any]) -> None:
    """Raise AppUsageError unless an event can supply a function's parameters."""
    parameters = signature_of(function).parameters
    named = {name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY}
    if len(parameters) - len(named) not in (1, 2) or not named.issubset(_ATTRIBUTES):
        mistake = "A handler takes the event's subject, and optionally its data. After `*` it may take"
        raise AppUsageError(f"{mistake} `kind`, `time` and `trace`.", where=line_of(function))


@lru_cache(256)
def source_rows(handler: Command[Any, Any], source: AppTables) -> RowCopies:
    """Return the places at which a handler's arguments have rows of its source's tables."""
    return Arguments(handler.name, handler.signature, handler.codecs, source).rows


def message_for(
    handler: Command[Any, Any], event: ReceivedEvent, trace: Mapping[str, str], source: AppTables | None = None
) -> bytes:
    """Return the inbox message that runs a handler. Arguments that don't fit make a dead letter only then."""
    parameters = handler.signature.parameters
    positional = [name for name, each in parameters.items() if each.kind is not each.KEYWORD_ONLY]
    attributes = zip(_ATTRIBUTES, (event.kind, moment_of(event.time_ns), trace), strict=True)
    values: dict[str, object] = {name: value for name, value in attributes if name in parameters}
    values |= zip(positional, (event.subject, event.data), strict=False)
    rule = hinted_rule(positional[0], handler.codecs[positional[0]], None)
    if rule.kind == "int":
        with suppress(ValueError):
            values[positional[0]] = int(event.subject)
    arguments = to_json(values)
    if source is not None:
        arguments = source_rows(handler, source).renamed(arguments)
    seed = with_time(checksum(to_json((event.log, event.number, event.time_ns))), event.time_ns)
    return InboxEntry(handler.name, msgspec.Raw(arguments), rule.key_of(arguments), seed=seed).encoded()


def run_handler(
    handler: Command[Any, Any], source: AppTables, arrived_ns: int, transaction: Transaction, json: bytes, _: bool
) -> bytes:
    """Run a handler, after the migrations that its event has missed since it arrived, as a dead letter may have."""
    if (rows := source_rows(handler, source)).tables and UPGRADES.encode() not in json:
        # The event's own time counts too, since the source's clock may be ahead.
        missed = rows.upgrades_since(max(arrived_ns, time_of(transaction.seed)), until_ns=transaction.time_ns)
        schemas = source.stored_schemas.values()
        if missed and any(report.partitions > len(schemas) for each in schemas for report in each.reports.values()):
            # A partition on another node may have begun the upgrade before it published the event.
            missed = {}
        json = rows.caught_up(json, missed, handler.arguments_in)
    return handler.run(transaction, json, True)
