"""A retry meets its reply although its key or its arguments had another form, and never another tenant's reply."""

import asyncio
from decimal import Decimal
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace
from pydantic import BaseModel, Field

from ropewalk import App, Flow, Refuse
from ropewalk.access import IN_HANDLER, Caller
from ropewalk.app.callables.calls.arguments import Arguments
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.messages import value_in
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.coordination.locks.service import coordination
from ropewalk.core.earlier_ids import EarlierId, ForwardedCallers, RekeyedRequest, join_forwarded, split_forwarded
from ropewalk.core.machine import NO_ID, Request
from ropewalk.http.endpoints import operations_of
from ropewalk.http.router import Router
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access.secured import access_folder, secured
from tests.app.database.evolution.test_interrupted_steps import OF_COMMAND, billing
from tests.effects.machines import pause
from tests.runtime.replicas.test_replicas import two_nodes
from tests.runtime.served import Add, counters, with_operations
from tests.support.earlier_leaders import earlier_leaders  # noqa: F401

ADD = {"counter": "a", "amount": 1}

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("earlier_leaders")]

ADA, BOB = (Caller("proxy:admin", ("client",), {"card": each}) for each in ("ada", "bob"))
EARLIER_ADA = replace(ADA, shares_keys=True)
SAME = {"ropewalk-who": "admin", "idempotency-key": '"k"'}
KINDS = ["command", "job", "workflow"]


class Filter(BaseModel):
    year: int | None = None
    region: str | None = None


class Report(BaseModel):
    of: Filter = Field(default_factory=Filter)


def canteen(kind, *, rule="card", details=int):
    app, runs = App("canteen"), []

    def charge(card: str, what: details) -> int:
        runs.append(card)
        return len(runs)

    async def step(card: str) -> int:
        return charge(card, None)

    async def charging(flow: Flow, card: str, what: details) -> int:
        return await flow.do(step, card)

    options = {"owner": {"card": rule}} | ({} if kind == "command" else {"reuse": "same"})
    function = getattr(app, kind)(name="charge", **options)(charging if kind == "workflow" else charge)
    return SimpleNamespace(
        app=app,
        function=function,
        runs=runs,
        call=lambda caller, *args: function.using(key="k", caller=caller).call(*args),
    )


@pytest.mark.parametrize("kind", KINDS)
async def test_a_limited_caller_gets_its_earlier_reply_and_another_tenant_its_own(kind):
    c = canteen(kind)
    async with c.app.open("memory:", partitions=2):
        calls = (EARLIER_ADA, "ada"), (BOB, "bob"), (ADA, "ada"), (BOB, "bob"), (ADA, "ada")
        assert [await c.call(caller, card, 5) for caller, card in calls] == [1, 2, 1, 2, 1]


@pytest.mark.parametrize("kind", KINDS)
async def test_a_reply_under_the_current_key_comes_first(kind):
    c = canteen(kind)
    async with c.app.open("memory:"):
        assert [await c.call(caller, "ada", 5) for caller in (ADA, EARLIER_ADA, ADA)] == [1, 2, 1]


@pytest.mark.parametrize("kind", KINDS)
async def test_an_earlier_reply_is_found_after_the_upgrade_and_a_restart(kind, earlier_leaders, tmp_path):  # noqa: F811
    c = canteen(kind)
    for caller in EARLIER_ADA, ADA, ADA:
        async with c.app.open(f"sqlite:{tmp_path}"):
            assert await c.call(caller, "ada", 5) == 1
        earlier_leaders.undo()


@pytest.mark.parametrize(("kind", "rule"), [*((each, "card") for each in KINDS), ("command", IN_HANDLER)])
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_namesake_without_limits_has_its_own_keys(kind, rule, is_upgraded, earlier_leaders):  # noqa: F811
    c, engine, staff = canteen(kind, rule=rule), MemoryEngine(), Caller(ADA.name, ADA.roles)

    async def main():
        if is_upgraded:
            async with c.app.open(engine, clock_ns=virtual_loop().now_ns):
                await c.function.using(key="other", caller=EARLIER_ADA).call("ada", 5)
            await pause(3_600)
        earlier_leaders.undo()
        results = []
        for caller in staff, ADA, staff, ADA:
            async with c.app.open(engine, clock_ns=virtual_loop().now_ns):
                results.append(await c.call(caller, "ada", 5) - is_upgraded)
        return results

    assert run_virtual(main()) == [1, 2, 1, 2]


async def test_a_namesake_without_limits_has_its_own_keys_in_a_service(tmp_path, earlier_leaders):  # noqa: F811
    earlier_leaders.undo()
    router = Router()
    router.command("/add", "Add", Add, answer=int, owner={"card": "counter"})
    async with secured(with_operations(counters(), *operations_of(router.endpoints)), tmp_path) as site:
        body = ADD | {"counter": "ada"}
        responses = [await site.http.post("/add", json=body, headers=each) for each in await users(site)]
    assert [each.json() for each in responses] == [1, 2]


