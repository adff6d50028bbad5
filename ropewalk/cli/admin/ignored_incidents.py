"""`status --check --ignore refused_step:STEP`, for a step whose refusals need no operator.

A node's warning only counts incidents, so the command reads their list.

Checked by: tests/cli/test_status_check.py
"""

from collections.abc import Collection, Sequence
from typing import Final

import click

from ropewalk.cli_toolkit.app_option import url_of_app
from ropewalk.cli_toolkit.client import json_with, open_command_client

_KIND: Final = "refused_step"


def ignored_steps(ignored: Sequence[str]) -> set[str]:
    """Return the steps that the values of `--ignore` name."""
    steps = {each.partition(":")[2] for each in ignored if each.startswith(f"{_KIND}:")}
    if "" in steps:
        raise click.BadParameter(f"Name a step, as in {_KIND}:reserve.", param_hint="--ignore")
    return steps


def are_only_refusals(url: str, log: str, steps: Collection[str]) -> bool:
    """Return True if all incidents of the service with this workflow log are refusals of these steps."""
    # Imported here, so that a plain `status` starts quickly.
    from ropewalk.coordination.workflows.messages import function_of

    service = log.rpartition("/")[0].removesuffix("-workflows")
    with open_command_client(url_of_app(url, service)) as client:
        for incident in client.items("/workflow-incidents", json_with(id=str, kind=str, step=str)):
            if incident["kind"] != _KIND or function_of(incident["step"]) not in steps:
                return False
    return True
