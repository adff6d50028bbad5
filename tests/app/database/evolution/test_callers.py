"""Connected processes and other nodes whose code is older or newer than the leader's."""

import asyncio
from contextlib import aclosing, asynccontextmanager, closing, contextmanager
from dataclasses import field
from types import SimpleNamespace
from uuid import UUID, uuid4

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables.calls.contracts import as_text
from ropewalk.app.callables.calls.functions import Options
from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.application import Edge
from ropewalk.http.problems import Problem
from ropewalk.http.server import serving_application
from tests.app.database.evolution.test_matrix import CENTS, data
from tests.support import patient_httpx as httpx

RENAME = Migration(1, "Fee", renamed={"x": "y"})


def shop(*migrations, fields="x"):
    app, fee, saved = App("shop", migrations=migrations), data(id=int, **dict.fromkeys(fields, (int, 0))), []
    fees = app.table(fee)

    @app.command
    def save(value: fee) -> None:
        fees.put(value)
        saved.append(value)

    @app.command
    def swap(value: fee) -> fee:
        save(value)
        return value

    @app.query
    def load(id: int) -> fee:
        return fees[id]

    @app.command(owner={"customer": "customer"})
    def close(customer: str) -> None:
        pass

    @app.job
    async def later(value: fee) -> fee:
        return await swap.call(value)

    @app.workflow
    async def ask(flow: Flow) -> None:
        await flow.do(save, await flow.wait("fee", timeout_s=60, type=fee))

    return SimpleNamespace(**locals())


@contextmanager
def connected(client, server, folder):
    @asynccontextmanager
    async def serving():
        async with (
            server.app.open(f"sqlite:{folder}") as node,
            serving_application(edge := Edge(node), port=0, direct_routes=edge.direct_routes) as url,
        ):
            yield url

    with closing(BackgroundLoop(serving, name="server")) as loop, client.app.connect(url := loop.resource()):
        yield url


def test_an_old_client_has_its_own_names_on_every_route(tmp_path):
    old, new = shop(), shop(RENAME, fields="y")
    fee = old.fee(1, 5)

    async def together():
        async with aclosing(old.load.watch(1)) as updates:
            calls = [each.call(value) for each, value in [(old.swap, fee), (old.load, 1), (old.later, fee)] * 3]
            return [await anext(updates), *await asyncio.gather(*calls)]

    with connected(old, new, tmp_path) as url:
        assert [old.swap.using(key="k").call_sync(fee) for _ in range(2)] == [fee] * 2
        assert asyncio.run(together()) == [fee] * 10
        httpx.post(f"{url}/commands/save", json={"value": vars(fee)}).raise_for_status()
    assert new.saved == [new.fee(1, 5)] * 8


def test_an_upgrade_converts_an_old_client_s_arguments_and_refuses_its_results_beforehand(tmp_path):
    old, new = shop(), shop(*CENTS)
    with connected(old, shop(), tmp_path):
        old.swap.using(key="before").call_sync(old.fee(1, 5))
    with connected(old, new, tmp_path):
        assert old.swap.using(key="before").call_sync(old.fee(1, 5)) == old.fee(1, 5)
        with pytest.raises(Refuse) as refusal:
            old.swap.using(key="after").call_sync(old.fee(2, 5))
        assert (refusal.value.code, refusal.value.status, new.saved) == ("outdated_caller", 409, [])
        new.swap.using(key="after").call_sync(new.fee(2, 500))
        old.save.call_sync(old.fee(2, 5))
        (run := old.ask.start_sync()).answer_sync("fee", old.fee(2, 5))
        run.result_sync()
        with pytest.raises(Refuse, match="result_outdated"):
            old.later.call_sync(old.fee(2, 5))
    assert new.saved == [new.fee(2, 500)] * 4


def test_a_newer_client_waits_only_if_the_app_would_misread_it():
    old, grown, migrated = shop(), shop(fields="xy"), shop(*CENTS)
    with old.app.test() as test:
        call = old.save.call_from(b'{"value":{"id":1,"x":5,"y":0}}', grown.save.contracts.for_server())
        test.call_sync(old.save, call, Options())
        for client, reason in (grown, "lacks the field `y`"), (migrated, "migration 1"):
            with pytest.raises(NotAccepted, match=reason):
                old.save.call_from(b'{"value":{"id":1,"x":5,"y":1}}', client.save.contracts.for_server())
    assert old.saved == [old.fee(1, 5)]


def test_the_leader_converts_a_call_that_an_old_node_has_forwarded():
    old, new = shop(), shop(*CENTS)
    with old.app.test() as test:
        old.app.code.has_peers = True
        call = old.save.call_from(b'{"value":{"id":1,"x":5}}')
        test.restart(new.app)
        for each in call, new.save.call_from(call.arguments):
            assert test.call_sync(new.save, each, Options("k")) == b"=null"
    assert (len(call.stamp), new.saved) == (16, [new.fee(1, 500)])