@pytest.mark.parametrize("is_purged", [False, True])
async def test_a_call_that_may_be_another_tenants_is_neither_answered_nor_run(is_purged):
    c = canteen("command", rule="card" if is_purged else IN_HANDLER)
    async with c.app.open("memory:") as node:
        await c.call(EARLIER_ADA, "ada", 5)
        if is_purged:
            await node.partitions[0].forget_before(2**62)
        with pytest.raises(Refuse, match="key_ambiguous"):
            await c.call(ADA if is_purged else BOB, "ada", 5)
    assert c.runs == ["ada"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("sent", [Report(), Report(of=Filter(year=2026))])
async def test_a_call_that_was_stored_with_its_unset_fields_is_recognized(kind, sent, monkeypatch):
    c = canteen(kind, details=Report)
    async with c.app.open("memory:"):
        monkeypatch.setattr(AppEvaluation, "_canonical", lambda _, command: command)
        monkeypatch.setattr(Arguments, "with_given_nulls", lambda _, json: json)
        await c.call(EARLIER_ADA, "ada", sent.model_dump())
        monkeypatch.undo()
        assert [await c.call(caller, "ada", sent) for caller in (EARLIER_ADA, ADA)] == [1, 1]
        with pytest.raises(Refuse, match="key_reused"):
            await c.call(EARLIER_ADA, "ada", Report(of=Filter(year=2027)))


@pytest.mark.parametrize("kind", ["command", "job"])
async def test_leaving_a_field_is_no_retry_of_clearing_it(kind):
    c = canteen(kind, details=Filter)
    async with c.app.open("memory:"):
        await c.call(None, "ada", Filter(year=1, region=None))
        with pytest.raises(Refuse, match="key_reused"):
            await c.call(None, "ada", Filter(year=1))


async def test_a_callers_stamp_of_a_migrated_step_gets_no_other_calls_reply():
    c = canteen("command")

    async def as_forwarded_by_release_0_6(caller, card):
        call = c.function.call_from(msgspec.json.encode({"card": card, "what": 6}))
        step = c.function.as_step(call, is_migrated=True)
        reply = await c.function._backend().call(c.function, step, Options("k", caller=caller))
        return int(value_in(reply))

    async with c.app.open("memory:"):
        assert await c.call(EARLIER_ADA, "ada", 5) == 1
        assert await as_forwarded_by_release_0_6(BOB, "bob") == 2
        with pytest.raises(Refuse, match="key_reused"):
            await as_forwarded_by_release_0_6(replace(BOB, shares_keys=True), "bob")
    assert c.runs == ["ada", "bob"]


async def test_a_callers_stamp_of_a_migrated_step_gets_no_reply_from_another_partition():
    old, new = billing(internal=False), billing(OF_COMMAND, internal=False)
    engine, shop = MemoryEngine(), Caller("key:shop", ("client",))
    async with old.app.open(engine, partitions=4):
        assert await old.settle.using(key="k", caller=shop).call(1, Decimal(5)) == 500
    async with new.app.open(engine, partitions=4):
        for account in range(12):
            call = new.settle.call_from(msgspec.json.encode({"account": account, "cents": 1}))
            step = new.settle.as_step(call, is_migrated=True)
            reply = await new.settle._backend().call(new.settle, step, Options("k", caller=shop))
            with pytest.raises(Refuse, match="key_reused"):
                value_in(reply)


@pytest.mark.parametrize("in_batch", [False, True])
async def test_an_anonymous_request_to_a_secured_node_is_never_a_migrated_step(tmp_path, monkeypatch, in_batch):
    async def charge(card):
        arguments = {"card": card, "what": 5}
        if in_batch:
            batch = [{"name": "charge", "arguments": arguments, "key": '"k"'}]
            return await site.http.post("/commands/-/batch", json=batch)
        return await site.http.post("/commands/charge", json=arguments, headers={"idempotency-key": '"k"'})

    # As if each stamp had the flag, and had come through a node of 0.6.0.
    monkeypatch.setattr("ropewalk.app.state_machine.execution.evaluation.is_migrated_step", lambda _: True)
    c = canteen("command")
    async with secured(c.app.service(), access_folder(tmp_path, anonymous='["client"]')) as site:
        await charge("ada")
        assert "key_reused" in (await charge("bob")).text
    assert c.runs == ["ada"]


async def test_a_follower_forwards_the_earlier_key():
    c = canteen("command")
    call = c.function.call_from(b'{"card": "ada", "what": 5}')
    async with asyncio.timeout(60), two_nodes(c.app.service()) as (first, second):
        for node, caller in (first, EARLIER_ADA), (second, ADA), (first, ADA):
            assert value_in(await EmbeddedBackend(node).call(c.function, call, Options("k", caller=caller))) == b"1"


async def users(site, kind="card"):
    """Return the headers of one user with its keys under its name alone, and as a limited proxy's."""
    limits = {"gate": {}, "ada": {kind: "ada"}}
    return [await site.key(name, "proxy", "client", only=only) | SAME for name, only in limits.items()]


async def test_the_routes_of_commands_find_the_earlier_reply(tmp_path):
    c, arguments = canteen("command"), {"card": "ada", "what": 5}
    async with secured(c.app.service(), tmp_path) as site:
        for headers in await users(site):
            assert (await site.http.post("/commands/charge", json=arguments, headers=headers)).json()["reply"] == 1
        batch = [{"name": "charge", "arguments": arguments, "key": headers.pop("idempotency-key")}]
        assert '"result":1' in (await site.http.post("/commands/-/batch", json=batch, headers=headers)).text


async def test_a_batch_of_starts_has_earlier_and_new_runs(tmp_path):
    batch = [{"key": key, "arguments": {"card": "ada", "what": 5}} for key in "abc"]
    async with secured(canteen("job").app.service(), tmp_path) as site:
        first, second = [
            (await site.http.post("/job-runs/charge/batch", json=body, headers=headers)).json()["answer"]
            for body, headers in zip((batch[1:2], batch), await users(site), strict=True)
        ]
    assert ([each[-1] for each in second], second[1:2]) == ([*"abc"], first)


@pytest.mark.parametrize(("rule", "status"), [("counter", 200), (IN_HANDLER, 422)])
async def test_a_services_command_takes_effect_once(tmp_path, rule, status):
    router = Router()
    router.command("/add", "Add", Add, answer=int, owner={"card": rule})
    async with secured(with_operations(counters(), *operations_of(router.endpoints)), tmp_path) as site:
        earlier, limited = await users(site)
        first, retry, other = [
            await site.http.post("/add", json=ADD | {"counter": "ada"}, headers=headers)
            for headers in (earlier, limited, limited | {"idempotency-key": '"other"'})
        ]
    assert (first.json(), retry.status_code, other.json()) == (1, status, 2)


async def test_a_command_that_a_handler_passes_to_its_node_takes_effect_once(tmp_path):
    async def add(service, command: Add, terms) -> int:
        return (await service.call(command, request_id=terms.request_id, caller=terms.caller)).value

    router = Router()
    router.endpoint("/add", "Add", Add, answer=int, handler=add, method="POST", owner={"card": "counter"})
    async with secured(with_operations(counters(), *operations_of(router.endpoints)), tmp_path) as site:
        body = ADD | {"counter": "ada"}
        responses = [await site.http.post("/add", json=body, headers=each) for each in await users(site)]
    assert [each.json() for each in responses] == [1, 1]


async def test_a_command_of_the_lock_service_takes_effect_once(tmp_path):
    async with secured(coordination, tmp_path) as site:
        earlier, limited = await users(site, "space")
        _, retry, other = [
            await site.http.post("/counters/add", json={"name": "ada/a"}, headers=headers)
            for headers in (earlier, limited, limited | {"idempotency-key": '"other"'})
        ]
    assert (retry.status_code, other.json()["value"]) == (422, 2)


async def test_a_services_batch_takes_effect_once(tmp_path):
    async with secured(replace(counters(), needs="browse"), tmp_path) as site:
        earlier, limited = await users(site)
        _, retry, other = [
            await site.http.post("/commands", json=[ADD | {"type": Add.__struct_config__.tag}] * 2, headers=headers)
            for headers in (earlier, limited, limited | {"idempotency-key": '"other"'})
        ]
    assert (retry.status_code, other.json()["replies"]) == (422, [3, 4])


async def test_an_apps_batch_of_commands_refuses_a_limited_caller(tmp_path):
    app = App("canteen")

    @app.command(needs="browse")
    def vote() -> None:
        pass

    async with secured(app.service(), tmp_path) as site:
        batch = [{"name": "vote", "arguments": {}}]
        responses = [await site.http.post("/commands", json=batch, headers=each) for each in await users(site)]
    assert [each.status_code for each in responses] == [200, 403]


def test_earlier_ids_reach_the_leader():
    sent = [Request(NO_ID, b"a"), RekeyedRequest(b"new", b"b", ADA, EarlierId(b"old", b"new", True))]
    plain, notes = split_forwarded(sent)
    received = msgspec.msgpack.decode(msgspec.msgpack.encode(notes), type=list[ForwardedCallers])
    assert join_forwarded(plain, received) == sent
