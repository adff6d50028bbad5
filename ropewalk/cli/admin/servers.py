"""`ropewalk remove-server`: removes a stopped NATS server from its cluster.

Checked by: tests/storage/nats/test_capacity.py
"""

import asyncio
from tempfile import TemporaryDirectory
from urllib.parse import quote

import click

from ropewalk.cli_toolkit.client import print_result
from ropewalk.storage.nats.engine import open_nats


@click.command("remove-server")
@click.argument("name")
@click.option(
    "--nats",
    "url",
    required=True,
    envvar="ROPEWALK_NATS_SYSTEM",
    show_envvar=True,
    metavar="URL",
    help="A running server, with a user of the system account: nats://USER:PASSWORD@HOST.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def remove_server(*, name: str, url: str, as_json: bool) -> None:
    """Make a NATS cluster forget the stopped server NAME. Its copies of logs are made anew on the other servers.

    NAME may also be the peer ID that `ropewalk status` shows for a server whose name NATS has forgotten.
    """

    async def remove(folder: str) -> int:
        # It appends to no log, so the servers' syncing needs no check.
        unchecked = "" if "monitor=" in url else "&monitor=off"
        engine = open_nats(f"{url}{'&' if '?' in url else '?'}folder={quote(folder)}{unchecked}")
        try:
            return await engine.remove_server(name)
        finally:
            await engine.close()

    with TemporaryDirectory() as folder:
        left = asyncio.run(remove(folder))
    print_result({"removed": name, "servers": left}, f"{name} is removed. NATS has {left} servers.", as_json=as_json)
