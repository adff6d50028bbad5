"""Mirrors of two partitions, while the node and the mirrors are killed, a disk is full, and a migration runs."""

from contextlib import ExitStack
from random import Random

from ropewalk.host.ports import claim_ports
from tests.app.data_tools.sql.conftest import Target
from tests.cli.running import ROOT
from tests.soak.mirrors import Mirror
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked
from tests.support.waiting import until_sync


def test_mirrors_show_whole_commands_through_faults_and_then_equal_an_export(tmp_path, database):  # noqa: F811
    [port], random = claim_ports(1), Random(1)
    url = f"http://127.0.0.1:{port}"

    def deploy(code):
        words = (
            "serve",
            f"tests.app.data_tools.sql.billing:{code}",
            "--engine",
            f"sqlite:{tmp_path}/data",
            "--port",
            str(port),
        )
        node.close()
        node.callback(node.enter_context(Forked(words, ROOT, [0, 1, 2])).kill)

    def write():
        commands = []
        for name in random.choices(["book", "cancel"], [3, 1], k=200):
            arguments = {"account": random.choice("abef"), "number": random.randrange(1, 400)}
            amount = {"amount": f"{random.randrange(10**6) / 100}"} if name == "book" else {}
            commands.append({"name": name, "arguments": arguments | amount})
        try:
            return http.post(f"{url}/commands", json=commands).is_success
        except httpx.TransportError:
            return False

    def load():
        for _ in range(3):
            until_sync(write)
            for each in mirrors:
                assert each.target("SELECT sum(number), sum(round(100 * amount)) FROM Entry") == [(0, 0)]

    with ExitStack() as node, ExitStack() as stack, httpx.Client() as http:
        mirrors = []
        deploy("APP")
        load()
        for target in Target(tmp_path / "mirror.db"), Target.in_new_schema(database):
            mirrors.append(Mirror(tmp_path, url, target))
            stack.callback(mirrors[-1].end)
        until_sync(lambda: all(each.has_said("Following") for each in mirrors))
        mirrors[0].fill_disk()
        database.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name ~ 'mirror'")
        load()
        until_sync(lambda: all(each.has_said("keeps trying") for each in mirrors))
        mirrors[0].fill_disk(is_full=False)
        deploy("MIGRATED")
        load()
        for each in mirrors:
            until_sync(each.has_said, "copied again")
            each.crash()
            load()
        for each in mirrors:
            until_sync(each.equals_export)
