"""`ropewalk check`: the production checklist, on a running server.

Checked by: tests/cli/test_check.py
"""

from collections.abc import Sequence
from typing import Any, Final

import click

from ropewalk.cli_toolkit.client import CommandClient, WrongService, json_with, print_json, with_client
from ropewalk.cli_toolkit.terminal import say

_RISKS: Final = json_with(risks=[json_with(id=str, problem=str, danger=str, remedy=str, nodes=[str])], nodes=[str])

_EDGE_NODE: Final = {
    "id": "unchecked",
    "problem": "Nothing was checked: this server can't report its settings. It may be an edge node.",
    "danger": "It may have any problem of the production checklist.",
    "remedy": "Give the URL of a node that has the data.",
    "nodes": [],
}


@click.command()
@click.option(
    "--ignore", "ignored", metavar="ID", multiple=True, help="Accept the findings with this id. May be repeated."
)
@with_client
def check(client: CommandClient, *, ignored: Sequence[str], as_json: bool) -> None:
    """Check that a running server is set up for production, and exit with 1 if it is not.

    It examines every node's engine, access control, archive and liveness timeout, and the declarations of its apps.
    Each finding has an id, its danger and its remedy. Under access control, it needs the role admin.

    It exits with 69 if no service answers, 75 if the service can't answer now, and 77 if the credential is refused.
    Separate job workers and edge nodes are not checked.

    For failures that are happening now, use `ropewalk status --check`.
    """
    report = _report(client)
    findings = [each for each in report["risks"] if each["id"] not in ignored]
    for finding in findings:
        if as_json:
            print_json(finding)
        else:
            _print(finding, checked=report["nodes"])
    if not as_json:
        ignored_count = len(report["risks"]) - len(findings)
        say(f"Findings: {len(findings)}. Ignored: {ignored_count}. Nodes checked: {len(report['nodes'])}.")
    if findings:
        raise click.exceptions.Exit(1)


def _report(client: CommandClient) -> dict[str, Any]:
    try:
        return client.get("/cluster/risks", _RISKS)
    except WrongService:
        # This raises if the URL itself is wrong.
        client.health(dict[str, Any])
        return {"risks": [_EDGE_NODE], "nodes": []}


def _print(finding: dict[str, Any], *, checked: Sequence[str]) -> None:
    say(f"{finding['id']}: {finding['problem']}")
    if finding["nodes"] != checked:
        say(f"  Nodes:  {', '.join(finding['nodes'])}")
    say(f"  Danger: {finding['danger']}")
    say(f"  Remedy: {finding['remedy']}")
    say()
