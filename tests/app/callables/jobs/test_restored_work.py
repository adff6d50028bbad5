"""Work that a restore repeats keeps its idempotency keys, and waits until the data is resumed."""

from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from benchmarks.loads.data_copies import clone_folder
from ropewalk import App, Flow, this_step
from ropewalk.app.database.store.schema import KEY_EPOCH
from ropewalk.app.database.transactions.key_epochs import NUMBER_BYTES, current
from ropewalk.core.codec import Kind
from ropewalk.core.event_feed import Feed
from ropewalk.core.mailbox import Evaluated
from tests.cli.running import asked, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

app, charges, plans = App("renewals"), [], ["a", "b", "b"]

BACKUP = Path(__file__).parents[2] / "stored/renewals.backup"
"""Two partitions of machine version 4, just after `subscribe` for each of `NAMES`. Its timers are long overdue."""

NAMES = "ada", "bob", "eve"


@dataclass
class Trial:
    name: str
    until: datetime


trials = app.table(Trial, key="name", expires="until")


@app.job
def charge(plan: str) -> None:
    charges.append((plan, this_step().key))


@app.command(internal=True)
def bill(plan: str) -> None:
    charge.enqueue(plan)


@app.workflow
async def child(flow: Flow) -> None:
    await flow.do(charge, "child")


@app.schedule("0 3 1 1 *")
@app.workflow(on_failure="compensate")
async def collect(flow: Flow) -> None:
    await flow.do(charge, "step")
    await flow.do(bill, "command step")
    await flow.do(child)


@app.schedule("0 2 1 1 *")
@app.command
def renew() -> None:
    for plan in plans:
        charge.enqueue(plan)
    bill.using(after=timedelta(seconds=1)).enqueue("chained")
    collect.enqueue()


@app.workflow(reuse="same")
async def approval(flow: Flow) -> str | None:
    return await flow.wait("approve", timeout_s=10)


@app.command
def subscribe(name: str) -> None:
    trials.add(Trial(name, until := app.now() + timedelta(seconds=10)))
    renew.using(at=until).enqueue()
    approval.using(key=name).enqueue()


@app.command
def charge_once() -> str:
    return charge.using(after=timedelta(days=1)).enqueue("once")


@app.query
def trial_counts() -> tuple[int, int]:
    return len(trials), sum(name in trials for name in NAMES)


@pytest.mark.parametrize("partitions", [1, 3])
def test_repeated_timers_and_schedules_give_their_jobs_the_same_keys(partitions):
    charges.clear()
    with app.test(now=datetime(2020, 1, 1, tzinfo=UTC)) as test:
        subscribe.call_sync("ada")
        subscribe.call_sync("bob")
        backup = deepcopy(test._logs)
        test.advance(hours=4)
        before = sorted(charges)
        assert len({key for _, key in before}) == len(before) == 3 * 7 + 3
        charges.clear()
        plans.reverse()
        test._logs, test._group.now_ns = backup, test._now_ns - (4 * 3_600 - 1) * 10**9
        test.restart()
        if partitions > 1:
            test.split(partitions=partitions)
        test._group.now_ns += 9 * 3_600 * 10**9
        test.advance(seconds=1)
        assert sorted(charges) == before


def test_a_request_key_that_is_used_again_gives_new_keys():
    charges.clear()
    with app.test(now=datetime(2020, 2, 1, tzinfo=UTC)) as test:
        for _ in range(2):
            renew.using(key="k").call_sync()
            test.advance(days=3)
            subscribe.call_sync("ada")
    assert len({key for _, key in charges}) == 3 * 7


def _restore(test, backup, *, after):
    """Replace a test's logs, as a restore does `after` the time of their backup."""
    logs, time_ns = deepcopy(backup)
    test._logs, test._group.now_ns = logs, time_ns
    test.restart()
    test._append(0, Kind.BATCH, [], [Evaluated(test._partitions[0].machine.results_resting_key_epoch(time_ns))])
    test._group.now_ns += int(after.total_seconds()) * 10**9


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("idle_days", [0, 3])
def test_a_resent_request_gets_its_first_keys_and_a_month_later_new_ones(partitions, idle_days):
    shop, keys = App("shop"), []

    @shop.job
    def pay(what: str) -> None:
        keys.append(this_step().key)

    @shop.command
    def check_out() -> None:
        pay.enqueue("directly")
        shop.publish("sold", "ada", shop.now())

    @shop.subscribe(shop, "sold")
    def ship(name: str) -> None:
        pay.enqueue("for an event")

    def keys_of(key):
        keys.clear()
        check_out.using(key=key).call_sync()
        test.advance(seconds=1)
        return set(keys)

    with shop.test(now=datetime(2020, 2, 1, tzinfo=UTC)) as test:
        test.advance(days=idle_days, seconds=1)
        backup = deepcopy(test._logs), test._now_ns
        other, first = keys_of("cart-6"), keys_of("cart-7")
        _restore(test, backup, after=timedelta(days=5))
        if partitions > 1:
            test.split(partitions=partitions)
        assert keys_of("cart-7") == first
        test.advance(hours=23)
        assert keys_of("cart-6") == other
        test.advance(days=30)
        assert len(keys_of("cart-8") | keys_of("cart-7") | first | other) == 8


