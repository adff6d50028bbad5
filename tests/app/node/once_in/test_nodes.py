"""`once_in` on real nodes: overlapping attempts, kills, operators, grants, restores and pruning."""

import json
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app.data_tools.link import commit_pruning
from ropewalk.app.errors import AppUsageError
from ropewalk.errors import Failed
from ropewalk.host.ports import claim_ports
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.node.once_in import killed
from tests.app.node.once_in.conftest import COMMITS, sales, sell, sell_once
from tests.cli.running import ROOT, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

KILLED = f"{killed.__name__}:app"


def count_blocked(sql):
    return len(sql("SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"))


@contextmanager
def operated(app, engine="memory:", **options):
    """Open an app, and yield a function that runs a command against it."""
    [port] = claim_ports(1)

    def operate(*words):
        done = ropewalk(*words, "--url", f"http://127.0.0.1:{port}")
        assert done.returncode == 0, done.stderr

    with app.open(engine, port=port, **options):
        yield operate


@pytest.mark.parametrize(
    ("level", "end"), [("READ COMMITTED", "commit"), ("READ COMMITTED", "rollback"), ("SERIALIZABLE", "commit")]
)
def test_an_attempt_waits_for_an_overlapping_one_without_calling_the_function(sql, level, end):
    app, first, has_begun = App("shop"), psycopg.connect(sql.url), threading.Event()

    @app.job
    def work() -> int:
        if not has_begun.is_set():
            this_step().once_in(first, sell, first, "first")
            has_begun.set()
            raise TimeoutError
        with psycopg.connect(sql.url) as connection:
            connection.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
            return this_step().once_in(connection, sell, connection, "second")

    def end_first():
        with first:
            until_sync(count_blocked, sql)
            getattr(first, end)()

    with sql.link(app).test(), ThreadPoolExecutor() as pool:
        ended = pool.submit(end_first)
        result = work.call_sync()
        ended.result()
    assert (result, sales(sql)) == ((1, ["first"]) if end == "commit" else (2, ["second"]))
    assert sql("SELECT last_value FROM sale_id_seq") == [[result]]


def test_unrelated_serializable_transactions_do_not_fail_each_other(sql):
    app, notes = App("shop"), ["a", "b", "c"]

    @app.job(tries=1)
    def work() -> None:
        with ExitStack() as transactions:
            for note in notes:
                connection = transactions.enter_context(psycopg.connect(sql.url))
                connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                this_step().once_in(connection, sell, connection, note, key=note)

    with sql.link(app).test():
        work.call_sync()
    assert sales(sql) == notes


def test_a_kill_before_or_after_the_commit_and_a_restore_of_the_app_leave_one_write(sql, tmp_path):
    def serve(folder, *words, **options):
        return running("serve", KILLED, "--engine", f"sqlite:{tmp_path}/{folder}", *words, **options)

    sql.link(killed.app)
    sql("SELECT pg_advisory_lock(1)")
    notes = [f"{kind} {moment}" for kind in ("job", "step", "plain") for moment in ("open", "committed")]
    with serve("data", environment={"LEASE_S": "3"}) as node, killed.app.connect(node.url):
        runs = {each: (killed.sell if "job" in each else killed.order).start_sync(sql.url, each) for each in notes}
        until_sync(lambda: count_blocked(sql) >= len(notes) and len(sales(sql)) == 3, every_s=0.05)
        assert ropewalk("backup", f"{tmp_path}/backup", "--url", node.url).returncode == 0
    sql("SELECT pg_advisory_unlock(1)")
    assert ropewalk("restore", f"{tmp_path}/backup", "--engine", f"sqlite:{tmp_path}/restored").returncode == 0
    assert ropewalk("resume", "--engine", f"sqlite:{tmp_path}/restored").returncode == 0
    for folder, *words in ["data"], ["restored", "--no-work"]:
        with serve(folder, *words) as node, killed.app.connect(node.url), ExitStack() as stack:
            if words:
                command = [sys.executable, "-m", "ropewalk", "work", KILLED, "--url", node.url]
                stack.callback(stack.enter_context(subprocess.Popen(command, cwd=ROOT)).kill)
            results = sorted([run.result_sync(timeout_s=180), note] for note, run in runs.items())
        assert results == sql("SELECT * FROM sale ORDER BY id")


