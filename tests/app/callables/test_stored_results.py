"""Replies, results, answers over HTTP and dead letters are migrated or refused when they are read after a deploy."""

import asyncio
from base64 import b32decode, b32encode
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Annotated

import pytest
from pydantic import Field, PlainSerializer, create_model

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded
from ropewalk.app.database.evolution.stamps import Declared
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.database.evolution.test_type_stamps import FEE, RENAMED_FEE, STATE, SWAPPED, answering
from tests.app.state_machine.deploys.test_deploys import times_100
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("table_options")

KINDS = pytest.mark.parametrize("kind", ["command", "job", "workflow"])
UPGRADE, RENAME = {"upgrade": times_100}, {"renamed": {"x": "y"}}
MIGRATIONS = pytest.mark.parametrize(("changes", "fee"), [(UPGRADE, FEE(1, 500)), (RENAME, RENAMED_FEE(1, 5))])


def model(**fields):
    return create_model("Fee", id=(int, ...), **fields)


AS_TEXT = model(x=(Annotated[int, PlainSerializer(lambda x: f"{x}")], 0))
ENCODED = model(x=(Annotated[int, Encoded(b32encode, b32decode)], 0))
URL = (Annotated[str, PlainSerializer(lambda path: f"/files/{path}")], "a")
RECEIPT = create_model("Receipt", fee=(FEE, ...), url=URL)


def plus_1(row):
    return {**row, "x": row["x"] + 1}


def failing(_):
    raise RuntimeError


def producing(row, value=None, hint=None, **changes):
    app, runs, hint = App("shop"), [], hint or row
    app.table(row, **changes)

    def produce():
        runs.append(value)
        return value

    @app.command
    def command() -> hint:
        return produce()

    @app.job(reuse="same")
    async def job() -> hint:
        return produce()

    @app.workflow(reuse="same")
    async def workflow(flow: Flow) -> hint:
        return produce()

    return SimpleNamespace(**locals())


def call(code, kind, key="k"):
    return getattr(code, kind).using(key=key).call_sync()


@KINDS
def test_a_result_gets_only_the_upgrades_that_it_has_missed(kind):
    first, second = producing(FEE, FEE(1, 5)), producing(FEE, FEE(2, 7), **UPGRADE)
    third = producing(FEE, FEE(3, 9), upgrade=plus_1)
    with first.app.test() as test:
        call(first, kind, "a")
        test.restart(second.app)
        assert [call(second, kind, key).x for key in "abab"] == [500, 7, 500, 7]
        test.split(partitions=2)
        test.restart(third.app)
        assert [call(third, kind, key).x for key in "bcbc"] == [8, 9, 8, 9]
        with pytest.raises(Refuse, match="result_outdated"):
            call(third, kind, "a")
    assert len(first.runs + second.runs + third.runs) == 3


@KINDS
@pytest.mark.parametrize(
    ("value", "hint", "deploys"),
    [
        (FEE(1, 5), None, [(FEE, {"upgrade": failing})]),
        (FEE(1, 5), None, [(RENAMED_FEE, RENAME), (RENAMED_FEE, {})]),
        (AS_TEXT(id=1, x=5), None, [(AS_TEXT, UPGRADE)]),
    ],
)
def test_a_result_that_cannot_be_migrated_is_refused_and_nothing_runs_again(kind, value, hint, deploys):
    code = producing(type(value), value, hint)
    with code.app.test() as test:
        call(code, kind)
        for row, changes in deploys:
            test.restart((code := producing(row, None, hint, **changes)).app)
        for _ in range(2):
            with pytest.raises(Refuse, match="has taken effect"):
                call(code, kind)
    assert not code.runs


@KINDS
@pytest.mark.parametrize(("value", "hint"), [("no", FEE | str), (None, FEE | None), ([], list[FEE])])
def test_a_result_without_rows_needs_no_upgrade(kind, value, hint):
    first, second = producing(FEE, value, hint), producing(FEE, FEE(1), hint, upgrade=failing)
    with first.app.test() as test:
        call(first, kind)
        test.restart(second.app)
        assert call(second, kind) == value


