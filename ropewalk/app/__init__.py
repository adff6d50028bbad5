"""Apps: tables, and commands as plain functions. The leader runs a command, and the log keeps its results.

A command takes effect once, but its function may run several times.

Begin with `application`. It, `definitions`, `testing`, `assembly` and `embedding` are the entry points. Below them
are five layers, and `errors`. Imports point down, which a contract in pyproject.toml checks.

data_tools       move data in and out, and show it
node             does the I/O around the state machine
state_machine    runs commands, and applies their records
callables        turns Python functions into commands, queries, jobs and workflows
database         stores, validates and converts rows
"""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.app.application import App
    from ropewalk.app.callables.calls.functions import Command, Query
    from ropewalk.app.callables.event_kinds import EventKind
    from ropewalk.app.callables.jobs import Job, JobRun
    from ropewalk.app.callables.streams import StreamItem
    from ropewalk.app.callables.workflows import Workflow, WorkflowRun
    from ropewalk.app.database.evolution.chain import Migration
    from ropewalk.app.database.rows.arguments.stored import Stored
    from ropewalk.app.database.rows.serialization.encodings import Encoded
    from ropewalk.app.database.transactions.history import Version
    from ropewalk.app.database.transactions.hits import Hit
    from ropewalk.app.database.transactions.range_totals import GroupTotal
    from ropewalk.app.database.transactions.ranked_indexes import RankedIndex, VectorIndex
    from ropewalk.app.database.transactions.tables import Index, Page, Rows, Table, UniqueIndex
    from ropewalk.app.database.transactions.word_indexes import WordIndex
    from ropewalk.app.errors import AppUsageError, Refuse
    from ropewalk.app.testing import AppTest
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "App",
    "AppTest",
    "AppUsageError",
    "Command",
    "Encoded",
    "EventKind",
    "GroupTotal",
    "Hit",
    "Index",
    "Job",
    "JobRun",
    "Migration",
    "Page",
    "Query",
    "RankedIndex",
    "Refuse",
    "Rows",
    "Stored",
    "StreamItem",
    "Table",
    "UniqueIndex",
    "VectorIndex",
    "Version",
    "WordIndex",
    "Workflow",
    "WorkflowRun",
]