def test_a_keyed_start_that_is_resent_after_a_restore_of_the_app_does_not_write_again(sql, tmp_path):
    app = App("shop")

    def write(note: str) -> int:
        return sell_once(sql.url, note)

    async def plain(note: str) -> int:
        return write(note)

    step, *jobs = (app.job(name=reuse, reuse=reuse)(write) for reuse in ("same", "new", "never"))

    @app.workflow
    async def grandchild(flow: Flow, note: str) -> int:
        return await flow.do(plain, note)

    @app.workflow
    async def child(flow: Flow, note: str) -> int:
        return await flow.do(grandchild, note)

    @app.workflow(reuse="same")
    async def order(flow: Flow, note: str) -> list[int]:
        return [await flow.do(each, note) for each in (plain, step, child)]

    def send():
        return [each.using(key="k").call_sync("a") for each in (order, jobs[0], *jobs)]

    with operated(sql.link(app), f"sqlite:{tmp_path}/data") as operate:
        operate("backup", f"{tmp_path}/backup")
        assert send() == [[1, 2, 3], 4, 5, 6]
    assert ropewalk("restore", f"{tmp_path}/backup", "--engine", f"sqlite:{tmp_path}/restored").returncode == 0
    assert ropewalk("resume", "--engine", f"sqlite:{tmp_path}/restored").returncode == 0
    with app.open(f"sqlite:{tmp_path}/restored"):
        assert order.using(key="other").call_sync("b") == [7, 8, 9]
        assert (send(), len(sales(sql))) == ([[1, 2, 3], 4, 5, 6], 9)


def test_an_operators_retry_repeats_only_a_write_that_a_restore_of_the_database_has_lost(sql):
    app, urls = App("shop"), [sql.url]

    @app.job(tries=1)
    def work(note: str) -> None:
        sell_once(urls[-1], note)
        if len(urls) == 1:
            raise ConnectionError

    async def nothing(note: str) -> None:
        pass

    @app.workflow
    async def order(flow: Flow, note: str) -> None:
        await flow.do(nothing, note, undo=work)
        raise Refuse("sold_out")

    def fail(function, note):
        with pytest.raises(Failed):
            (run := function.start_sync(note)).result_sync()
        return run

    with operated(sql.link(app)) as operate:
        job, undo = fail(work, "job"), fail(order, "undo")
        sql(f"CREATE TABLE old_sale AS TABLE sale; CREATE TABLE old_commits AS TABLE {COMMITS}")
        lost = fail(work, "lost")
        sql(f"TRUNCATE sale, {COMMITS}; INSERT INTO sale TABLE old_sale; INSERT INTO {COMMITS} TABLE old_commits")
        urls.append(sql.url)
        operate("job", "split", "work")
        operate("job", "retry", job.id, undo.id, lost.id)
        job.result_sync()
        lost.result_sync()
        with pytest.raises(Refuse):
            undo.result_sync()
    assert sales(sql) == ["job", "undo", "lost"]


def test_the_link_creates_the_table_and_prints_grants_that_suffice(sql):
    app, role = App("shop"), f"{sql.name}_jobs"
    sql.server.run(f"CREATE ROLE {role} LOGIN")
    sql(f"GRANT ALL ON sale, sale_id_seq TO {role}")

    @app.job
    def work() -> str:
        try:
            return str(sell_once(sql.url.replace(sql.name, role, 1), "a"))
        except AppUsageError as error:
            return str(error)

    with app.open("memory:"):
        assert "Create it with `ropewalk link" in work.call_sync()
        grants = " ".join(re.findall(r"GRANT .* your_role;", ropewalk("link", KILLED, sql.url).stdout))
        assert work.call_sync().endswith(f"needs these rights: {grants}")
        assert " ".join(json.loads(ropewalk("link", KILLED, sql.url, "--json").stdout)["grants"]) == grants
        sql(grants.replace("your_role", role))
        assert work.call_sync() == "1"


