"""A text for `cancel`, `forget` or `answer` names one run, even if a tenant's key has the form of another's id."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import UUID

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.access import IN_HANDLER
from ropewalk.coordination.jobs import client
from ropewalk.coordination.jobs.messages import AddShards, SplitQueue
from ropewalk.core.callers import Caller
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.test_secret_copies import dead_letters
from tests.effects.machines import pause

HOUR = timedelta(hours=1)
ACTIONS = [
    ("settle", "answer"),
    ("settle", "cancel"),
    ("settle", "forget"),
    ("extract", "cancel"),
    ("extract", "forget"),
]


def claims(*, has_owner):
    """Work that is left alone adds its tenant to `untouched` after an hour."""
    app, untouched, owner = App("claims"), [], {"tenant": "tenant"} if has_owner else None

    @app.job(reuse="never")
    def extract(tenant: str) -> None:
        untouched.append(tenant)

    @app.command(internal=True)
    def expire(tenant: str) -> None:
        untouched.append(tenant)

    @app.workflow(reuse="never")
    async def settle(flow: Flow, tenant: str) -> None:
        if await flow.wait("decision", timeout_s=HOUR) is None:
            await flow.do(extract, tenant)

    @app.workflow(reuse="never")
    async def audit(flow: Flow, tenant: str) -> None:
        if await flow.wait("decision", timeout_s=HOUR) is None:
            await flow.do(extract, tenant)

    @app.command
    def begin(name: str, tenant: str, key: str | None) -> str:
        options = {"settle": {}, "audit": {}, "extract": {"after": HOUR}, "expire": {"after": HOUR, "replace": False}}
        return app.code.functions[name].using(key=key, **options[name]).enqueue(tenant)

    @app.command(owner=owner)
    def act(name: str, action: str, tenant: str, text: str) -> None:
        if action == "answer":
            settle.answer(text, "decision", True)
        else:
            getattr(app if name == "app" else app.code.functions[name], action)(text)

    return SimpleNamespace(**locals())


@pytest.fixture(params=[1, 3])
def partitions(request):
    return request.param


@pytest.mark.parametrize(("name", "action"), ACTIONS)
@pytest.mark.parametrize("has_own_run", [True, False])
@pytest.mark.parametrize("victims_key", ["north:1", "north:é", "{}-north:1"])
def test_an_owners_key_names_no_other_run(name, action, has_own_run, victims_key, partitions):
    c = claims(has_owner=True)
    with c.app.test(partitions=partitions) as test:
        key = c.begin.call_sync(name, "north", victims_key.format(name))
        if has_own_run:
            c.begin.call_sync(name, name, key)
        c.act.call_sync(name, action, name, key)
        test.advance(2 * HOUR)
        assert (c.untouched, dead_letters(test)) == (["north"], int(action == "answer" and not has_own_run))


@pytest.mark.parametrize("name", ["settle", "extract"])
@pytest.mark.parametrize("victims_key", ["north:1", "north:é"])
def test_so_it_does_in_a_cancellation_of_any_functions_work(name, victims_key):
    c = claims(has_owner=True)
    with c.app.test() as test:
        key = c.begin.call_sync(name, "north", victims_key)
        c.begin.call_sync("audit", name, key)
        c.act.call_sync("app", "cancel", name, key)
        test.advance(2 * HOUR)
    assert c.untouched == ["north"]


def test_a_tenant_with_a_functions_name_can_pass_the_ids_of_its_own_runs():
    c = claims(has_owner=True)

    @c.app.job
    def export() -> None:
        c.untouched.append("export")

    @c.app.command(owner={"tenant": "tenant"})
    def begin_and_cancel(tenant: str) -> None:
        export.cancel(export.using(after=HOUR).enqueue())
        c.app.cancel(export.using(after=HOUR).enqueue())

    with c.app.test() as test:
        begin_and_cancel.call_sync("export")
        c.act.call_sync("extract", "cancel", "extract", c.begin.call_sync("extract", "extract", "extract:1"))
        test.advance(2 * HOUR)
    assert c.untouched == []


def test_an_answer_reaches_no_scheduled_run_of_another_workflow():
    c, answers = claims(has_owner=False), []

    @c.app.schedule("0 1 1 1 *")
    @c.app.workflow(on_failure="stuck")
    async def payroll(flow: Flow) -> None:
        answers.append(await flow.wait("decision", timeout_s=HOUR))

    with c.app.test(now=datetime(2027, 1, 1, 0, 59, tzinfo=UTC)) as test:
        test.advance(minutes=2)
        c.act.call_sync("settle", "answer", "north", "payroll@2027-01-01T01:00:00Z")
        test.advance(2 * HOUR)
    assert answers == [None]


def test_a_callers_limit_counts_as_the_commands_owner():
    c = claims(has_owner=False)

    @c.app.command(owner={"tenant": IN_HANDLER})
    def withdraw(id: str) -> None:
        c.extract.cancel(f"{c.app.caller().only['tenant']}:{id}")

    with c.app.test() as test:
        c.begin.call_sync("extract", "north", "north:1")
        withdraw.using(caller=Caller("eve", ("client",), {"tenant": "extract"})).call_sync("north:1")
        test.advance(2 * HOUR)
        assert (c.untouched, dead_letters(test)) == (["north"], 0)


@pytest.mark.parametrize(("name", "action"), ACTIONS)
@pytest.mark.parametrize("has_owner", [True, False])
def test_a_text_that_names_two_runs_changes_neither(name, action, has_owner, partitions, caplog):
    c = claims(has_owner=has_owner)
    with c.app.test(partitions=partitions) as test:
        text = c.begin.call_sync(name, "north", "north:1")
        c.begin.call_sync(name, name, text)
        c.act.call_sync(name, action, "north", text)
        c.act.call_sync("app", "cancel", "north", text)
        test.advance(2 * HOUR)
    assert sorted(c.untouched) == sorted(["north", name])
    assert f"the runs {name + ':' + min('north:1', text)!r} and" in caplog.text


@pytest.mark.parametrize(("name", "action"), ACTIONS)
def test_a_key_whose_run_is_long_deleted_names_no_other_run(name, action, caplog):
    c, key = claims(has_owner=False), f"{name}:north:1"
    with c.app.test() as test:
        c.begin.call_sync(name, name, key)
        test.advance(days=100)
        c.begin.call_sync(name, "north", "north:1")
        c.act.call_sync(name, action, name, key)
        test.advance(2 * HOUR)
    assert (c.untouched, "Neither was changed" in caplog.text) == ([name, "north"], True)


@pytest.mark.parametrize(("name", "action"), ACTIONS)
@pytest.mark.parametrize("key", [None, "north:1", "{}:7"])
@pytest.mark.parametrize("has_owner", [True, False])
def test_ids_and_keys_that_name_one_run_reach_it(name, action, key, has_owner, partitions):
    c, key = claims(has_owner=has_owner), key and key.format(name)
    with c.app.test(partitions=partitions) as test:
        c.act.call_sync(name, action, "north", c.begin.call_sync(name, "by id", key))
        if key:
            c.begin.call_sync(name, "by key", f"{key}0")
            c.act.call_sync(name, action, "north", f"{key}0")
        test.advance(2 * HOUR)
        assert (c.untouched, dead_letters(test)) == ([], 0)


@pytest.mark.parametrize("change", [SplitQueue("extract"), AddShards(2)], ids=["split", "shards"])
def test_a_cancellation_has_its_rivals_in_any_partition_of_the_queue(change):
    c = claims(has_owner=False)

    async def main():
        async with c.app.open("memory:", clock_ns=virtual_loop().now_ns) as node:
            text = await c.begin.call("extract", "north", "north:1")
            await c.begin.call("extract", "extract", text)
            alone = await c.begin.call("extract", "south", "south:1")
            await client.submit(node, change)
            await pause(10)
            for each in text, alone:
                await c.act.call("extract", "cancel", "north", each)
            await pause(3_700)
            return sum(len(each.partition.aside) for each in node.companions["claims-jobs"].local_replicas)

    assert (run_virtual(main()), sorted(c.untouched)) == (2, ["extract", "north"])


def test_an_answer_reaches_no_run_of_another_workflow():
    c = claims(has_owner=False)
    with c.app.test() as test:
        parent = c.begin.call_sync("audit", "north", "north:1")
        c.act.call_sync("settle", "answer", "audit", parent)
        test.advance(2 * HOUR)
        assert (c.untouched, dead_letters(test)) == (["north"], 1)


def test_an_answer_reaches_a_child_by_its_id_which_begins_with_its_parents():
    c, ids = claims(has_owner=True), []

    @c.app.workflow
    async def review(flow: Flow) -> bool | None:
        ids.append(flow.id)
        return await flow.wait("decision", timeout_s=HOUR)

    @c.app.workflow
    async def appeal(flow: Flow) -> bool | None:
        return await flow.do(review)

    @c.app.command
    def decide() -> None:
        review.answer(ids[0], "decision", True)

    with c.app.test():
        run = appeal.start_sync()
        decide.call_sync()
        assert (ids[0].startswith("appeal:"), run.result_sync()) == (True, True)


def test_a_timers_key_names_no_other_timer():
    for has_owner in True, False:
        c, key = claims(has_owner=has_owner), "claims/expire:north/1"
        with c.app.test() as test:
            c.begin.call_sync("expire", "north", "north/1")
            c.begin.call_sync("expire", "claims", key)
            if has_owner:
                c.act.call_sync("expire", "cancel", "claims", key)
            else:
                with pytest.raises(Refuse, match="the id of one call of expire, and the key of another"):
                    c.act.call_sync("expire", "cancel", "claims", key)
            test.advance(2 * HOUR)
        assert c.untouched == (["north"] if has_owner else ["north", "claims"])


@pytest.mark.parametrize(
    "key", ["10\u00a0000", "a\u200cb", "x" * 129, "x" * 300, "a/b", "a\nb", "a\0b", UUID(int=7), bytes(16)], ids=repr
)
@pytest.mark.parametrize("is_early", [False, True])
def test_an_answer_takes_each_key_that_a_start_takes(key, is_early, partitions):
    c = claims(has_owner=False)

    @c.app.command
    def decide() -> None:
        c.settle.answer(key, "decision", True)

    with c.app.test(partitions=partitions) as test:
        if is_early:
            decide.call_sync()
        c.settle.using(key=key).start_sync("north")
        if not is_early:
            decide.call_sync()
        test.advance(2 * HOUR)
        assert (c.untouched, dead_letters(test)) == ([], 0)
