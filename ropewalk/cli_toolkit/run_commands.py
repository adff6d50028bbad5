"""Shared parts of `ropewalk saga` and `ropewalk workflow`: both list runs, and let operators act on them.

Checked by: tests/coordination/sagas/test_cli.py, tests/coordination/workflows/test_cli.py
"""

import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, NotRequired, TypedDict
from urllib.parse import quote

import click
import msgspec

from ropewalk.cli_toolkit.client import Json, client_options, default_limit_option, open_command_client
from ropewalk.cli_toolkit.options import actor_options
from ropewalk.cli_toolkit.tables import moment, print_rows


class Summary(TypedDict):
    """A saga or workflow run, as the API returns it. `stuck_ns`, when it got stuck, is only in lists."""

    id: str
    changed_ns: int
    stuck_ns: NotRequired[int | None]
    retrying_step: NotRequired[str]
    stuck: str
    why: str


class Runs(NamedTuple):
    """Settings of the saga or workflow commands: HTTP path, table columns, and where actions are logged."""

    path: str
    titles: Mapping[str, str]
    where: str
    stored_id: Callable[[str], str] = str
    """Returns a run's id for the text that an operator has given."""

    def at(self, id_: str) -> str:
        """Return the URL path of a run. Its id may contain any character except `/`."""
        return f"{self.path}/{quote(self.stored_id(id_), safe='')}"

    def print_list(self, *, state: str | None, limit: int, url: str, as_json: bool) -> None:
        """Print runs in the order of their ids."""
        with open_command_client(url) as client:
            rows = list(client.items(self.path, Summary, count_max=limit, state=state))
        self.print_rows(rows, as_json=as_json)

    def list_command(self, group: click.Group, noun: str, states: Iterable[str]) -> click.Command:
        """Add and return the command `list`. `noun` is the plural that its help uses for runs."""

        @group.command("list", help=f"List {noun} in the order of their ids.")
        @click.option("--state", type=click.Choice([*map(str, states)]), help=f"Show only {noun} in this state.")
        @default_limit_option
        @client_options
        def list_(*, state: str | None, limit: int, url: str, as_json: bool) -> None:
            self.print_list(state=state, limit=limit, url=url, as_json=as_json)

        return list_

    def act(self, id_: str, name: str, body: Json, *, url: str, as_json: bool) -> None:
        """Apply an operator's action to a run, and print the run's new state."""
        with open_command_client(url) as client:
            summary = client.post(f"{self.at(id_)}/{name}", body, Summary, key=secrets.token_hex(16))
        self.print_rows([summary], as_json=as_json)

    def action(self, group: click.Group, name: str, told: str) -> click.Command:
        """Add and return a command that applies the action `name` to a run, with `told` as its help text."""

        @group.command(name, help=told)
        @click.argument("id_", metavar="ID")
        @actor_options(self.where)
        @client_options
        def command(*, id_: str, who: str, why: str, url: str, as_json: bool) -> None:
            self.act(id_, name, {"who": who, "why": why}, url=url, as_json=as_json)

        return command

    def print_rows(self, rows: Sequence[Summary], *, as_json: bool) -> None:
        """Print runs as a table, or as JSON lines."""
        print_rows(self.titles, rows, as_json=as_json, shown=_shown)


def _shown(run: Summary) -> Json:
    step = run.get("retrying_step")
    because = f"{step} is retrying" if step else run["stuck"] or run["why"]
    return {**run, "since": moment(run.get("stuck_ns") or run["changed_ns"]), "because": because}


def value_of(text: str) -> object:
    """Parse text as JSON, or return it unchanged if it is not valid JSON."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def text_of(value: object) -> str:
    """Format a value for a table cell. None becomes an empty string."""
    return "" if value is None else str(value)