@KINDS
def test_no_migration_applies_a_serializer_twice(kind):
    old, new = (model(**{name: (int, 0)}, url=URL) for name in "xy")
    with (code := producing(old, old(id=1, x=5))).app.test() as test:
        call(code, kind)
        test.restart((code := producing(new, **RENAME)).app)
        assert call(code, kind) == new(id=1, y=5, url="/files/a")
    with (code := producing(FEE, RECEIPT(fee=FEE(1, 5)), RECEIPT)).app.test() as test:
        call(code, kind)
        test.restart((code := producing(FEE, None, RECEIPT, **UPGRADE)).app)
        assert call(code, kind) == RECEIPT(fee=FEE(1, 500), url="/files/a")


@KINDS
def test_an_upgrade_reaches_an_encoded_field_of_a_result(kind):
    with (code := producing(ENCODED, ENCODED(id=1, x=5))).app.test() as test:
        call(code, kind)
        test.restart((code := producing(ENCODED, **UPGRADE)).app)
        assert call(code, kind).x == 500


def test_a_new_return_annotation_repeats_no_upgrade():
    with (code := producing(FEE, FEE(1, 5))).app.test() as test:
        call(code, "command", "before")
        for hint, result in (dict, {"id": 1, "x": 500}), (FEE, FEE(1, 500)):
            test.restart((code := producing(FEE, result, hint, **UPGRADE)).app)
            assert call(code, "command") == result


@pytest.mark.parametrize("kind", ["job", "workflow"])
def test_a_result_without_a_stamp_is_judged_by_its_time(kind, monkeypatch):
    monkeypatch.setattr(Declared, "stamp_of", lambda *_: b"")
    first, second = producing(FEE, FEE(1, 5)), producing(FEE, FEE(2, 7), **UPGRADE)
    with first.app.test() as test:
        call(first, kind, "a")
        test.advance(seconds=1)
        test.restart(second.app)
        assert [call(second, kind, key).x for key in "ab"] == [500, 7]


@asynccontextmanager
async def serving(app, engine, **options):
    app.asgi()
    # Unlike the mount, the backend has the routes of functions too.
    transport = httpx.ASGITransport(lambda *request: app._opened().serve_http(*request))
    async with (
        app.open(engine, **options),
        httpx.AsyncClient(transport=transport, base_url="http://localhost", headers={"Idempotency-Key": "k"}) as http,
    ):
        yield http


async def post(http, path, **body):
    response = (await http.post(path, json=body)).raise_for_status()
    assert "\t" not in response.text
    return response.json()


@MIGRATIONS
def test_results_are_migrated_over_http(changes, fee):
    engine = MemoryEngine()

    async def results(code, key):
        async with serving(code.app, engine) as http:
            assert "\t" not in (await http.post("/commands/command", headers={"Idempotency-Key": key}, json={})).text
            rows = [(await post(http, "/commands/command"))["reply"]]
            for kind in "job", "workflow":
                await getattr(code, kind).using(key="k").call()
                rows.append((await post(http, f"/{kind}-runs/{kind}/result", id=f"{kind}:k"))["answer"]["result"])
            return rows

    asyncio.run(results(producing(FEE, FEE(1, 5)), "a"))
    assert asyncio.run(results(producing(type(fee), type(fee)(2), **changes), "b")) == [vars(fee)] * 3


async def answer_across(first, value, second, path="/workflow-runs/main/answer"):
    engine, body = MemoryEngine(), {"name": "state", "value": value, **({} if ":" in path else {"id": "main:k"})}
    async with serving(first.app, engine) as http:
        await first.main.using(key="k").start()
        await post(http, path, **body)
    async with serving(second.app, engine) as http:
        await post(http, path, **body)
        assert (await http.post(path, json=body | {"value": 0})).status_code == 422
        await (run := second.main.run_with_id("main:k")).answer("go", True)
        await run.result()
    return second.seen


