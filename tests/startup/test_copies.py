"""Copied or restored data takes calls, and begins no work that the original may do too, until it is resumed."""

import shutil
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ropewalk import App, Flow, open_node
from ropewalk.coordination.jobs.client import POLL
from ropewalk.coordination.jobs.messages import Poll
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.net.http_client.sender import Answer
from ropewalk.runtime.service.extensions import LEADER_TASK, extend
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.startup.options import resolve_options
from ropewalk.storage.local.identity import resume_all
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.cli.archived_app import add, app, numbers
from tests.cli.running import asked, ropewalk, running
from tests.events.webhooks.shop import Pay, Shop, apply
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync


@dataclass
class Order:
    id: str


def shop(effects):
    app = App("shop")
    orders = app.table(Order)

    @app.job
    def mail(id: str) -> None:
        effects.add("job")

    @app.schedule("* * * * *")
    @app.job
    def report() -> None:
        effects.add("schedule")

    def charge() -> None:
        effects.add("step")

    @app.workflow
    async def fulfil(flow: Flow) -> None:
        await flow.do(charge)

    @app.command
    def remind(id: str) -> None:
        effects.add("timer")

    @app.command(partition_by="id")
    def place(id: str) -> None:
        orders.add(Order(id))
        mail.enqueue(id)
        fulfil.enqueue()
        remind.using(after=timedelta(seconds=1)).enqueue(id)

    @app.query
    def count() -> int:
        return len(orders)

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_copy_answers_calls_and_its_work_waits_until_it_is_resumed(partitions):
    async def scenario():
        engine, s = MemoryEngine(), shop(effects := set())
        options = {"clock_ns": virtual_loop().now_ns, "partitions": partitions}
        async with s.app.open(engine, copy=True, **options) as node:
            await s.place.call("a")
            await passed(2)
            node.cluster.attention.report()
            await passed(61)
            await s.place.call("b")
            assert (await s.count.call(), effects) == (2, set())
            report = node.cluster.attention.report()
            assert (report.attention, [each.kind for each in report.notices]) == ([], ["copy"])
            with pytest.raises(NotAccepted, match="gives no jobs"):
                await POLL.give(node, Poll("a worker", ["mail"], 1, 10_000), None)
            with pytest.raises(Rejected, match="Start it without --copy"):
                await node.cluster.hold.resume()
        async with s.app.open(engine, **options) as node:
            await passed(61)
            assert ([each.kind for each in node.cluster.attention.entries()], effects) == (["held"], set())
            assert [await node.cluster.hold.resume() for _ in range(2)] == [True, False]
            await passed(61)
            assert node.cluster.attention.entries() == []
        assert effects == {"job", "schedule", "step", "timer"}

    run_virtual(scenario())


@pytest.mark.parametrize("partitions", [1, 2])
def test_an_embedded_write_that_held_data_refuses_does_not_wait_for_its_deadline(partitions):
    async def scenario():
        engine, s, loop = MemoryEngine(), shop(set()), virtual_loop()
        options = {"clock_ns": loop.now_ns, "partitions": partitions}
        async with s.app.open(engine, copy=True, **options):
            await s.place.call("a")
        async with s.app.open(engine, **options) as node:
            assert await s.count.call() == 1
            node.cluster.hold.has_archive, began_s = True, loop.time()
            with pytest.raises(NotAccepted, match=r"archive would lack this write.*copy=True"):
                await s.place.call("b")
            assert (loop.time() - began_s < 5, await s.count.call()) == (True, 1)

    run_virtual(scenario())


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_copy_of_a_service_runs_no_task(is_copy):
    started = []

    async def task(*_):
        started.append(True)

    async def scenario():
        other = replace(COUNTERS, name="other")
        service = extend(COUNTERS, LEADER_TASK.to(task), companions=[Companion(other, task, task)])
        async with open_node(service, MemoryEngine(), check=False, copy=is_copy):
            await passed(1)

    run_virtual(scenario())
    assert len(started) == (0 if is_copy else 3)


def test_a_copy_sends_no_webhook_until_it_is_resumed():
    posted = []

    async def post(url, **_):
        posted.append(url)
        return Answer(204, "")

    async def scenario():
        engine, sender = MemoryEngine(), SimpleNamespace(post=post, close=lambda: passed(0))
        payments = Service.keyed("orders", commands=Pay, value=int, apply=apply)
        service = with_webhooks(payments, sender=lambda: sender, clock_ns=virtual_loop().now_ns)
        async with open_node(service, engine, clock_ns=virtual_loop().now_ns, copy=True) as node:
            await Shop(node).add(SimpleNamespace(url="https://partner.example/events"))
            await node.call(Pay("a"))
            await passed(60)
        assert posted == []
        assert await resume_all(engine.identity_register)
        async with open_node(service, engine, clock_ns=virtual_loop().now_ns):
            await passed(1)
        assert posted == ["https://partner.example/events"]

    run_virtual(scenario())


