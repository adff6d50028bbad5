"""The smallest use of a mirror, without a server, for `make quick`."""

import asyncio
from contextlib import closing, nullcontext
from decimal import Decimal

import pytest

from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.runtime.backups.backup import open_step_or_backup
from tests.app.data_tools.sql.billing import APP


@pytest.mark.quick
def test_a_mirror_copies_rows_and_then_follows_changes(file):
    async def read(node, step):
        async with open_step_or_backup(node, step) as backup:
            return iter([bytes(piece) async for piece in backup.pieces()])

    def mirrored(node, loop):
        def download(step):
            return nullcontext(asyncio.run_coroutine_threadsafe(read(node, step), loop).result())

        with file.open() as target, closing(ChangeReader(download, "the app")) as reader:
            mirror = SqlMirror(reader, target)
            assert any(mirror.advance() for _ in range(10))
        return dict(file("SELECT account, amount FROM Entry WHERE number > 0"))

    async def scenario():
        loop, commands = asyncio.get_running_loop(), APP.code.commands
        async with APP.open("memory:") as node:
            await commands["book"].call("a", 1, Decimal(5))
            assert await asyncio.to_thread(mirrored, node, loop) == {"a": 5}
            await commands["book"].call("e", 1, Decimal(7))
            await commands["cancel"].call("a", 1)
            assert await asyncio.to_thread(mirrored, node, loop) == {"e": 7}

    asyncio.run(scenario())
