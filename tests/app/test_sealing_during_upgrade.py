"""A rolling upgrade opens no window in which copies of secrets are stored in plain, and fails no retry."""

import asyncio
from contextlib import ExitStack

import msgspec
import pytest

from benchmarks.harness.commits import LAST_RELEASE
from ropewalk.cli.launch.launcher import node_engine
from ropewalk.core.codec import checksum
from ropewalk.core.release_skew import PREVIOUS_RELEASE, RELEASE
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.app import sealing_clinic as clinic
from tests.cli.test_archive import run
from tests.harness.requirements import require_release
from tests.linearizable.deployments import OldServer, Server
from tests.support.waiting import until


async def started(folder, stack, *servers):
    nats = LocalServers(folder / "nats", [Ports(*claim_ports(3))])
    stack.callback(nats.stop_all)
    await nats.start_all()
    nodes = []
    for number, (server, *options) in enumerate(servers):
        engine = node_engine(nats, number, folder / f"node-{number}")
        nodes.append(server(folder, stack, "serve", f"{clinic.__name__}:app", "--engine", engine, *options))
        await nodes[-1].wait_healthy()
    return nodes


def stored_in(folder):
    return b"".join(each.read_bytes() for each in (folder / "nats").rglob("*.blk"))


@pytest.mark.second_tier
def test_a_new_node_seals_a_result_while_a_node_of_the_last_release_runs(tmp_path):
    require_release(LAST_RELEASE)

    async def main(stack):
        nodes = await started(tmp_path, stack, (OldServer, "--no-work"), (Server,))
        async with clinic.app.connect(nodes[0].url):
            visit = clinic.Visit("migraine")
            assert await clinic.summarize.using(deadline_s=120).call(visit) == f"{RELEASE}: migraine"
            assert await clinic.repeat.using(deadline_s=120).call("umbrella") == f"{RELEASE}: umbrella"
        return stored_in(tmp_path)

    with ExitStack() as stack:
        stored = asyncio.run(main(stack))
    assert f"{RELEASE}: umbrella".encode() in stored
    assert b"migraine" not in stored


@pytest.mark.third_tier
def test_checksums_stay_sealed_beside_the_last_release_which_answers_a_retry_and_runs_a_sealed_job(tmp_path):
    require_release(LAST_RELEASE)

    def confirms_guess(text):
        guess = checksum(msgspec.msgpack.encode(clinic.admit._call_of((text,), {})))
        return guess[:8] in stored_in(tmp_path)

    async def admit_on(node, text):
        await asyncio.to_thread(run, "move", "clinic/0", f"node-{nodes.index(node)}", "--url", node.url)
        async with clinic.app.connect(node.url):
            return await clinic.admit.using(key=text, deadline_s=120).call(text)

    async def main(stack):
        nodes[:] = old, new = await started(tmp_path, stack, (OldServer,), (Server, "--no-work"))
        for text, leaders, release in ("first", (new, old), RELEASE), ("second", (old, new), PREVIOUS_RELEASE):
            assert [await admit_on(each, text) for each in leaders] == [release] * 2
        async with clinic.app.connect(new.url):
            assert await clinic.measure.using(deadline_s=120).call("migraine") == f"{PREVIOUS_RELEASE}: 8"
            # The log's file may lag behind a reply.
            marker = await clinic.repeat.using(deadline_s=120).call("the end")
        await until(lambda: marker.encode() in stored_in(tmp_path))
        assert [confirms_guess(each) for each in ("first", "second")] == [False, False]

    nodes = []
    with ExitStack() as stack:
        asyncio.run(asyncio.wait_for(main(stack), 300))
    assert b"migraine" not in stored_in(tmp_path)
