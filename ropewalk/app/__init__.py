"""Apps: tables, and commands as plain functions. The leader runs each command once, and the log keeps its results.

the entrance       `application`, with `registry`, `jobs` and `workflows`; `embedded` and `testing` run an app
tables             `store`, `rows`, `transactions`
calls              `calls`, `execution`, and the `machine` that applies their results; `live` queries
background work    `background`, `frameworks`
serving            `serving`, `client`, `admin`
deploys            `preflight` checks one, `deploys` migrates rows, and `evolution` converts values
data in and out    `imports`, `exports`, `sql`; `link` and `following` for a team's PostgreSQL
partitions         `sharding`, `locking`, `partitions`, `cross_partition`; `resharding`, `split_control`
"""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.app.application import App
    from ropewalk.app.calls.functions import Command, Query
    from ropewalk.app.errors import AppUsageError, Refuse
    from ropewalk.app.evolution.chain import Migration
    from ropewalk.app.jobs import Job, JobRun
    from ropewalk.app.rows.encodings import Encoded
    from ropewalk.app.rows.stored import Stored
    from ropewalk.app.testing import AppTest
    from ropewalk.app.transactions.history import Version
    from ropewalk.app.transactions.tables import Index, Page, Rows, Table, UniqueIndex
    from ropewalk.app.workflows import Workflow, WorkflowRun
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "App",
    "AppTest",
    "AppUsageError",
    "Command",
    "Encoded",
    "Index",
    "Job",
    "JobRun",
    "Migration",
    "Page",
    "Query",
    "Refuse",
    "Rows",
    "Stored",
    "Table",
    "UniqueIndex",
    "Version",
    "Workflow",
    "WorkflowRun",
]
