"""Every exception of an app's code is counted, grouped, logged with its traceback, and reaches Sentry."""

import json
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration
from ropewalk.app.state_machine.deploys.release_name import name_release
from ropewalk.errors import Failed, Rejected
from ropewalk.observability.error_groups import GROUPS_MAX
from ropewalk.observability.exception_log import PER_GROUP_MAX
from ropewalk.observability.function_meters import FunctionMeters
from ropewalk.observability.metrics import REGISTRY
from ropewalk.observability.tracebacks import capture
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.cli.running import ROOT
from tests.runtime.clocks.test_monotonic_clock import passed

KINDS = ["command", "handler", "job", "migration", "query", "step", "undo", "workflow"]


@dataclass
class Order:
    id: int


def look_up(key):
    password = "hunter" + str(2)
    return {"known": password}[key]


def faulty_app(*migrations):
    app = App("faulty", migrations=migrations)
    orders = app.table(Order)

    @app.command
    def place(id: int, key: str = "known") -> None:
        if id < 0:
            raise Refuse("negative")
        look_up(key)
        orders.put(Order(id))

    @app.command
    def announce() -> None:
        app.publish("placed", "1")

    @app.subscribe(app, "placed")
    def on_placed(id: str) -> None:
        look_up("handler")

    @app.query
    def read() -> None:
        look_up("query")

    @app.job(tries=1, reuse="same")
    def mail(key: str) -> None:
        if not key:
            raise Refuse("empty")
        look_up(key)

    async def charge() -> None:
        look_up("step")

    async def refund() -> None:
        look_up("undo")

    @app.workflow(on_failure="compensate")
    async def pay(flow: Flow) -> None:
        await flow.do(charge, undo=refund, tries=1)

    @app.workflow(reuse="same")
    async def approve(flow: Flow, key: str) -> None:
        await flow.do(mail, "known")
        look_up(key)
        await flow.wait("manager", timeout_s=3_600)

    return app


def broken_conversion() -> dict:
    return look_up("migration")


async def raise_everywhere():
    """Raise KeyError(kind) once in each kind of code, and refuse twice. Return the error groups."""
    app, engine, newer = faulty_app(), MemoryEngine(), faulty_app(Migration(1, "Order", convert=broken_conversion))
    calls = ["place", 1], ["place", -1], ["place", 1, "command"], ["announce"], ["read"], ["mail", "job"]
    async with app.open(engine, clock_ns=virtual_loop().now_ns):
        for name, *arguments in (*calls, ["mail", ""], ["pay"], ["approve", "workflow"]):
            with suppress(Rejected):
                await app.code.functions[name].call(*arguments)
        await passed(5)
    with pytest.raises(Rejected, match="doesn't fit the new code"):
        async with newer.open(engine, clock_ns=virtual_loop().now_ns):
            pass
    return [*app.code.meters.errors.values(), *newer.code.meters.errors.values()]


def test_each_kind_of_code_logs_and_groups_its_exception_and_no_refusal(caplog):
    groups = run_virtual(raise_everywhere())
    assert sorted((each.kind, each.message, each.count) for each in groups) == [(k, repr(k), 1) for k in KINDS]
    assert {each.location.rpartition(", ")[2] for each in groups} == {"in look_up"}
    assert ["in look_up" in each.exc_text for each in caplog.records if each.levelname == "ERROR"] == [True] * 8
    assert "hunter2" not in f"{groups}{caplog.text}"


WITH_SENTRY = """
import json, logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from tests.app.callables.test_exceptions import raise_everywhere, run_virtual

class InMemory(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            first = event["exception"]["values"][0]
            assert repr(event["tags"]["ropewalk.kind"]) == first["value"]
            events.append([first["value"], first["stacktrace"]["frames"][-1]["function"]])

for options in {}, {"integrations": [LoggingIntegration(event_level=logging.ERROR)]}:
    events = []
    sentry_sdk.init("http://key@127.0.0.1/1", transport=InMemory, **options)
    run_virtual(raise_everywhere())
    print(json.dumps(sorted(events)))
"""


def test_sentry_gets_each_exception_once_with_or_without_its_logging_integration():
    # In a process of its own, since the SDK patches other libraries for good.
    done = subprocess.run([sys.executable, "-c", WITH_SENTRY], cwd=ROOT, capture_output=True, text=True, check=False)
    assert [*map(json.loads, done.stdout.splitlines())] == [[[repr(k), "look_up"] for k in KINDS]] * 2, done.stderr


