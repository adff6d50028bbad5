"""Known keys work while the key store is slow or elects a leader, and revoked ones don't."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ropewalk import open_engine
from ropewalk.access import open_guarded_nodes
from ropewalk.access.key_store import Revoke
from ropewalk.access.limits import CONFIRMED_FOR_S, ELECTION_S
from ropewalk.errors import NotAccepted
from ropewalk.http.application import edge_of
from ropewalk.http.authorization import WITHHELD
from ropewalk.storage.ports.read_levels import AtLeast
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access.secured import Secured, access_folder, problem, secured
from tests.access.test_revocation import Unreachable
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until


class Electing:
    """A key store whose leader is missing for `for_s`, and takes `latency_s` for an answer."""

    def __init__(self, store, *, for_s: float, latency_s: float) -> None:
        self._store, self._until_s, self._latency_s = store, virtual_loop().time() + for_s, latency_s

    def __getattr__(self, name: str):
        return getattr(self._store, name)

    async def ask(self, query, *, level, deadline_s: float):
        if not isinstance(level, AtLeast):
            wait_s = max(self._latency_s, self._until_s - virtual_loop().time())
            await asyncio.sleep(min(wait_s, deadline_s))
            if wait_s > deadline_s:
                raise NotAccepted("No leader.")
        return await self._store.ask(query, level=level, deadline_s=deadline_s)


@asynccontextmanager
async def electing(folder, *, for_s: float, latency_s: float = 0):
    options = {"access": access_folder(folder) / "node", "check": False, "clock_ns": virtual_loop().now_ns}
    async with (
        open_guarded_nodes([counters()], open_engine("memory:"), **options) as nodes,
        httpx.AsyncClient(transport=httpx.ASGITransport(edge_of(nodes)), base_url="http://127.0.0.1") as http,
    ):
        site = Secured(folder, nodes, "", http)
        http.headers.update(await site.key("ada", "client"))
        assert (await http.get("/state/a")).status_code == 200
        directory = site.node.guard._directory
        directory.store = Electing(directory.store, for_s=for_s, latency_s=latency_s)
        yield site


@pytest.mark.parametrize(("for_s", "latency_s"), [(9, 0), (0, 1.2), (0, 3), (6, 2)])
def test_every_call_is_answered_through_an_election_and_with_a_slow_leader(tmp_path, for_s, latency_s) -> None:
    async def main() -> None:
        async with electing(tmp_path, for_s=for_s, latency_s=latency_s) as site:
            for _ in range(40):
                assert (await site.http.get("/state/a")).status_code == 200
                await asyncio.sleep(0.3)

    run_virtual(main())


def test_a_call_that_waited_for_the_election_is_refused_if_its_key_was_revoked(tmp_path) -> None:
    async def main() -> None:
        async with electing(tmp_path, for_s=12) as site:
            assert (await site.http.post("/access/callers/key:ada/revoke", headers=site.admin)).status_code == 200
            assert not site.node.guard._directory.is_confirmed
            assert problem(await site.http.get("/state/a")) == (401, "bad_credential")

    run_virtual(main())


def test_a_node_that_stays_cut_off_refuses_at_once(tmp_path) -> None:
    async def main() -> None:
        async with electing(tmp_path, for_s=600) as site:
            await asyncio.sleep(CONFIRMED_FOR_S + ELECTION_S)
            async with asyncio.timeout(0.1):
                assert problem(await site.http.get("/state/a")) == (503, "access_unknown")

    run_virtual(main())


def test_responses_under_way_wait_for_the_keys_and_reach_only_callers_that_are_still_valid(
    tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr("ropewalk.access.key_directory.ELECTION_S", 600)

    async def main() -> None:
        async with secured(counters(), tmp_path) as site, asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            # A key with a rate takes the ASGI path, and one without takes the direct path.
            rates = {"ada": 0, "bob": 99, "eve": 0, "mal": 99}
            keys = [await site.key(name, "client", rate=rate) for name, rate in rates.items()]
            for key in keys:
                await site.http.get("/state/a", headers=key)
            guard, paused = site.node.guard, site.node.replicas[0].pause(for_s=120)
            await paused.began()
            add = {"counter": "a", "amount": 1}
            calls = [tasks.create_task(site.http.post("/commands/Add", json=add, headers=key)) for key in keys]
            await until(lambda: len(guard.open_requests) >= len(calls))
            store, guard._directory.store = guard._directory.store, Unreachable()
            await until(lambda: all((WITHHELD in scope for scope, _ in guard.open_requests.values())))
            await paused.end()
            wait = Wait()
            while (await site.node.get("a")).value != len(calls):
                await wait.pause()
            assert len(guard.open_requests) == len(calls)
            for name in ("eve", "mal"):
                await store.call(Revoke(f"key:{name}"))
            guard._directory.store = store
            assert [(await each).status_code for each in calls] == [200, 200, 504, 504]

    asyncio.run(main())
