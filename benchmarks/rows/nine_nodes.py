"""The time in which nine nodes with nine partitions start and settle, against that of release 0.10.0."""

import asyncio
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

from msgspec.structs import replace

from benchmarks.harness.commits import baseline_tree
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.scaling import running_cluster
from benchmarks.scale_out import players
from benchmarks.servers.serving import ROOT

_NODES: Final = 9
_RELEASE: Final = "d38e3ce4"
_SETTLED_MAX_S: Final = 600


def run(setting: Setting) -> Result:
    """Start each release's nodes on the real clock. Only this one's then get the load that opens shards."""
    before_s, _ = asyncio.run(_settling_s(setting, baseline_tree(_RELEASE)))
    start_s, shards_s = asyncio.run(_settling_s(setting, ROOT))
    name, details = "9 nodes with 9 partitions", {"start_s": start_s, "release's start_s": before_s}
    ratio = start_s / before_s
    return Result(
        [
            Measure(f"{name}: their start, against release 0.10.0", "times", ratio, False, aim=1.5, details=details),
            Measure(f"{name}: until their shards are open and settled", "s", shards_s, False, must=_SETTLED_MAX_S),
        ]
    )


async def _settling_s(setting: Setting, tree: Path) -> tuple[float, float]:
    """Return the seconds until no replica or leader moves any more, after the start and after the first load."""
    now_s, setting = asyncio.get_running_loop().time, replace(setting, folder=Path(mkdtemp(dir=setting.folder)))
    began_s, options = now_s(), ["--partitions", _NODES]
    # Nine nodes on a few cores would not reach the usual rate.
    env = {"ROPEWALK_SHARDS_FROM": "1"}
    running = running_cluster(
        setting, _NODES, "benchmarks.scale_out.players:app", players.app.name, options, tree=tree, env=env
    )
    async with asyncio.timeout(2 * _SETTLED_MAX_S), running as cluster:
        started_s = now_s()
        if tree != ROOT:
            return started_s - began_s, 0.0
        await cluster.post("/commands/register", {"name": "ada"})
        while True:
            for command in ("job", "workflow") * 3:
                await cluster.post(f"/commands/{command}", {"name": "ada"})
            logs = {each.log for member in await cluster.settled() for each in member.partitions}
            if all(f"{players.app.name}-{each}/{_NODES}" in logs for each in ("jobs", "workflows")):
                break
            await asyncio.sleep(1)
        await cluster.balanced()
        return started_s - began_s, now_s() - started_s