OVERLAPPING_ATTEMPTS = """
import asyncio, json, os, threading, sentry_sdk
from ropewalk import App, Flow

class Printer(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            crumbs = [each["message"] for each in event["breadcrumbs"]["values"] if each["category"] == "own"]
            print(json.dumps([
                event["exception"]["values"][-1]["value"], event["contexts"]["ropewalk"]["attempt"],
                event.get("user"), crumbs, event["transaction"], event["release"], event["tags"]["region"],
            ]))

os.environ["ROPEWALK_RELEASE"] = "v7"
sentry_sdk.init("http://key@127.0.0.1/1", transport=Printer, release="", auto_enabling_integrations=False)
sentry_sdk.set_tag("region", "eu")
app, together, seen = App("billing"), threading.Barrier(3), set()

def fail(user):
    if user not in seen:
        seen.add(user)
        sentry_sdk.set_user({"id": user})
        sentry_sdk.add_breadcrumb(category="own", message=user)
        together.wait(60)
    raise ValueError(user)

@app.job(tries=1)
def bill(user: str) -> None:
    fail(user)

@app.job(tries=1)
async def mail(user: str) -> None:
    await asyncio.to_thread(fail, user)

@app.workflow(on_failure="compensate")
async def pay(flow: Flow, user: str) -> None:
    await flow.do(fail, user, tries=2)

@app.command
def sign_in(user: str) -> None:
    sentry_sdk.set_user({"id": user})

async def main():
    async with app.open("memory:"):
        await sign_in.call("dee")
        calls = bill.call("ada"), mail.call("ben"), pay.call("cy")
        await asyncio.gather(*calls, return_exceptions=True)

asyncio.run(main())
"""


USERS_OF_CALLS = """
import asyncio, json, sentry_sdk
from ropewalk import App

class Printer(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps((event.get("user") or {}).get("id")))

sentry_sdk.init("http://key@127.0.0.1/1", transport=Printer, auto_enabling_integrations=False)
sentry_sdk.set_user({"id": "process"})
app = App("billing")

def act(user: str, fails: bool) -> None:
    if user:
        sentry_sdk.set_user({"id": user})
    if fails:
        raise ValueError(user)

functions = app.command(act, name="write"), app.query(act, name="read")

async def main():
    async with app.open("memory:"):
        for function in functions:
            for arguments in ("ada", True), ("", True), ("ben", False), ("", True):
                await asyncio.gather(function.call(*arguments), return_exceptions=True)

asyncio.run(main())
"""


def test_the_sentry_user_of_a_command_or_query_is_only_in_its_own_events():
    done = subprocess.run([sys.executable, "-c", USERS_OF_CALLS], capture_output=True, text=True, check=False)
    assert [*map(json.loads, done.stdout.splitlines())] == ["ada", "process", "process"] * 2, done.stderr


def test_each_attempt_has_its_own_sentry_scope_with_its_function_and_release():
    done = subprocess.run([sys.executable, "-c", OVERLAPPING_ATTEMPTS], capture_output=True, text=True, check=False)
    assert sorted(map(json.loads, done.stdout.splitlines())) == [
        ["ada", 1, {"id": "ada"}, ["ada"], "bill", "v7", "eu"],
        ["ben", 1, {"id": "ben"}, ["ben"], "mail", "v7", "eu"],
        ["cy", 1, {"id": "cy"}, ["cy"], "pay.fail", "v7", "eu"],
        ["cy", 2, None, [], "pay.fail", "v7", "eu"],
    ], done.stderr


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_flood_is_counted_whole_logged_in_part_and_needs_attention_until_it_ends(partitions, caplog):
    async def main():
        async with app.open(MemoryEngine(), clock_ns=virtual_loop().now_ns, partitions=partitions) as node:
            for number in range(30):
                with pytest.raises(Failed):
                    await place.call(number, f"secret {number}")
                with pytest.raises(Refuse):
                    await place.call(-1)
            with pytest.raises(Failed):
                await app.code.queries["read"].call()
            assert sum(bool(each.exc_info) for each in caplog.records) == PER_GROUP_MAX + 1
            await passed(61)
            [entry] = node.cluster.attention.entries()
            assert (entry.kind, entry.subject, "secret" in entry.text) == ("errors", "faulty/command/place", False)
            await place.call(1)
            assert node.cluster.attention.entries() == []
            with pytest.raises(Failed):
                await place.call(1, "again")
            assert "'again'" in caplog.text

    place = (app := faulty_app()).code.commands["place"]
    run_virtual(main())
    assert [each.count for each in app.code.meters.errors.values()] == [31, 1]
    for outcome, count in {"returned": 1, "refused": 30, "raised": 31}.items():
        labels = {"service": "faulty", "kind": "command", "function": "place", "outcome": outcome}
        assert REGISTRY.get_sample_value("ropewalk_function_outcomes_total", labels) == count


