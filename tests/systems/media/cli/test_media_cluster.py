"""`ropewalk up media --nodes 3`: the nodes share titles and files, and any of them may die."""

import asyncio
from pathlib import Path

from ropewalk.cli.launch.local_cluster import LocalCluster, local_cluster_of, soon
from tests.cli.running import ropewalk
from tests.support import patient_httpx as httpx
from tests.systems.media.serving import LIST, SEGMENT


async def played(url: str) -> bool | None:
    """Return True if the only segment of a title comes whole, and None while the list is not known there."""
    async with httpx.AsyncClient(base_url=f"{url}/holiday/", timeout=60) as client:
        found = await client.get("index.m3u8")
        if found.status_code == 404:
            return None
        found.raise_for_status()
        [segment] = [line for line in found.text.splitlines() if not line.startswith("#")]
        return (await client.get(segment)).content == SEGMENT


async def check(cluster: LocalCluster, folder: Path) -> None:
    # At a node that doesn't lead, which is gone right afterwards.
    leader = await cluster.leader_of("media/0")
    gone = next(place for place, name in enumerate(cluster.names) if name != leader)
    done = await asyncio.to_thread(ropewalk, "media", "publish", str(folder), "--url", cluster.urls[gone])
    assert done.returncode == 0, done.stderr
    cluster.kill(cluster.names[gone])
    others = [url for place, url in enumerate(cluster.urls) if place != gone]
    assert [await soon(lambda url=url: played(url)) for url in others] == [True, True]  # type: ignore[misc]
    shown = await asyncio.to_thread(ropewalk, "media", "where", "holiday", "--json", "--url", others[0])
    assert [f'"{url}","files":1,"of":1' in shown.stdout for url in others] == [True, True]


def test_what_is_published_at_a_node_that_dies_is_played_by_the_others(tmp_path: Path) -> None:
    async def main() -> None:
        folder = tmp_path / "holiday"
        folder.mkdir()
        (folder / "0.ts").write_bytes(SEGMENT)
        (folder / "index.m3u8").write_text(LIST)
        async with local_cluster_of(["up", "media"], tmp_path) as cluster:
            await check(cluster, folder)

    asyncio.run(main())
