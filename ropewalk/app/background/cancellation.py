"""Finds the runs that `App.cancel` names with a text that has the form of a job's or workflow run's id.

A key such as `order:7` has that form too. It can't be refused, since it may be the id of a job whose function has
been removed. So it cancels the runs with that key as well.

Checked by: tests/app/test_answers.py
"""

import re
from typing import Final

from ropewalk.app.calls.functions import Options
from ropewalk.app.jobs import cancel_job
from ropewalk.app.registry import Registry
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.inbox import keep_cancellation
from ropewalk.app.transactions.relays import issued_by
from ropewalk.app.transactions.transaction import Transaction
from ropewalk.app.workflows import cancel_run

_GENERATED: Final = re.compile(r"\w+:[0-9a-f]{32}")


def cancel_runs(app: str, code: Registry, transaction: Transaction, text: str) -> None:
    """Cancel the run with this id, and those of which it may be the key."""
    functions, view = code.queued, transaction.view
    if code.is_run_id(text):
        # Another function may well use a run's id as its key, and must be spared.
        name = text.partition(":")[0]
        functions = {name: functions[name]} if name in functions and not _GENERATED.fullmatch(text) else {}
    elif app == transaction.place.service and (view is None or not view.is_partition_local):
        for name in code.commands:
            queue.cancel_by_key(transaction, name, text)
        if code.colocated.keys() - {app}:
            keep_cancellation(transaction, "", text, issued_by(transaction))
    for id_ in text, *(each.id_for(Options(key=text)) for each in functions.values()):
        (cancel_run if code.is_workflow_run(id_) else cancel_job)(app, transaction, id_)
