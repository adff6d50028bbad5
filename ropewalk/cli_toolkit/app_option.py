"""`--app`, for commands that call an app's own routes. A node with several apps has those below each app's name.

Checked by: tests/cli/test_app_option.py
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from urllib.parse import quote

import click

from ropewalk.cli_toolkit.client import NotDone, Refusal, json_with, open_command_client


def add_app_option(*commands: click.Command) -> None:
    """Add the option to finished commands that take a `url`."""
    for command in commands:
        if command.callback is not None:
            command.params.append(click.Option(["--app"], metavar="NAME", help="Which app, if several run together."))
            command.callback = partial(_run, command.callback)


def _run(callback: Callable[..., object], /, *, app: str | None, url: str, **given: object) -> object:
    if app is not None and _service_at(url) != app:
        url = f"{url.rstrip('/')}/{quote(app, safe='')}"
    return callback(url=url, **given)


def _service_at(url: str) -> object:
    with open_command_client(url) as client, suppress(NotDone, Refusal):
        return client.get("/health", json_with(service=str))["service"]
    return None
