"""No code that follows a rollback drops the fields that the rolled-back release has written."""

from pathlib import Path

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables.calls.contracts import listed_in
from ropewalk.app.callables.calls.event_handlers import is_deployed_by
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.store.schema import Schema, decode_schema
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.preflight.replays import replay_findings
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.errors import NotAccepted
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_matrix import data, release
from tests.app.state_machine.deploys.test_rollbacks import approving
from tests.app.state_machine.deploys.test_table_edits import fixed
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.splitting import split

EUROS = data(amount=int)(5_000)
PAYOUT = data(amount=int, currency=(str, "EUR"))
YEN = PAYOUT(5_000, "JPY")
DROP = [Migration(1, "Fee", dropped=["currency"])]
WAITING = ["timer", "job", "run", "plain_step", "job_step", "command_step", "answer", "event"]


def named(name, place, value, migrations=()):
    """Return a release that its name tells from others with the same types."""
    code = release(place, value, migrations, is_first=True)
    code.app.query(name=name)(code.read.function)
    return code


def write(code, test):
    """Let a release write its value. Return the events that no handler has got yet."""
    events = []
    if code.workflow:
        run = code.workflow.start_sync()
        if code.place == "answer":
            run.answer_sync("fee", code.value)
    else:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(test, "_offer", lambda *event: events.append(event))
            code.write.call_sync(7)
    return events


def play(test, releases, events):
    """Start each release, and let the work fall due under the last one."""
    for each in releases:
        test.restart(each.app)
    while events:
        test._offer(*events.pop())
    # A waiting event is due at once, and is tried each second.
    test.advance(minutes=1 if releases[-1].place == "event" else 61)
    return releases[-1].seen


@pytest.mark.parametrize("place", WAITING)
@pytest.mark.parametrize("ending", ["again", "fix", "drop"])
def test_hotfixes_leave_the_work_of_a_rolled_back_release_waiting(place, ending):
    old, hotfix, second = (named(name, place, EUROS) for name in ("old", "hotfix", "second"))
    new = named("new", place, YEN)
    last = {"again": new, "fix": named("fix", place, YEN), "drop": named("drop", place, EUROS, DROP)}[ending]
    with old.app.test() as test:
        test.restart(new.app)
        events = write(new, test)
        assert play(test, [old, hotfix], events) == play(test, [second, second], events) == []
        assert play(test, [last], events) == [last.value]


@pytest.mark.parametrize("place", WAITING)
def test_a_hotfix_runs_the_work_whose_new_field_has_its_default(place):
    old, new, hotfix = named("old", place, EUROS), named("new", place, PAYOUT(5_000)), named("hotfix", place, EUROS)
    with old.app.test() as test:
        test.restart(new.app)
        assert play(test, [old, hotfix], write(new, test)) == [EUROS]


@pytest.mark.parametrize("place", ["timer", "job", "plain_step"])
@pytest.mark.parametrize(
    "story", ["removal", "old new old new removal", "removal new removal", "old hotfix new removal"]
)
def test_a_release_may_remove_a_field_of_the_one_that_it_follows(place, story):
    code = {name: named(name, place, EUROS) for name in ("old", "hotfix", "removal")}
    code["new"] = named("new", place, YEN)
    with code["old"].app.test() as test:
        test.restart(code["new"].app)
        events = write(code["new"], test)
        assert play(test, [code[name] for name in story.split()], events) == [EUROS]


@pytest.mark.parametrize("place", ["reply", "job_result", "run_result"])
def test_a_hotfix_gives_no_stored_result_without_its_field(place):
    old, hotfix = (named(name, place, EUROS) for name in ("old", "hotfix"))
    new, fix = (named(name, place, YEN) for name in ("new", "fix"))
    with old.app.test() as test:
        test.restart(new.app)
        new.function.using(key="k").call_sync()
        for code in old, hotfix:
            test.restart(code.app)
            with pytest.raises(Refuse) as refusal:
                code.function.using(key="k").call_sync()
            assert refusal.value.code == "result_outdated"
        test.restart(fix.app)
        assert fix.function.using(key="k").call_sync() == YEN


def test_a_release_may_remove_a_field_that_a_fix_shares_with_the_rolled_back_release():
    old, removal = App("shop"), named("removal", "reply", EUROS)
    new, fix = (named(name, "reply", YEN) for name in ("new", "fix"))
    with old.test() as test:
        for app in new.app, old, fix.app:
            test.restart(app)
        fix.function.using(key="k").call_sync()
        test.restart(removal.app)
        assert removal.function.using(key="k").call_sync() == EUROS


def test_the_check_of_a_hotfix_names_the_runs_that_would_wait():
    old, new, hotfix = approving(False), approving(True), fixed(approving(False))
    with old.app.test() as test:
        test.restart(new.app)
        new.fulfil.start_sync()
        test.advance(seconds=15)
        test.restart(old.app)
        [finding] = replay_findings(hotfix.app.code, [test._partitions[-1].machine], test._machines[0].schema)
        assert "would wait for the release that was rolled back" in finding
        for code in hotfix, new:
            test.restart(code.app)
            test.advance(minutes=1)
    assert (hotfix.done, new.done) == ([], ["audited", "shipped"])


@pytest.mark.parametrize("client", ["new", "fix"])
def test_a_client_with_the_rolled_back_types_waits_unless_it_sends_the_default(client):
    def call(value):
        function = named(client, "client", YEN).function
        sent = hotfix.function.call_from(function._call_of((value,), {}).arguments, function.contracts.for_server())
        test.call_sync(hotfix.function, sent, Options())

    old, new, hotfix = named("old", "client", EUROS), named("new", "client", YEN), named("hotfix", "client", EUROS)
    with old.app.test() as test:
        play(test, [new, old, hotfix], [])
        with pytest.raises(NotAccepted, match="lacks the field `currency`"):
            call(YEN)
        call(PAYOUT(5_000))
    assert hotfix.seen == [EUROS]