def test_stored_epochs_and_seeds_of_events_are_read():
    begun, resting = bytes.fromhex("00000000000000070000000000000064"), bytes.fromhex("0000000000000007")
    assert current(begun, time_ns=109, period_ns=10) == begun
    assert current(begun, time_ns=110, period_ns=10).hex() == "0000000000000008000000000000006e"
    assert current(resting, time_ns=110, period_ns=10).hex() == "0000000000000007000000000000006e"
    (feed := Feed()).load(b"\x92\x01\x91\x93\x01\x02\x95\xa1k\xa1s\xc4\x00\xc4\x00\xc4\x01x")
    assert feed.behind(0, limit=1)[0].event.seed == b"x"
    assert feed.canonical() == b"\x92\x01\x91\x93\x01\x02\x94\xa1k\xa1s\xc4\x00\xc4\x00"


def test_the_restore_command_rests_the_epoch_of_keys(tmp_path):
    with running("serve", f"{__name__}:app") as node, app.connect(node.url):
        assert ropewalk("backup", f"{tmp_path}/backup", "--url", node.url).returncode == 0
        first = charge_once.using(key="cart-7").call_sync()
    assert ropewalk("restore", f"{tmp_path}/backup", "--engine", f"sqlite:{tmp_path}/new").returncode == 0
    with app.open(f"sqlite:{tmp_path}/new") as node:
        assert len(node.partitions[0].partition.machine.store.get(KEY_EPOCH)) == NUMBER_BYTES
        assert charge_once.using(key="cart-7").call_sync() == first


def test_an_event_that_is_delivered_again_gives_its_job_the_same_key(tmp_path):
    source, subscriber, keys = App("source"), App("subscriber"), []

    @source.command
    def sell() -> None:
        source.publish("sold", "ada")

    @subscriber.job
    def mail() -> None:
        keys.append(this_step().key)

    @subscriber.subscribe(source, "sold")
    def thank(name: str) -> None:
        mail.enqueue()

    with source.open(f"sqlite:{tmp_path}/1"):
        sell.call_sync()
        sell.call_sync()
    clone_folder(tmp_path / "1", tmp_path / "2")
    for copy in 1, 2:
        with subscriber.open(f"sqlite:{tmp_path}/{copy}", together=[source]):
            until_sync(lambda count: len(keys) == count, 2 * copy)
    assert len(set(keys)) == 2


@pytest.mark.parametrize("options", [(), (f"{__name__}:app", "--partitions", "4")])
def test_held_timers_outlast_a_restart_and_a_split_until_they_are_resumed(tmp_path, options):
    engine = "--engine", f"sqlite:{tmp_path}/new"
    restored = ropewalk("restore", str(BACKUP), *options, *engine, "--hold-timers")
    assert "ropewalk resume" in restored.stdout, restored.stderr
    assert "Traceback" not in restored.stderr
    assert "renewals, runs of approval: 3 running" in restored.stdout
    assert "renewals, schedule renew" in restored.stdout
    with app.open(engine[1]):
        assert trial_counts.call_sync() == (3, 3)
    with running("serve", f"{__name__}:app", *engine) as node, app.connect(node.url):

        def count_bills():
            return sum(each["id"].startswith("charge:") for each in asked(node, "job", "list"))

        def needs_attention():
            return {each["kind"] for each in httpx.get(f"{node.url}/health").json()["attention"]}

        if not options:
            asked(node, "split", "--partitions", "4")
        assert "held" in needs_attention()
        assert (trial_counts.call_sync(), count_bills()) == ((3, 3), 0)
        approval.run_with_id("approval:ada").answer_sync("approve", "still in time")
        assert [asked(node, "job", "resume-timers")[0]["were_held"] for _ in range(2)] == [True, False]
        assert trial_counts.call_sync() == (0, 0)
        until_sync(lambda: count_bills() == 3 * 4 and not needs_attention() & {"held", "timers"})