def test_a_timeout_counts_as_an_error_although_its_caller_gets_a_refusal():
    app = App("slow")

    @app.command(timeout_s=0.05)
    def spin() -> None:
        while True:
            len("work")

    with app.test(), pytest.raises(Refuse, match="time limit"):
        spin.call_sync()
    assert [(each.function, each.type) for each in app.code.meters.errors.values()] == [("spin", "TimeoutError")]


def test_the_list_drops_the_group_that_has_been_quiet_longest():
    meters = FunctionMeters()
    meters.reset(iter(range(10_000)).__next__)
    for number in range(2 * GROUPS_MAX):
        for name in "steady", f"job{number}":
            meters.of("job", name).report(ValueError("\ud800" * 1_000), "")
    counts = {each.function: each.count for each in meters.errors.values()}
    assert (len(counts), counts["steady"], "job0" in counts) == (GROUPS_MAX, 2 * GROUPS_MAX, False)


def test_a_deep_traceback_keeps_its_innermost_frames_and_marks_the_expression():
    def descend(depth):
        return descend(depth - 1) if depth else ["é", json.loads("{")]

    with pytest.raises(json.JSONDecodeError) as raised:
        descend(200)
    frames = capture(raised.value, ())[0].frames
    own = next(each for each in frames if each.is_users)
    assert (len(frames) < 20, own.source[slice(*own.columns)]) == (True, 'json.loads("{")')


def test_run_times_are_estimated_within_a_fifth():
    meter = FunctionMeters().of("job", "send")
    for ms in range(1, 1_001):
        meter.time(ms / 1_000)
    assert [*map(meter.counts().quantile_s, (0.5, 0.99))] == pytest.approx([0.5, 0.99], rel=0.2)


def test_a_release_is_named_by_its_source_with_helpers_and_not_by_its_folder(tmp_path, monkeypatch):
    source = "from ropewalk import App\nfrom named_tax import rate\napp = App('named')\n"
    names = []
    for place, rate in enumerate([19, 7, 19]):
        (folder := tmp_path / str(place)).mkdir()
        (folder / "named_shop.py").write_text(f"{source}@app.query\ndef tax() -> int: return rate()")
        (folder / "named_tax.py").write_text(f"def rate(): return {rate}")
        monkeypatch.syspath_prepend(folder)
        name_release(code := import_module("named_shop").app.code)
        names.append(code.meters.release)
        del sys.modules["named_shop"], sys.modules["named_tax"]
    assert names[0] == names[2] != names[1]


@pytest.mark.parametrize(
    "statement",
    [
        "from priced.rates import RATE",
        "from .rates import (\n    RATE,  # (in percent)\n)",
        "def lazy():\n    from . import missing, rates as other",
        "def lazy(): import os, priced.rates",
    ],
    ids=range(4),
)
def test_a_release_s_name_follows_import_statements_whether_or_not_they_have_run(statement, tmp_path, monkeypatch):
    source = f"from ropewalk import App\n{statement}\napp = App('named')\n@app.query\ndef tax() -> None: ..."
    names = []
    for place, (rate, loaded) in enumerate([(19, "shop"), (7, "shop"), (19, "rates")]):
        (folder := tmp_path / str(place) / "priced").mkdir(parents=True)
        for name, text in {"__init__": "", "shop": source, "rates": f"RATE = {rate}"}.items():
            (folder / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(folder.parent)
        import_module(f"priced.{loaded}")
        name_release(code := import_module("priced.shop").app.code)
        names.append(code.meters.release)
        for name in "priced", "priced.shop", "priced.rates":
            sys.modules.pop(name, None)
    assert names[0] == names[2] != names[1]
