"""Media on machines that share only the access folder. Its files are on their disks, not in the logs."""

from hashlib import sha256
from random import Random

import pytest

from tests.support.waiting import until_sync
from tests.systems.shared_nothing.machines import PAUSE_S, cluster_in, through_replacements

PLAYLIST = "#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:2,\n0.ts\n"


def segment(title):
    return Random(title).randbytes(2_000)


def publish(node, title, ending="#EXT-X-ENDLIST\n"):
    node.ask("PUT", f"/{title}/0.ts", content=segment(title))
    node.ask("PUT", f"/{title}/index.m3u8", content=PLAYLIST + ending)


def play(node, title):
    node.wait_for(f"/{title}/index.m3u8", "0.ts")
    # A connection is limited to its title's bitrate.
    assert node.ask("GET", f"/{title}/0.ts", headers={"Connection": "close"}).content == segment(title)


@pytest.mark.third_tier
def test_media_survives_the_replacement_of_every_machine(tmp_path):
    def write(node, number):
        publish(node, f"film{number}")
        publish(node, f"live{number}", ending="")

    def read(node, count):
        for number in 0, *range(count - 3, count):
            play(node, f"film{number}")
            play(node, f"live{number}")
        assert "0.ts" in cluster.anonymous.get(f"{node.url}{link}").text

    def replace(node):
        cluster.replace(node)
        node.wait_for("/copies/unwatched", '"files":1')
        until_sync(lambda: "blobs" not in node.attention(), every_s=PAUSE_S)

    with cluster_in(tmp_path) as cluster:
        cluster.start("media")
        first = cluster.nodes[0]
        # Playing a title copies it to that node, so nobody plays this one until all disks are new.
        publish(first, "unwatched")
        assert all(
            any(each.work.rglob(f"*{sha256(segment('unwatched')).hexdigest()[8:]}*")) for each in cluster.nodes
        )
        output = cluster.operator.run("media", "link", "unwatched", "--url", first.url)
        [link] = [each.removeprefix(first.url) for each in output.split() if each.startswith(first.url)]
        through_replacements(cluster.nodes, replace, write, read)
        edge = cluster.start_edge("media", "--origin", first.url)
        for node in edge, *cluster.nodes:
            play(node, "unwatched")
        cluster.operator.run("media", "remove", "film0", "--url", first.url)
        # A backup fails if any file is missing.
        cluster.operator.run("backup", "media.backup", "--url", first.url)
