"""Constraints on a running node: in repairs, live queries, histories, imports and mirrors."""

import asyncio
import os
from contextlib import aclosing

import pytest

from ropewalk import Refuse
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.node.admin.repair_calls import send_repair
from ropewalk.app.node.admin.table_views import row_history
from ropewalk.app.state_machine.execution.repairs import Repair
from tests.app.data_tools.sql.conftest import Target
from tests.app.data_tools.test_export import run
from tests.app.database.constraints.forum import release
from tests.cli.running import running


async def wait_for(query, argument, expected):
    async with asyncio.timeout(120), aclosing(query.watch(argument)) as results:
        while await anext(results) != expected:
            pass


@pytest.mark.parametrize("partitions", [1, 3])
def test_repairs_obey_constraints_and_live_queries_and_histories_show_their_deletions(partitions):
    code = release()

    async def repair(node, table, key, row=None):
        change = Repair(table, key := encode_key(key), (await row_history(node, table, key)).etag, "me", "why", row)
        await send_repair(node, change, request_id=os.urandom(16), caller=None)

    async def main():
        async with code.app.open("memory:", partitions=partitions) as node, asyncio.timeout(120):
            for name in "ann", "bob":
                await code.join.call(name)
            for id_ in range(3):
                await code.write.call(0, id_, "ann", ["a"])
            await code.edit.call(0, 1, "bob", "b")
            row = '{"id": 0, "author": "%s", "editor": null, "parent": null, "tags": ["a"], "until": %s}'
            with pytest.raises(Refuse, match="missing User"):
                await repair(node, "Post", 0, row % ("cy", "null"))
            with pytest.raises(Refuse, match="still refers"):
                await repair(node, "User", "bob")
            async with aclosing(code.tagged.watch("a")) as results:
                assert await anext(results) == [0, 1, 2]
                await repair(node, "Post", 0, row % ("ann", '"2020-01-01T00:00:00Z"'))
                assert await anext(results) == [1, 2]
                await repair(node, "User", "ann")
                assert await anext(results) == []
            assert await code.changes.call(0) == ["ropewalk.expire", "ropewalk.repair", "write"]
            assert await code.changes.call(2) == ["ropewalk.repair", "write"]

    asyncio.run(main())


def test_an_import_refuses_dangling_rows_and_a_mirror_follows_cascades_and_expiry(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    code, target, file = release(), Target(tmp_path / "mirror.db"), tmp_path / "posts.jsonl"
    line = '{"home": 0, "id": %d, "author": "%s", "tags": ["a"]}\n'
    file.write_text("".join(line % each for each in enumerate(["ann", "cy", "bob", "ann"])))

    def mirrored():
        assert run("mirror", "--once", "--url", server.url, "--to", target.url).exit_code == 0
        return [id_ for (id_,) in target("SELECT id FROM Post ORDER BY 1")]

    words = "tests.app.database.constraints.forum:APP", "--engine", f"sqlite:{tmp_path / 'data'}", "--partitions", "3"
    with running("serve", *words) as server, code.app.connect(server.url):
        for name in "ann", "bob":
            code.join.call_sync(name)
        assert "missing User" in run("import", "write", file, "--url", server.url).output
        assert mirrored() == [0, 2, 3]
        code.leave.call_sync(0, "bob")
        code.move.call_sync(0, 3, 0, 20)
        asyncio.run(wait_for(code.tagged, "a", [0]))
        # Queries hide an expired row before its timer has deleted it.
        assert any(mirrored() == [0] for _ in range(200))