def test_the_variable_counts_in_an_embedded_app_and_keeps_it_from_the_originals_databases(tmp_path, monkeypatch):
    monkeypatch.setenv("ROPEWALK_COPY", "1")
    options = {"archive": tmp_path / "archive", "mirror": f"sqlite:{tmp_path}/mirror.db"}
    with app.open(f"sqlite:{tmp_path}/data", link="postgresql://127.0.0.1:1/none", **options) as node:
        add.call_sync(1)
        assert node.cluster.hold.is_copy
    assert [each.name for each in tmp_path.iterdir()] == ["data"]
    monkeypatch.setenv("ROPEWALK_COPY", "staging")
    with pytest.raises(Rejected, match="ROPEWALK_COPY"):
        resolve_options({})


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_served_copy_leaves_the_archive_and_the_mirror_alone(tmp_path, workers):
    words = "--engine", f"sqlite:{tmp_path}/data", "--workers", workers, "--archive", f"{tmp_path}/archive"
    words += "--mirror", f"sqlite:{tmp_path}/mirror.db"
    with running("serve", "tests.cli.archived_app:app", "--copy", *words) as node, app.connect(node.url):
        add.call_sync(1)
        assert numbers.call_sync() == [1]
        assert [each["kind"] for each in httpx.get(f"{node.url}/health").json()["notices"]] == ["copy"]
        assert not any(each["done"] for each in asked(node, "job", "queues"))
        assert node.stop() == 0
    assert [each.name for each in tmp_path.iterdir()] == ["data"]


def test_all_nodes_of_a_cluster_follow_a_resumption_and_a_stray_copy_holds_none():
    working = set()

    async def task(node, _):
        working.add(node.cluster.name)

    async def scenario():
        shared = SharedMemory()
        service = extend(COUNTERS, companions=[Companion(replace(COUNTERS, name="other"), on_every_node=task)])
        a, b, stray = shared.engine(), shared.engine(), shared.engine()
        async with open_node(service, a, copy=True):
            pass
        async with open_node(service, a) as first, open_node(service, b):
            await passed(5)
            assert working == set()
            await first.cluster.hold.resume()
            await passed(5)
            assert working == {a.member, b.member}
            async with open_node(service, stray, copy=True):
                pass
        async with open_node(service, a) as first:
            assert not first.cluster.hold.is_held

    run_virtual(scenario())


def test_a_copied_folder_of_an_embedded_app_is_resumed_through_its_engine(tmp_path):
    s = shop(effects := set())
    with s.app.open(f"sqlite:{tmp_path}/data", work=False) as node:
        s.mail.start_sync("a")
        assert not node.cluster.hold.is_held
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with s.app.open(engine := f"sqlite:{tmp_path}/copy") as node:
        s.place.call_sync("b")
        assert (node.cluster.hold.is_held, effects) == (True, set())
        assert "is resumed" in ropewalk("resume", "--engine", engine).stdout
        until_sync(lambda: {"job", "step", "timer"} <= effects)
    assert "was not held" in ropewalk("resume", "--engine", engine).stdout
    assert "has no data" in ropewalk("resume", "--engine", f"{engine}-mistyped").stderr


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_held_copy_says_so_and_leaves_the_backup_archive_and_mirror_to_the_original(tmp_path, workers):
    def files():
        return {each: each.read_bytes() for each in (tmp_path / "archive").rglob("*") if each.is_file()}

    def run(*words):
        return ropewalk(*words, "--url", node.url)

    serve = "serve", "tests.cli.archived_app:app", "--workers", workers, "--archive", f"{tmp_path}/archive"
    backup, mirror = ("backup", f"{tmp_path}/backup"), ("mirror", "--once", "--to", f"sqlite:{tmp_path}/mirror.db")
    with running(*serve, "--engine", f"sqlite:{tmp_path}/data") as node, app.connect(node.url):
        add.call_sync(1)
        assert (run(*backup).returncode, run(*mirror).returncode, node.stop()) == (0, 0, 0)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    archived = files()
    with running(*serve, "--engine", f"sqlite:{tmp_path}/copy") as node, app.connect(node.url):
        health = httpx.get(f"{node.url}/health")
        assert (health.status_code, {each["kind"] for each in health.json()["attention"]}) == (200, {"held"})
        assert run("status", "--check").returncode == 1
        assert numbers.call_sync() == [1]
        refused = httpx.post(f"{node.url}/commands/add", json={"number": 2})
        assert (refused.status_code, "its archive would lack this write" in refused.text) == (503, True)
        assert all("held copy" in " ".join(run(*each).stderr.split()) for each in (backup, mirror))
        assert files() == archived
        assert asked(node, "resume") == [{"was_held": True}]
        add.call_sync(2)
        assert run(*mirror).returncode == 0
        assert "is kept as" in run(*backup).stdout
        assert "is kept as" not in run(*backup).stdout
    assert "This data was replaced" in ropewalk(*serve, "--engine", f"sqlite:{tmp_path}/data", "--port", "0").stderr
