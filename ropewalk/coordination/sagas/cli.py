"""`ropewalk saga`: commands to inspect a running service's sagas and to recover stuck ones.

Checked by: tests/coordination/sagas/test_cli.py
"""

from typing import Final

import click

from ropewalk.cli_toolkit.client import (
    CommandClient,
    client_options,
    json_of,
    limit_option,
    print_json,
    with_client,
)
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.options import actor_options, signed
from ropewalk.cli_toolkit.run_commands import Runs, text_of, value_of
from ropewalk.cli_toolkit.tables import moment, print_rows, print_table
from ropewalk.cli_toolkit.terminal import say
from ropewalk.coordination.sagas.messages import TaskView, View
from ropewalk.coordination.sagas.state import State

_SAGA_TITLES: Final = {
    "id": "id", "saga": "saga", "state": "state", "waits_for": "waits for", "since": "since", "because": "because",
}  # fmt: skip
_STEP_TITLES: Final = {"name": "step", "state": "state", "tries": "tries", "reply": "reply", "why": "why"}
_TASK_TITLES: Final = {"id": "saga", "step": "step", "kind": "kind", "data": "data", "tries": "tries"}
_HISTORY_TITLES: Final = {"time": "time", "step": "step", "what": "what", "detail": "detail", "who": "who"}
_SAGAS: Final = Runs("/sagas", _SAGA_TITLES, "the saga's history")


_signed: Final = signed(_SAGAS.where)
operating: Final = actor_options(_SAGAS.where)

saga = Group("saga", help="Show the sagas of a service, and act on stuck ones.")
list_ = _SAGAS.list_command(saga, "sagas", State)


@saga.command()
@click.argument("id_", metavar="ID")
@with_client
def show(client: CommandClient, *, id_: str, as_json: bool) -> None:
    """Show a saga's steps and history."""
    view = client.get(_SAGAS.at(id_), json_of(View))
    if as_json:
        print_json(view)
        return
    _SAGAS.print_rows([view["summary"]], as_json=False)
    say()
    print_table(_STEP_TITLES, [{**step, "reply": text_of(step["reply"])} for step in view["steps"]])
    say()
    print_table(_HISTORY_TITLES, [{**each, "time": moment(each["time_ns"])} for each in view["history"]])


retry = _SAGAS.action(saga, "retry", "Retry the step at which a saga is stuck.")
compensate = _SAGAS.action(saga, "compensate", "Undo all steps of a saga, running or completed.")


@saga.command()
@click.argument("id_", metavar="ID")
@click.argument("step")
@operating
@client_options
def resolve(*, id_: str, step: str, who: str, why: str, url: str, as_json: bool) -> None:
    """Mark a step as undone, after you undid it by hand."""
    _SAGAS.act(id_, "resolve", {"step": step, "who": who, "why": why}, url=url, as_json=as_json)


@saga.command()
@click.option("--kind", help="Show only tasks of this kind.")
@limit_option("Show the tasks of at most this many sagas.")
@with_client
def tasks(client: CommandClient, *, kind: str | None, limit: int, as_json: bool) -> None:
    """List the tasks that wait for an answer."""
    rows = client.items("/saga-tasks", json_of(TaskView), count_max=limit, kind=kind)
    print_rows(_TASK_TITLES, rows, as_json=as_json, shown=lambda row: {**row, "data": text_of(row["data"])})


@saga.command()
@click.argument("id_", metavar="ID")
@click.argument("step")
@click.argument("reply")
@click.option(
    "--tries",
    type=click.IntRange(1),
    help="Answer only if this is the current try. `ropewalk saga tasks` shows its number.",
)
@_signed
@client_options
def answer(*, id_: str, step: str, reply: str, tries: int | None, who: str, url: str, as_json: bool) -> None:
    """Answer a task that a saga waits for.

    `ropewalk saga tasks` shows its ID and STEP. REPLY is the result, in JSON; anything else is taken as text.
    """
    body = {"step": step, "reply": value_of(reply), "tries": tries or 0, "who": who}
    _SAGAS.act(id_, "answer", body, url=url, as_json=as_json)