def test_a_node_stamps_no_call_while_release_0_5_may_lead_one_of_its_partitions():
    code = shop()
    with code.app.test(partitions=2) as test:
        first, second = test._machines
        first.is_only_replica = False
        for releases in [], second.schema.releases:
            code.app.code.stored_schemas["shop/1"] = msgspec.structs.replace(second.schema, releases=releases)
            first.deployment.note_schema()
            assert bool(code.save.call_from(b'{"value":{"id":1}}').stamp) == bool(releases)
        assert releases


def forged(**shapes):
    shapes[""] = shapes.pop("arguments")
    return as_text(bytes(8) + msgspec.json.encode({"arguments": {"root": "", "shapes": shapes}, "result": {}}))


@pytest.mark.parametrize(
    "stamp",
    [
        "no stamp",
        as_text(bytes(40)),
        forged(arguments={"defaults": {"$validated": '{"value":null}'}}),
        forged(arguments={"fields": {"value": []}}),
        forged(arguments={"fields": {"value": {}}}),
        forged(
            arguments={"fields": {"value": "A"}},
            A={"fields": {"a": "A", "b": "A"}, "defaults": {"a": "{}", "b": "{}"}},
        ),
    ],
    ids=range(6),
)
def test_an_invalid_stamp_changes_nothing(stamp):
    with (code := shop()).app.test(), pytest.raises((Refuse, NotAccepted)):
        code.save.call_from(b'{"value":{"id":"a"}}', stamp)


def test_the_owner_is_checked_after_the_conversion():
    stamp = forged(arguments={"fields": {"customer": "str"}, "aliases": {"user": "customer"}})
    with (code := shop()).app.test():
        call = code.close.call_from(b'{"user":"ben"}', stamp)
        code.close.check_caller(Caller("ben", ("client",), only={"customer": "ben"}), call)
        with pytest.raises(Problem):
            code.close.check_caller(Caller("ada", ("client",), only={"customer": "ada"}), call)


def saved_by(client, server, test, **values):
    call = server.save.call_from(msgspec.json.encode({"value": values}), client.save.contracts.for_server())
    return server.save.result_in(test.call_sync(server.save, call, Options()))


@pytest.mark.parametrize("partitions", [1, 4])
def test_an_old_client_can_t_reset_a_field_that_it_lacks(partitions):
    old, new = shop(), shop(fields="xy")
    with old.app.test(partitions=partitions) as test:
        test.restart(new.app)
        for number in range(8):
            new.save.call_sync(new.fee(number, 5, 500 * (number % 2)))
        for number in range(1, 8, 2):
            saved_by(old, new, test, id=number - 1, x=6)
            with pytest.raises(Refuse, match=r"outdated_caller.*lacks the field `y`"):
                saved_by(old, new, test, id=number, x=6)
        saved_by(old, new, test, id=8, x=6)
        assert [(each.x, each.y) for each in test.rows(new.fees)] == [(6, 0), (5, 500)] * 4 + [(6, 0)]


def test_an_old_client_can_t_reset_a_nested_field_or_renew_a_random_one():
    def release(**added):
        app, line = App("shop"), data("Line", x=int, **added)
        orders = app.table(order := data("Order", id=int, lines=list[line]))

        @app.command
        def save(value: order) -> None:
            orders.put(value)

        return SimpleNamespace(**locals())

    for added, value in ((str, ""), "gift"), ((UUID, field(default_factory=uuid4)), uuid4()):
        old, new = release(), release(note=added)
        with old.app.test() as test:
            test.restart(new.app)
            new.save.call_sync(new.order(1, [new.line(5, value)]))
            with pytest.raises(Refuse, match="lacks the field `note`"):
                saved_by(old, new, test, id=1, lines=[{"x": 6}])
            saved_by(old, new, test, id=1, lines=[])


def test_a_client_without_the_list_is_refused_unless_the_app_has_run_its_code():
    old, new = shop(), shop(*CENTS)
    with new.app.test() as test, pytest.raises(Refuse, match="the same `migrations`"):
        saved_by(old, new, test, id=1, x=500)
    with old.app.test() as test:
        test.restart(new.app)
        saved_by(old, new, test, id=1, x=5)
    assert new.saved == [new.fee(1, 500)]


def test_an_old_client_s_value_is_not_lost_in_an_undeclared_rename():
    old, new = shop(), shop(fields="y")
    with old.app.test() as test:
        test.restart(new.app)
        with pytest.raises(Refuse, match="renames or drops `x`"):
            saved_by(old, new, test, id=1, x=5)
