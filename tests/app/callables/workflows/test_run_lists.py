"""The runs whose keys have a prefix: in code, over HTTP, on the command line and in the console."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, open_engine, open_node
from ropewalk.app.errors import AppUsageError
from ropewalk.coordination.workflows import queries
from ropewalk.errors import Failed
from ropewalk.http import serving
from ropewalk.testing.virtual_time import run_virtual
from tests.access.secured import problem, secured
from tests.app.callables.workflows.test_run_shards import new_log, sharded_node
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command
from tests.effects.machines import pause
from tests.support.waiting import until


def claims():
    app, mended = App("claims"), []

    def pay(kind: str) -> None:
        if kind in ("fails", "retries") and not mended:
            raise ConnectionError

    @app.workflow(reuse="never", queued=["note"])
    async def settle(flow: Flow, kind: str) -> None:
        await flow.do(pay, kind, tries=1 if kind == "fails" else 9, pause_s=3_600)
        if kind == "waits":
            await flow.wait("note", timeout_s=60)
            await asyncio.gather(flow.wait("note", timeout_s=3_600), flow.wait("approve", timeout_s=3_600))
        for _ in range(3 * (kind == "delegates")):
            await flow.do(settle, "plain")

    @app.workflow(reuse="never")
    async def settle_late(flow: Flow) -> None: ...

    @app.command
    def file(key: str | None, kind: str = "plain") -> str:
        return settle.using(key=key).enqueue(kind)

    return SimpleNamespace(**locals())


def keys_in(page):
    return [each.key for each in page.items]


def test_a_page_says_what_each_run_waits_for_and_where_it_has_failed():
    m = claims()
    with m.app.test() as test:
        for key, kind in {"north:3": "retries", "north:2": "waits", "north:10": "plain", "south:1": "waits"}.items():
            m.file.call_sync(key, kind)
        with pytest.raises(Failed):
            m.file.call_sync("north:1", "fails")
        m.settle_late.using(key="north:4").start_sync()
        m.settle.run_with_key("north:2").answer_sync("note", 1)
        test.advance(seconds=1)
        page = m.settle.runs_sync("north:")
        assert [(each.id, each.state, each.waits_for, each.failed_step) for each in page.items] == [
            ("settle:north:1", "stuck", [], "pay"),
            ("settle:north:10", "completed", [], ""),
            ("settle:north:2", "running", ["note", "approve"], ""),
            ("settle:north:3", "running", [], "pay"),
        ]
        assert page.next is None
        assert keys_in(m.settle.runs_sync("north:", state=["stuck", "completed"])) == ["north:1", "north:10"]
        assert keys_in(m.settle.runs_sync(state="running")) == ["north:2", "north:3", "south:1"]
        assert keys_in(m.settle.runs_sync("north:1", limit=1)) == ["north:1"]


@asynccontextmanager
async def opened(m, way):
    if way == "test":
        with m.app.test():
            yield
    elif way == "embedded":
        async with m.app.open("memory:", partitions=2):
            yield
    else:
        async with open_node(claims().app.service(), open_engine("memory:")) as node, serving(node, port=0) as url:
            with m.app.connect(url):
                yield


@pytest.mark.parametrize("way", ["test", "embedded", "connected"])
def test_pages_have_each_run_with_a_key_once_and_no_child_or_run_without_one(way):
    m, keys = claims(), ["0" * 32, "a:1", "a:2", "a:3", "a;", "f" * 32]

    async def main():
        async with opened(m, way):
            ids = [await m.file.call(key, "delegates") for key in [*keys, None, None]]
            for id_ in *ids, (await m.settle.start("plain")).id:
                await m.settle.run_with_id(id_).result()
            pages = [await m.settle.runs(limit=2)]
            while pages[-1].next:
                pages.append(await m.settle.runs(after=pages[-1].next, limit=2))
            assert [*map(keys_in, pages)] == [keys[:2], keys[2:4], keys[4:]]
            assert keys_in(await m.settle.runs("a:", after="a:1")) == ["a:2", "a:3"]
            assert keys_in(await m.settle.runs("a:", after="a:4")) == keys_in(await m.settle.runs("b")) == []

    asyncio.run(main())


@pytest.mark.parametrize("way", ["test", "embedded", "connected"])
def test_runs_whose_ids_are_checksums_are_listed_in_the_order_of_their_keys(way):
    m = claims()
    keys = ["c:1", "c:2027/001", "c:2027/001\n", "c:2027/0010", "c:3", "c:Müller-3", "c:" + "x" * 200, "c:\ue000"]
    cut = ["d:\0", "d:" + "y" * 300, "d:" + "y" * 301]

    async def main():
        async with opened(m, way):
            ids = [await m.file.call(key) for key in ["b/", *keys, *cut]]
            for id_ in ids:
                await m.settle.run_with_id(id_).result()
            pages = [await m.settle.runs("c:", limit=1)]
            while pages[-1].next:
                pages.append(await m.settle.runs("c:", after=pages[-1].next, limit=1))
            assert [*map(keys_in, pages)] == [[each] for each in keys]
            assert sorted(each.id for each in (await m.settle.runs()).items) == sorted(ids)
            assert keys_in(await m.settle.runs("c:2027/001")) == keys[1:4]
            for key in keys[5:]:
                assert keys_in(await m.settle.runs(key, state="completed")) == [key]
            assert keys_in(await m.settle.runs("c:", state="running")) == []
            assert len(set(keys_in(await m.settle.runs(cut[1][:255])))) == 2
            await m.settle.using(key="e:1/2").call("plain")
            assert keys_in(await m.settle.runs("e:")) == ["e:1/2"]

    asyncio.run(main())


def test_a_stored_key_outlasts_a_continuation_and_is_deleted_with_its_run():
    app = App("claims")

    @app.workflow(reuse="never", keep=timedelta(days=1))
    async def settle(flow: Flow, rounds: int) -> None:
        await flow.sleep(60)
        if rounds:
            await flow.continue_as_new(rounds - 1)

    @app.command
    def erase(key: str) -> None:
        settle.forget(key)

    with app.test() as test:
        for key in "c:Müller", "c:Özil":
            settle.using(key=key).start_sync(2)
        test.advance(seconds=90)
        test.restart()
        assert keys_in(settle.runs_sync("c:", state="running")) == ["c:Müller", "c:Özil"]
        erase.call_sync("c:Özil")
        test.advance(minutes=5)
        journal = test._partitions[-1].machine
        journal.check()
        assert keys_in(settle.runs_sync("c:")) == ["c:Müller"]
        test.advance(days=2)
        journal.check()
        assert keys_in(settle.runs_sync()) == []
        assert not [key for key in journal._state if "c:" in key]


@pytest.mark.parametrize(
    ("arguments", "code", "advice"),
    [
        ({"prefix": "north\0"}, "invalid_key", "without NUL"),
        ({"prefix": "\ud800"}, "invalid_key", "a text"),
        ({"prefix": "x" * 256}, "invalid_key", "at most 255 characters"),
        ({"prefix": 7}, "invalid_key", "a text"),
        ({"prefix": "a:", "after": "junk"}, "invalid_argument", "previous page"),
        ({"state": "done"}, "invalid_argument", "running, "),
        ({"state": []}, "invalid_argument", "one or more"),
        ({"after": 7}, "invalid_argument", "previous page"),
        ({"limit": 0}, "invalid_limit", "1 to 100"),
        ({"limit": 101}, "invalid_limit", "1 to 100"),
    ],
)
def test_bad_input_is_refused(arguments, code, advice):
    m = claims()
    with m.app.test(), pytest.raises(Refuse, match=advice) as caught:
        m.settle.runs_sync(**arguments)
    assert (caught.value.code, caught.value.status) == (code, 422)


def test_a_query_cannot_list_runs():
    m = claims()

    @m.app.query
    def count() -> int:
        return len(m.settle.runs_sync().items)

    with m.app.test(), pytest.raises(AppUsageError, match="can't list runs"):
        count.call_sync()


def test_a_list_reads_no_other_tenants_runs_and_only_the_end_of_a_journal(monkeypatch):
    app, reads = App("claims"), []

    def check(number: int) -> None: ...

    @app.workflow(reuse="never")
    async def settle(flow: Flow, steps: int) -> None:
        for number in range(steps):
            await flow.do(check, number)
        await flow.wait("approve", timeout_s=60)

    def counting(function):
        def count(*arguments):
            for each in function(*arguments):
                reads.append(each)
                yield each

        return count

    with app.test():
        for key, steps in ("east:1", 0), ("north:1", 50), ("south:1", 0):
            settle.using(key=key).start_sync(steps)
        monkeypatch.setattr(queries, "journal_from", counting(queries.journal_from))
        assert [each.waits_for for each in settle.runs_sync("north:").items] == [["approve"]]
    assert len(reads) == 1


def test_runs_with_keys_are_listed_while_the_journal_has_shards():
    async def main():
        async with sharded_node(new_log()) as s:
            for number in range(6):
                await s.place.call(number, "waits", f"north:{number}" if number % 2 else None)
            await pause(2)
            page = await s.fulfil.runs()
            assert [(each.key, each.waits_for) for each in page.items] == [(f"north:{n}", ["go"]) for n in (1, 3, 5)]

    run_virtual(main())


def test_only_an_operator_without_a_restriction_lists_runs_over_http(tmp_path):
    async def main():
        async with secured(claims().app.service(), tmp_path) as site:
            path, operator = "/workflow-runs/settle/list", await site.key("eve", "operator")
            for caller in (
                await site.key("bob", "client"),
                await site.key("ada", "operator", only={"tenant": "north"}),
            ):
                assert problem(await site.http.post(path, json={}, headers=caller)) == (403, "may_not")
            assert (await site.http.post(path, json={}, headers=operator)).json()["answer"]["items"] == []
            refused = await site.http.post(path, json={"prefix": "north\0"}, headers=operator)
            assert (refused.status_code, refused.json()["code"]) == (422, "invalid_key")

    asyncio.run(main())


def test_operators_list_retry_and_cancel_the_runs_of_one_tenant():
    m = claims()

    @with_console(m.app.service())
    async def _(console):
        async def run(*words, code=0):
            return await command("workflow", *words, "--url", console.url, code=code)

        async def listed(*words):
            lines = await run("list", "--workflow", "settle", "--json", *words)
            return [json.loads(each)["id"] for each in lines.splitlines()]

        async def are_stuck(count):
            return len(await listed("--state", "stuck")) == count

        for key in "east:1", "north:1", "north:2", "south:1", "west/1":
            await console.http.post("/commands/file", json={"key": key, "kind": "fails"})
        await until(lambda: are_stuck(5))
        north = ["settle:north:1", "settle:north:2"]
        assert await listed("--prefix", "north:", "--state", "stuck") == north
        for filters in {}, {"queue": "workflow/settle", "state": "stuck"}:
            assert [each["id"] for each in (await console.data("/jobs", prefix="north:", **filters))["runs"]] == north
        assert 'name="prefix" value="north:"' in (await console.http.get("/console/jobs?prefix=north:")).text
        assert 'Input: {"kind":"fails"}' in await run("show", "settle:west/1")
        assert "--prefix needs --workflow" in await run("list", "--prefix", "north:", code=2)
        assert "at most 255" in await run("cancel", "--workflow", "settle", "--prefix", "w" * 256, code=1)

        m.mended.append(True)
        assert await run("retry", "--workflow", "settle", "--prefix", "north:") == "2 retried\n"
        assert await run("cancel", "--workflow", "settle", "--prefix", "south:") == "1 cancelled\n"
        assert "with the prefix 'north:'" in await run("cancel", "--workflow", "settle", "--prefix", "north:", code=1)
        await until(lambda: are_stuck(2))
        for number in range(2, 5):
            await console.http.post("/commands/file", json={"key": f"west/ü{number}", "kind": "waits"})
        west = [m.settle.run_with_key(each).id for each in ("west/1", "west/ü2", "west/ü3", "west/ü4")]

        async def are_listed():
            return await listed("--prefix", "west/") == west

        await until(are_listed)
        selection = {"workflow": "settle", "prefix": "west/", "limit": 2}
        page = (await console.http.get("/workflows", params=selection)).json()
        page = (await console.http.get("/workflows", params={**selection, "after": page["next"]})).json()
        assert [each["id"] for each in page["items"]] == west[2:]
        assert await run("retry", "--workflow", "settle", "--prefix", "west/") == "1 retried\n"