def test_a_retry_after_the_link_was_removed_does_not_write_again(sql):
    app, outputs = App("shop"), []

    @app.job
    def work() -> int:
        sale = sell_once(sql.url, "a")
        if not outputs:
            outputs.append(ropewalk("link", KILLED, sql.url, "--remove", "--force").stdout)
            raise ConnectionError
        return sale

    with sql.link(app).test():
        assert (work.call_sync(), sales(sql)) == (1, ["a"])
    sql(outputs[0].partition("run: ")[2])
    assert sql("SELECT to_regnamespace('ropewalk_link_shop')") == [[None]]


def test_rows_go_30_days_after_their_work_can_no_longer_be_retried(sql, monkeypatch):
    monkeypatch.setattr(commit_pruning, "_EVERY_S", 0.05)
    monkeypatch.setattr(commit_pruning, "_PAGE_ROWS", 4)
    app = App("shop")

    @app.job(tries=1, reuse="same")
    def work(note: str) -> None:
        sell_once(sql.url, note)
        if note in ("dead", "refused"):
            raise Refuse(note) if note == "refused" else ConnectionError

    async def plain(note: str) -> None:
        sell_once(sql.url, note)

    @app.workflow(reuse="same")
    async def order(flow: Flow, note: str) -> None:
        await flow.do(work, note)
        await flow.do(plain, note)
        if {"done": False, "waits": True}[note]:
            await flow.wait("end", timeout_s=86_400)

    @app.command
    def replace() -> None:
        app.cancel(key="dead")
        work.using(key="dead").enqueue("dead")

    @app.command
    def forget(key: str) -> None:
        order.forget(key)

    def delete_run(key):
        def is_gone():
            try:
                order.run_with_key(key).result_sync()
            except Refuse:
                return True
            return False

        forget.call_sync(key)
        until_sync(is_gone)

    def rows_after(days):
        sql(f"UPDATE {COMMITS} SET check_at = check_at - interval '{days} days'")
        until_sync(lambda: not sql(f"SELECT 1 FROM {COMMITS} WHERE check_at <= now()"), every_s=0.02)
        # Each use has two rows.
        return sorted(run for [run] in sql(f"SELECT run FROM {COMMITS}"))[::2]

    with sql.link(app).open("memory:", link=sql.url):
        for function, note in (work, "refused"), (order, "stuck"), (order, "waits"):
            waiting = function.using(key=note).start_sync(note)
        for function in work, order:
            function.using(key="done").call_sync("done")
        delete_run("done")
        for count in 9, 10:
            replace.call_sync()
            until_sync(lambda count: len(sales(sql)) == count, count)
        assert len(rows_after(2)) == len(rows_after(29)) == 10
        kept = ["order:stuck"] * 2 + ["order:waits"] * 2 + ["work:dead", "work:refused"]
        assert rows_after(2) == rows_after(400) == kept
        # As if a restore had brought these runs back.
        sql(f"UPDATE {COMMITS} SET has_ended = true")
        assert rows_after(31) == kept
        waiting.answer_sync("end", True)
        waiting.result_sync()
        # While it is kept, an operator can retry it from a step.
        assert rows_after(2) == rows_after(400) == kept
        delete_run("waits")
        assert rows_after(2) == rows_after(29) == kept
        assert rows_after(2) == [each for each in kept if each != "order:waits"]

    sql(f"UPDATE {COMMITS} SET has_ended = true, check_at = now()")
    monkeypatch.setattr(commit_pruning, "_EVERY_S", 0.001)
    [port] = claim_ports(1)
    # A cluster's start can't tell empty data from a lagging replica, and so is not refused.
    with app.open(SharedMemory().engine(), link=sql.url, port=port):
        until_sync(lambda: "other data" in httpx.get(f"http://127.0.0.1:{port}/health").text, every_s=0.05)
        order.call_sync("done")
    assert sql(f"SELECT count(*) FROM {COMMITS} WHERE has_ended") == [[8]]
