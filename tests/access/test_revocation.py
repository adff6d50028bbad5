"""A revocation reaches every node, and a node that can't confirm its keys lets nobody in."""

import asyncio

import pytest
from starlette.responses import StreamingResponse

from ropewalk import App
from ropewalk.access import open_guarded_nodes
from ropewalk.access.key_directory import KeyDirectory
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.requests import DEADLINE
from ropewalk.runtime.service.operations import Operation
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access.secured import access_folder, problem, secured
from tests.runtime.served import counters, with_operations
from tests.support.waiting import Wait, until


async def endless(_: object, __: object) -> StreamingResponse:
    async def events():
        yield b"data: 1\n\n"
        await asyncio.Event().wait()

    return StreamingResponse(events(), media_type="text/event-stream")


STREAMING = with_operations(counters(), Operation(method="GET", path="/stream", summary="", handler=endless))


def test_a_revocation_at_one_node_ends_the_streams_and_long_polls_at_another(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(60),
            secured(STREAMING, tmp_path, shared.engine()) as one,
            secured(STREAMING, tmp_path, shared.engine()) as other,
            asyncio.TaskGroup() as tasks,
        ):
            ada = await one.key("ada", "client")
            polling = tasks.create_task(other.http.get("/events/0?wait_s=50", headers=ada))
            async with other.http.stream("GET", "/stream", headers=ada) as stream:
                await until(lambda: len(other.node.guard.open_requests) >= 2)
                await one.http.post("/access/callers/key:ada/revoke", headers=one.admin)
                assert await stream.aread() == b"data: 1\n\n"
            assert problem(await polling) == (401, "bad_credential")
            assert problem(await other.http.get("/state/a", headers=ada)) == (401, "bad_credential")

    asyncio.run(main())


def test_a_node_with_the_folder_of_another_cluster_does_not_start(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with secured(counters(), tmp_path / "ours", shared.engine()):
            with pytest.raises(Rejected, match=r"different data\.key"):
                await secured(counters(), tmp_path / "other", shared.engine()).__aenter__()

    asyncio.run(main())


def test_a_node_without_access_control_starts_only_when_no_node_with_it_runs(tmp_path) -> None:
    async def start_open(shared: SharedMemory) -> None:
        async with open_guarded_nodes([counters()], shared.engine(), access=None, check=False):
            pass

    async def main() -> None:
        shared = SharedMemory()
        async with secured(counters(), tmp_path, shared.engine()):
            with pytest.raises(Rejected, match="Add --access FOLDER"):
                await start_open(shared)
        await start_open(shared)

    asyncio.run(main())


@pytest.mark.anyio
async def test_an_embedded_app_without_access_control_cannot_join(tmp_path) -> None:
    shared = SharedMemory()
    async with App("shop").open(shared.engine(), access=access_folder(tmp_path / "acc") / "node"):
        for options in {}, {"no_access": True}:
            with pytest.raises(Rejected, match="Another running node of this cluster has access control"):
                await App("shop").open(shared.engine(), **options).__aenter__()


def test_a_refused_node_has_opened_no_log(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        engine, opened = shared.engine(), []
        engine.open = lambda *place: opened.append(place)
        async with secured(counters(), tmp_path, shared.engine()):
            with pytest.raises(Rejected, match="Add --access FOLDER"):
                await open_guarded_nodes([counters()], engine, access=None, check=False).__aenter__()
        assert opened == []

    asyncio.run(main())


def test_a_node_without_access_control_warns_while_a_later_node_has_it(tmp_path) -> None:
    access = access_folder(tmp_path / "acc") / "node"

    async def main() -> None:
        shared, options = SharedMemory(), {"check": False, "clock_ns": virtual_loop().now_ns}
        async with open_guarded_nodes([counters()], shared.engine(), access=None, **options) as nodes:

            def warns() -> bool:
                return any("admits everybody" in each for each in nodes["counters"].cluster.warnings)

            assert not warns()
            async with asyncio.timeout(60):
                async with open_guarded_nodes([counters()], shared.engine(), access=access, **options):
                    await until(warns)
                await until(lambda: not warns())

    run_virtual(main())


class Unreachable:
    """A key store that the node is cut off from."""

    @property
    def partitions(self) -> None:
        raise NotAccepted("No leader.")

    async def ask(self, *_: object, **__: object) -> None:
        raise NotAccepted("No leader.")


def test_a_node_that_cannot_confirm_its_keys_admits_only_the_admin_and_public_routes(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site, asyncio.timeout(60):
            ada = await site.key("ada", "client")
            assert (await site.http.get("/state/a", headers=ada)).status_code == 200
            directory: KeyDirectory = site.node.guard._directory
            store, directory.store = directory.store, Unreachable()
            await until(lambda: not directory.is_confirmed)
            response = await site.http.get("/state/a", headers={**ada, DEADLINE: "0.1"})
            assert problem(response) == (503, "access_unknown")
            assert problem(await site.http.get("/access/me", headers=ada)) == (503, "access_unknown")
            assert (await site.http.get("/docs", headers=ada)).status_code == 200
            assert "can't confirm" in (await site.http.get("/health", headers=site.admin)).json()["warnings"][0]
            directory.store = store
            wait = Wait()
            while (await site.http.get("/state/a", headers=ada)).status_code != 200:
                await wait.pause()

    asyncio.run(main())
