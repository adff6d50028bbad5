"""A node's `/health` names the mirrors that have stopped."""

import pytest

from ropewalk.app.state_machine.execution.mirror_reports import mirror_findings
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.soak.mirrors import Mirror
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync


def warnings_of(billing):
    health = billing.http.get("/health").json()
    entries = zip(health["attention"], health["warnings"], strict=True)
    return " ".join(text for entry, text in entries if entry["kind"] == "mirror")


@pytest.mark.parametrize(("silent_s", "count"), [(60, 0), (100, 1), (31 * 86_400, 0)])
def test_a_mirror_whose_stored_report_is_old_has_stopped(silent_s, count):
    stored = {b"jm": b'[[{"id":"7f","name":"reports","condition":"following","repeats":true},0]]'}
    findings = mirror_findings(stored, "shop", silent_s * 10**9)
    assert [each.problem for each in findings] == ["The mirror of shop in reports has stopped."] * count


def test_a_stopped_mirror_is_reported_across_a_deploy_until_it_is_forgotten(billing, file, tmp_path):

    mirror = Mirror(tmp_path, billing.url, file)
    billing.callback(mirror.end)
    until_sync(lambda: mirror.has_said("Following"))
    mirror.fill_disk()
    billing.book("a")
    until_sync(lambda: "keeps trying" in warnings_of(billing))
    mirror.fill_disk(is_full=False)
    until_sync(lambda: not warnings_of(billing))
    mirror.process.terminate()
    assert mirror.process.wait(60) == 0
    billing.deploy("VISITS")
    assert "billing in mirror.db has stopped" in warnings_of(billing)
    codes = [run("mirror", "--forget", "--to", file.url, "--url", billing.url).exit_code for _ in range(2)]
    assert (codes, warnings_of(billing)) == ([0, 1], "")


def test_a_failed_run_is_reported_until_one_succeeds(billing, target):
    billing.mirror(target)
    target("CREATE UNIQUE INDEX mine ON Entry (account)")
    billing.book("a")
    billing.mirror(target, exit_code=1)
    assert "stopped with an error" in warnings_of(billing)
    target("DROP INDEX mine")
    billing.mirror(target)
    assert not warnings_of(billing)


def test_a_mirror_reports_through_the_url_of_a_node_with_several_apps(file):
    file("CREATE TABLE Customer (mine)")
    with running(
        "serve", "benchmarks.app_calls.credits:app", "benchmarks.partitions.accounts:app", "--engine", "memory:"
    ) as server:
        httpx.post(f"{server.url}/commands/register", json={"first": 0, "count": 1})
        run("mirror", "--once", "--to", file.url, "--app", "credits", "--url", server.url.removesuffix("/credits"))
        assert "The mirror of credits" in httpx.get(f"{server.url}/health").text