@pytest.mark.parametrize("path", ["/workflow-runs/main/answer", "/workflows/main:k/answer"])
@pytest.mark.parametrize(("before", "x"), [(None, 500), (times_100, 5)])
def test_an_answer_over_http_is_upgraded_once_and_may_be_retried(path, before, x):
    first, second = (answering(FEE, None, FEE, upgrade=each) for each in (before, times_100))
    assert asyncio.run(answer_across(first, {"id": 1, "x": 5}, second, path)) == [FEE(1, x)]


def test_an_answer_with_an_alias_is_renamed():
    old, new = (model(**{name: (int, Field(0, alias=name.upper()))}) for name in "xy")
    first, second = answering(old, None, old), answering(new, None, new, **RENAME)
    assert asyncio.run(answer_across(first, {"id": 1, "X": 5}, second)) == [new(id=1, Y=5)]


def test_an_upgrade_reaches_an_encoded_field_of_an_answer():
    first, second = (answering(ENCODED, None, ENCODED, upgrade=each) for each in (None, times_100))
    assert asyncio.run(answer_across(first, {"id": 1, "x": 5}, second)) == [ENCODED(id=1, x=500)]


CROSSED = model(name=(str, Field("", alias="title")), login=(str, Field("", alias="name")))


@pytest.mark.parametrize(
    ("hint", "row", "value", "expected"),
    [
        (CROSSED, CROSSED, {"id": 1, "name": "ada", "title": "Ada"}, CROSSED(id=1, name="ada", title="Ada")),
        (SWAPPED, model(x=(STATE, ...)), 2, SWAPPED(2)),
    ],
    ids=["aliases", "an enum with the name of a table's"],
)
def test_unchanged_code_reads_an_answer_as_it_was_sent(hint, row, value, expected):
    assert asyncio.run(answer_across(answering(hint, None, row), value, answering(hint, None, row))) == [expected]


def test_an_answer_that_only_resembles_a_row_is_left_alone():
    row, value = model(x=(int, 0)), {"id": "1", "by": "ada"}
    first, second = (answering(dict[str, str], None, row, upgrade=each) for each in (None, times_100))
    assert asyncio.run(answer_across(first, value, second)) == [value]


def test_a_renumbered_enum_in_an_answer_over_http_keeps_its_name():
    first, second = (answering(each, None, model(x=(each, ...))) for each in (STATE, SWAPPED))
    assert asyncio.run(answer_across(first, 2, second)) == [SWAPPED.PAID]


@MIGRATIONS
@pytest.mark.parametrize("partitions", [1, 2])
def test_a_dead_letter_gets_only_the_migrations_that_it_has_missed(changes, fee, partitions):
    engine, seen = MemoryEngine(), []

    async def deploy(value, **changes):
        shop, mail, row = App("shop"), App("mail"), type(value)
        shop.table(row, **changes)

        @shop.command
        def sell() -> None:
            shop.publish("sold", "", value)

        @mail.subscribe(shop, "sold")
        def note(name: str, data: row) -> None:
            seen.append(data)
            raise Refuse("closed", "Not now.")

        async with serving(mail, engine, together=[shop], partitions=partitions) as http:
            await sell.call()

            async def letters():
                items = (await http.get("/aside")).raise_for_status().json()["items"]
                return len(items) == value.id and items

            await post(http, "/aside/retry", partition=(await until(letters))[0]["partition"])
            await until(lambda: len(seen) > value.id)

    asyncio.run(deploy(FEE(1, 5)))
    seen.clear()
    asyncio.run(deploy(later := type(fee)(2, 7), **changes))
    assert {*map(repr, seen)} == {repr(fee), repr(later)}
