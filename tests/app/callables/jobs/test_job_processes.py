"""An app's jobs in real processes: a worker under access control, and a cluster that loses its leader."""

import json
import subprocess
import sys
from contextlib import ExitStack

from tests.access.secured import access_folder
from tests.app import gated
from tests.cli.running import ROOT, asked, ropewalk, running
from tests.storage.nats.conftest import one_server  # noqa: F401 - a fixture
from tests.support.waiting import until_sync

APP = "tests.app.gated:app"


def wait_for_jobs(folder, count):
    until_sync(lambda: len(list(folder.glob("*.began"))) >= count)


def test_a_worker_needs_its_role_and_finishes_its_jobs_at_sigterm(tmp_path, monkeypatch):
    access = access_folder(tmp_path / "acc")
    monkeypatch.setenv("ROPEWALK_CA", str(access / "ca.pem"))
    monkeypatch.setenv("ROPEWALK_API_KEY", (access / "admin.key").read_text().strip())
    with running("serve", APP, "--engine", "memory:", "--no-work", "--access", str(access / "node")) as node:
        [client] = asked(node, "access", "create", "client", "--role", "client")
        [both] = asked(node, "access", "create", "both", "--role", "client", "--role", "worker")
        monkeypatch.setenv("ROPEWALK_API_KEY", client["key"])
        refused = ropewalk("work", APP, "--url", node.url)
        assert (refused.returncode, "`work`" in refused.stderr) == (77, True)
        with gated.app.connect(node.url, api_key=client["key"]):
            ids = gated.hold_all.call_sync(str(tmp_path), 2)
            monkeypatch.setenv("ROPEWALK_API_KEY", both["key"])
            words = [sys.executable, "-m", "ropewalk", "work", APP, "--url", node.url, "--json"]
            with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE) as worker:
                try:
                    assert "hold" in json.loads(worker.stdout.readline())["jobs"]
                    wait_for_jobs(tmp_path, 2)
                    worker.terminate()
                    (tmp_path / "open").touch()
                    assert worker.wait(120) == 0
                finally:
                    worker.kill()
            assert [gated.hold.run_with_id(each).result_sync(timeout_s=0) for each in ids] == [worker.pid] * 2


def test_at_once_schedules_and_workflows_hold_when_the_queue_s_leader_is_killed(one_server, tmp_path):  # noqa: F811
    def node(name, *words):
        engine = f"nats://{one_server.addresses[0]}?monitor=off&folder={tmp_path / name}&replicas=1&name={name}"
        return stack.enter_context(running("serve", APP, "--engine", engine, *words))

    with ExitStack() as stack:
        leader, second, third = node("first", "--no-work"), node("second"), node("third")
        stack.enter_context(gated.app.connect(second.url, third.url))
        asked(leader, "move", "gated-jobs/0", "first")
        ids = gated.hold_all.using(deadline_s=60).call_sync(str(tmp_path), 8)
        run = gated.hold_between.using(deadline_s=60).start_sync(str(tmp_path))
        wait_for_jobs(tmp_path, 2)
        leader.process.kill()
        # The queue has a new leader when this is stored, and it has woken the workers.
        ids.append(gated.hold.using(deadline_s=60).start_sync(str(tmp_path), "8").id)
        asked(second, "schedule", "run", "tick")
        counts = gated.counts.using(deadline_s=60)
        until_sync(lambda: any(each.startswith("tick") for each in counts.call_sync()))
        (tmp_path / "open").touch()
        pids = {run.result_sync(), *(gated.hold.using(deadline_s=60).run_with_id(each).result_sync() for each in ids)}
        assert pids <= {second.process.pid, third.process.pid}
        assert set(counts.call_sync().values()) == {1}


def test_a_worker_checks_each_of_its_urls(monkeypatch):
    with (
        running("serve", APP, "--engine", "memory:") as node,
        running("serve", "examples.first_service:seats", "--engine", "memory:") as other,
    ):
        for first, second in (node, other), (other, node):
            refused = ropewalk("work", APP, "--url", first.url, "--url", second.url)
            assert (refused.returncode, refused.stdout) == (69, "")
            assert f"{other.url} runs a service without jobs" in refused.stderr
        assert "Repeat the option" in ropewalk("work", APP, "--url", f"{node.url},{other.url}").stderr
    monkeypatch.setenv("ROPEWALK_URL", " ")
    assert "is not the URL of a service" in ropewalk("work", APP).stderr
