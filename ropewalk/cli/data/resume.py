"""`ropewalk resume`: ends the hold on restored or copied data, through a node or in its engine.

Checked by: tests/startup/test_copies.py, tests/cli/test_replaced_data.py
"""

import asyncio
from contextlib import AsyncExitStack

import click
from click.core import ParameterSource

from ropewalk.cli_toolkit.client import client_options, json_with, open_command_client, print_result
from ropewalk.cli_toolkit.terminal import reporting
from ropewalk.errors import Rejected
from ropewalk.net.urls import without_password
from ropewalk.storage.local.identity import FolderRegister, IdentityRegister, register_of, resume_all
from ropewalk.storage.local.sqlite import partitions_in
from ropewalk.storage.urls import folder_of, open_engine


@click.command()
@click.option("--engine", help="In place of --url: the data's engine, if no node runs or none has a port.")
@click.option("--force", is_flag=True, help="Resume even if the original still writes to the same archive.")
@client_options
def resume(*, engine: str | None, force: bool, url: str, as_json: bool) -> None:
    """Let restored or copied data take the original's place.

    Its jobs, workflows, timers, webhooks, Kafka topics, archive, link and mirror start, on all nodes. Stop the
    original first. If both have the same archive, the command waits five seconds for a sign of the original, and
    refuses if one comes. Afterwards the original no longer starts with that archive. With --force, its nodes exit.

    Queues and webhooks that `restore --paused` has stopped stay so.
    """
    if engine is None:
        with open_command_client(url) as client:
            body = {"force": True} if force else {}
            was_held = client.post("/cluster/resume", body, json_with(was_held=bool))["was_held"]
        outcome = "The data is resumed, and its background work runs."
    elif click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE:
        raise click.UsageError("Use either --url or --engine.")
    else:
        with reporting():
            was_held = asyncio.run(_resume_in(engine, force=force))
        outcome = "The data is resumed. Its background work runs as soon as a node does."
        if not force:
            outcome += " It stays held if the original still writes to that node's archive."
    print_result({"was_held": was_held}, outcome if was_held else "The data was not held.", as_json=as_json)


async def _resume_in(url: str, *, force: bool) -> bool:
    async with AsyncExitStack() as stack:
        register: IdentityRegister | None
        if url.startswith("sqlite:") and (folder := folder_of(url)) is not None:
            register = FolderRegister(folder) if partitions_in(folder) else None
        else:
            engine = open_engine(url)
            stack.push_async_callback(engine.close)
            register = register_of(engine)
        if register is None:
            raise Rejected(f"{without_password(url)} has no data to resume. Check the engine's URL.")
        return await resume_all(register, force=force)