def handled_by_fix(story):
    """Let each release publish. Return what a fix reads in the event of the last one, which is still on its way."""
    code = {name: named(name, "event", YEN if name in ("first", "new", "again") else EUROS) for name in story}
    fix = named("fix", "event", YEN)
    with code[story[0]].app.test() as test:
        for name in story[:-1]:
            test.restart(code[name].app)
            play(test, [code[name]], write(code[name], test))
        test.restart(code[story[-1]].app)
        return play(test, [fix], write(code[story[-1]], test))


@pytest.mark.parametrize("story", ["old new old hotfix", "old new again old hotfix second"])
def test_the_event_of_a_hotfix_gets_the_default_of_a_field_that_was_rolled_back(story):
    assert handled_by_fix(story.split()) == [PAYOUT(5_000)]


@pytest.mark.parametrize("story", ["old new old again removal", "first new first removal"])
def test_an_event_is_refused_after_a_rollback_if_its_own_lineage_has_removed_the_field(story):
    with pytest.raises(Exception, match="which its source has had"):
        handled_by_fix(story.split())


def test_a_field_whose_first_writer_is_not_marked_counts_as_removed(monkeypatch):
    """Release 0.12.0 marks no writers."""
    monkeypatch.setattr("ropewalk.app.node.background.field_check._note_writer", lambda *_: None)
    with pytest.raises(Exception, match="which its source has had"):
        handled_by_fix(["old", "new", "old", "hotfix"])


def test_the_handlers_that_a_hotfix_has_announced_do_not_bind_it_or_its_successors():
    old, new, hotfix = (named(name, "event", EUROS) for name in ("old", "new", "hotfix"))
    with old.app.test() as test:
        play(test, [new, old, hotfix], [])
        assert [is_deployed_by(each.app.code, new.app.code.release) for each in (old, hotfix)] == [True, False]


@pytest.mark.parametrize(("before", "place"), [("timer", "timer"), ("job", "job"), ("run", "run"), ("reply", "job")])
def test_the_work_waits_in_a_separate_worker_and_after_a_split_and_a_restore(before, place, monkeypatch):
    """In the last case, the queue begins with the new release, and misses the rollback."""
    old, new, hotfix = named("old", before, EUROS), named("new", place, YEN), named("hotfix", place, EUROS)
    worker, fix = named("hotfix", place, EUROS), named("fix", place, YEN)

    async def main():
        monkeypatch.setattr("time.time_ns", virtual_loop().now_ns)
        engine, options = MemoryEngine(), {"work": False, "clock_ns": virtual_loop().now_ns}
        for code in old, new, old:
            async with code.app.open(engine, **options):
                await seconds_pass(1)
                if code is new:
                    await new.write.call(7)
                    await seconds_pass(1)
        async with hotfix.app.open(engine, **options) as node:
            await split(node, partitions=2)
            async with open_backup(node) as backup:
                await restore(backup.frames(), engine := MemoryEngine(), on_part=len)
        virtual_loop().leap(3_600)
        async with hotfix.app.open(engine, **options) as node:
            if place == "timer":
                await seconds_pass(5)
            else:
                async with running_jobs(node, kinds_of(worker.app.code)):
                    await seconds_pass(5)
        async with fix.app.open(engine, clock_ns=virtual_loop().now_ns):
            await seconds_pass(10)

    run_virtual(main())
    assert (hotfix.seen, worker.seen, fix.seen) == ([], [], [YEN])


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_release_that_leads_again_is_not_left_behind_even_without_a_call(partitions, monkeypatch):
    old, new, removal = named("old", "job", EUROS), named("new", "job", YEN), named("removal", "job", EUROS)

    async def main():
        monkeypatch.setattr("time.time_ns", virtual_loop().now_ns)
        engine = MemoryEngine()
        for turn, code in enumerate([old, new, old, new, removal]):
            async with code.app.open(engine, partitions=partitions, clock_ns=virtual_loop().now_ns):
                if turn == 1:
                    await new.write.call(7)
                if code is removal:
                    virtual_loop().leap(3_600)
                await seconds_pass(1)

    run_virtual(main())
    assert removal.seen == [EUROS]


def after(schema, *releases):
    for each in releases:
        schema = reconciled(schema, each.app.code, OrderedStore())
    return schema


def test_later_deploys_do_not_push_out_a_release_that_was_left_behind(monkeypatch):
    monkeypatch.setattr("ropewalk.app.state_machine.deploys.migrations._RELEASES_KEPT", 3)
    old, new, *later = (named(f"release_{number}", "timer", EUROS) for number in range(8))
    schema = after(Schema(), old, new, old, *later)
    assert len(schema.releases) == 4
    assert schema.newer_than(later[-1].app.code.release) == [new.app.code.release]


def sample():
    """Return the content of `stored/hotfixed-schema.msgpack`, which is never written again."""
    old, new, hotfix = named("old", "timer", EUROS), named("new", "timer", YEN), named("hotfix", "timer", EUROS)
    return msgspec.msgpack.encode(after(Schema(), old, new, old, hotfix, new))


def test_the_stored_schema_tells_which_releases_were_left_behind():
    schema = decode_schema((Path(__file__).parents[2] / "stored/hotfixed-schema.msgpack").read_bytes())
    old, new, hotfix = schema.releases
    assert [schema.newer_than(each) for each in (old, new, hotfix, b"next")] == [
        [new, hotfix],
        [hotfix],
        [new],
        [hotfix],
    ]
    assert [each.release for each in listed_in(schema.contracts)["take"]] == [old, old, new]
