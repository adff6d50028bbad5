"""All that an app's code defines: tables, commands, queries, jobs, workflows, schedules and invariants."""

import json
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from ropewalk.app.definitions import TableDefinition, fields_of
from ropewalk.app.functions import Backend, Command, Function, Query
from ropewalk.app.jobs import Job, QueuedFunction
from ropewalk.core.codec import checksum

if TYPE_CHECKING:
    from ropewalk.app.workflows import Workflow
    from ropewalk.coordination.jobs.schedules import Schedule

JOB_BACKEND: Final[ContextVar[tuple["Registry", Backend | None] | None]] = ContextVar("ropewalk_job", default=None)
"""In a job that a node runs: its app's definitions, and the backend that reaches that node.

A workflow's function has no backend, since each replay would repeat its calls.
"""


class Registry:
    """An app's definitions by name. `dropped` names the tables and functions whose stored data may be deleted."""

    def __init__(self, dropped: Collection[str] = ()) -> None:
        self.tables: dict[str, TableDefinition] = {}
        self.commands: dict[str, Command[Any, Any]] = {}
        self.queries: dict[str, Query[Any, Any]] = {}
        self.jobs: dict[str, Job[Any, Any]] = {}
        self.workflows: dict[str, Workflow[Any, Any]] = {}
        self.schedules: dict[str, Schedule] = {}
        self.invariants: list[Callable[[], object]] = []
        self.dropped = frozenset(dropped)
        self._signatures: dict[str, str] = {}

    @property
    def queued(self) -> dict[str, QueuedFunction[Any, Any]]:
        """The jobs and workflows."""
        return {**self.jobs, **self.workflows}

    @property
    def functions(self) -> dict[str, Function[Any, Any]]:
        """The commands, queries, jobs and workflows."""
        return {**self.commands, **self.queries, **self.queued}

    @property
    def has_queue(self) -> bool:
        """True if the app needs a job queue."""
        return bool(self.jobs or self.workflows or self.schedules)

    @property
    def signatures(self) -> dict[str, str]:
        """A text for each command, `job:NAME` and `workflow:NAME` that changes when its parameters do."""
        if len(self._signatures) != len(self.commands) + len(self.jobs) + len(self.workflows):
            self._signatures = {name: _signature(command) for name, command in sorted(self.commands.items())}
            self._signatures |= {
                f"{each.noun}:{name}": _parameters(each) for name, each in sorted(self.queued.items())
            }
        return self._signatures


def _signature(command: Command[Any, Any]) -> str:
    parameters = command.signature.parameters.items()
    described = [(name, each.default is each.empty, command.codecs[name].json_schema) for name, each in parameters]
    return checksum(json.dumps(described, sort_keys=True, default=str).encode()).hex()


def _parameters(function: QueuedFunction[Any, Any]) -> str:
    """Return a function's parameters in the form of a table's fields, in which a compatible change shows."""
    fields: dict[str, str] = {}
    for name, parameter in function.signature.parameters.items():
        fields |= fields_of(function.codecs[name], name)
        fields[name] = fields.get(name, "") + " required" * (parameter.default is parameter.empty)
    return json.dumps(fields, sort_keys=True)
