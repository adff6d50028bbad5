"""The number of partitions is a setting for new data, and stored data knows its own."""

import asyncio
from dataclasses import dataclass

import pytest

from ropewalk import App, open_node
from ropewalk.errors import Rejected
from ropewalk.storage.local.shared_memory import SharedMemory


@dataclass
class Visit:
    id: str
    count: int = 0


def visits():
    app = App("visits")
    table = app.table(Visit)

    @app.command
    def visit(id: str) -> int:
        table.put(Visit(id, table[id].count + 1 if id in table else 1))
        return table[id].count

    return app, visit


app, visit = visits()


def test_a_folder_knows_its_number_in_each_process_and_refuses_another(tmp_path):
    async def main():
        engine, (second, visit_second) = f"sqlite:{tmp_path}", visits()
        async with app.open(engine, partitions=4), second.open(engine) as follower:
            assert len(follower.partitions) == 4
            assert [await visit_second.call(each) for each in "abcdef"] == [1] * 6
            with pytest.raises(Rejected, match=r"has 4 partitions.*ropewalk split"):
                await visits()[0].open(engine, partitions=2).__aenter__()
        for other in (1, 8):
            with pytest.raises(Rejected, match=r"has 4 partitions.*ropewalk split"):
                await app.open(engine, partitions=other).__aenter__()
        async with app.open(engine) as node:
            assert len(node.partitions) == 4
            assert [await visit.call(each) for each in "abcdef"] == [2] * 6

    asyncio.run(main())


@pytest.mark.parametrize("has_roster", [True, False])
def test_a_joining_node_takes_the_number_of_its_cluster(has_roster):
    async def main():
        shared = SharedMemory()
        async with open_node(app.service(partitions=3), shared.engine()):
            if not has_roster:
                shared.roster.clear()
            async with open_node(app.service(), shared.engine()) as joined:
                assert len(joined.partitions) == 3

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [0, -1, 10**6, "4", 2.0, True])
def test_an_invalid_number_is_refused(partitions):
    with pytest.raises(Rejected, match="Use 1 to"):
        app.service(partitions=partitions)
    with pytest.raises(Rejected, match="Use 1 to"):
        app.test(partitions=partitions).__enter__()
