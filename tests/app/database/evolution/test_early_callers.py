"""A node or worker that gets changed parameters before the leader does waits for the deploy."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Annotated

import pytest
from msgspec import Meta

from ropewalk import App, Flow, Refuse
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.messages import StampedCall
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.background.worker_reports import reporting_to
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.ports import claim_ports
from ropewalk.http.application import Edge
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.http.server import serving_application
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until


def first(item: int) -> str:
    return "first"


def added(item: int, count: int = 1) -> str:
    return "added"


def renamed(product: int) -> str:
    return "renamed"


def removed() -> str:
    return "removed"


def retyped(item: str) -> str:
    return "retyped"


def bounded(item: Annotated[int, Meta(le=5)]) -> str:
    return "bounded"


CHANGES = {added: (7, 3), renamed: (7,), removed: (), retyped: ("tea",)}


def shop(**functions):
    """Return an app with these commands, and work that calls one by name. Nothing has a second try."""
    app, effects = App("shop"), []
    commands = {name: app.command(name=name)(each) for name, each in functions.items()}

    @app.job(tries=1)
    def ship(name: str) -> str:
        effects.append(name)
        return commands[name].call_sync(*CHANGES[functions[name]])

    @app.workflow
    async def order(flow: Flow, name: str) -> str:
        return await flow.do(commands[name], *CHANGES[functions[name]], tries=1)

    return SimpleNamespace(app=app, effects=effects, ship=ship, order=order, **commands)


def forward(node, leader, *arguments):
    call = node.sell._call_of(arguments, {})
    stamped = StampedCall("sell", call.arguments, stamp=node.sell.contracts.for_leader())
    return node.sell.result_in(leader.sell._backend().call_sync(leader.sell, stamped, Options("key")))


@pytest.mark.parametrize("change", CHANGES)
def test_a_new_node_s_call_is_not_accepted_and_its_key_stays_free(change):
    old, new = shop(sell=first), shop(sell=change)
    with old.app.test() as test:
        with pytest.raises(NotAccepted, match="Finish the deploy"):
            forward(new, old, *CHANGES[change])
        test.restart(new.app)
        assert forward(new, new, *CHANGES[change]) == change.__name__


def test_the_old_leader_runs_a_call_whose_new_parameter_has_its_default():
    with (old := shop(sell=first)).app.test():
        assert forward(shop(sell=added), old, 7, 1) == "first"


def test_the_refusal_of_a_parameter_that_a_rollback_brings_back_is_not_stored():
    old, new = shop(sell=added), shop(sell=first)
    with old.app.test() as test:
        test.restart(new.app)
        with pytest.raises(Refuse, match="invalid_argument"):
            forward(old, new, 7, 3)
        test.restart(old.app)
        assert forward(old, old, 7, 3) == "added"


def test_the_refusal_by_a_bound_that_the_deploy_loosens_is_not_stored():
    old, new = shop(sell=bounded), shop(sell=first)
    with old.app.test() as test:
        with pytest.raises(NotAccepted, match="Finish the deploy"):
            forward(new, old, 7)
        test.restart(new.app)
        assert forward(new, new, 7) == "first"


def test_a_command_s_own_invalid_argument_is_stored():
    def refusing(item: int) -> str:
        raise Refuse("invalid_argument")

    old, new = shop(sell=refusing), shop(sell=first)
    with old.app.test() as test:
        for leader in old, new:
            test.restart(leader.app)
            with pytest.raises(Refuse, match="invalid_argument"):
                forward(new, leader, 7)


def test_a_step_on_a_new_node_outwaits_its_deadline():
    async def main():
        shared, clock_ns = SharedMemory(), virtual_loop().now_ns
        old, new = shop(sell=first), shop(sell=added)
        async with (
            old.app.open(shared.engine(), clock_ns=clock_ns, work=False),
            new.app.open(shared.engine(), clock_ns=clock_ns) as node,
        ):
            run = await new.order.start("sell")
            await seconds_pass(35)
            assert [each.subject for each in health_of(node).notices] == ["shop/sell"]
            await node.cluster.move("shop/0", "member-2")
            assert await run.result() == "added"

    run_virtual(main())


def test_a_bound_refuses_a_worker_that_has_the_same_parameters():
    def other_result(item: int) -> int: ...

    worker, server = shop(sell=other_result), shop(sell=bounded)
    worker.app.code.is_worker = True
    with server.app.test(), pytest.raises(Refuse, match="invalid_argument"):
        server.sell.call_from(b'{"item":7}', worker.sell.contracts.for_server(is_exact=True))


def test_the_steps_and_jobs_of_an_early_worker_wait_are_listed_and_use_no_try():
    changed = {each.__name__: each for each in CHANGES}
    functions = changed | {"absent": added}
    old, new, worker = shop(**dict.fromkeys(changed, first)), shop(**functions), shop(**functions)
    worker.app.code.is_worker = True
    engine, [port] = MemoryEngine(), claim_ports(1)
    urls = [f"http://127.0.0.1:{port}"]

    @asynccontextmanager
    async def serving(code):
        async with code.app.open(engine, work=False) as node, serving_application(Edge(node), port=port):
            yield node

    async def main():
        async with (
            worker.app.connect(*urls),
            reporting_to(urls, worker.app.code),
            running_jobs(urls, kinds_of(worker.app.code), lease_s=600, grace_s=0),
        ):
            async with serving(old) as node:
                runs = [await each.start(name) for each in (worker.order, worker.ship) for name in functions]
                await until(lambda: len(health_of(node).notices) == len(functions))
                await until(lambda: "declined_jobs" in [each.kind for each in health_of(node).attention])
                # On a slow machine, the deadline may pass before the first answer.
                with pytest.raises((NotAccepted, OutcomeUnknown)):
                    await worker.removed.using(deadline_s=1.9).call()
            async with serving(new):
                return [await each.result() for each in runs]

    assert asyncio.run(main()) == [each.__name__ for each in functions.values()] * 2
    assert sorted(worker.effects) == sorted(functions)
