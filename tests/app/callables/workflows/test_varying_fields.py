"""A run stops before it passes on a value that differs at each replay, such as a new `uuid4` default."""

from collections import Counter
from dataclasses import field, make_dataclass
from types import SimpleNamespace
from uuid import uuid4

import msgspec
import pytest
from click.testing import CliRunner
from pydantic import BaseModel, Field, SecretStr, create_model
from pydantic.dataclasses import dataclass as pydantic_dataclass

from ropewalk import App, Flow
from ropewalk.app.database.rows.arguments.codecs import varying_defaults
from ropewalk.app.database.rows.models.forms import differences
from ropewalk.cli.background.workflows import misfit
from ropewalk.cli.main import main as command_line
from ropewalk.coordination.workflows.client import cancel, journal_page, retry, wait_workflow
from ropewalk.coordination.workflows.state import State
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.evolution.unstamped import without_stamps
from tests.cli.running import running
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until_sync


def token():
    return uuid4().hex


def rental(library="dataclass", **default):
    """Return the row's class, with the field `ref` if it has a default."""
    if library == "pydantic":
        return create_model("Rental", id=(int, ...), **{"ref": (str, Field(**default))} if default else {})
    if library == "pydantic_dataclass":
        annotations, defaults = ({"ref": str}, {"ref": Field(**default)}) if default else ({}, {})
        return pydantic_dataclass(type("Rental", (), {"__annotations__": {"id": int, **annotations}, **defaults}))
    make, declare = (make_dataclass, field) if library == "dataclass" else (msgspec.defstruct, msgspec.field)
    return make("Rental", [("id", int), *[("ref", str, declare(**default))] * bool(default)])


USES = {
    "field": lambda row: (row.ref, ""),
    "derived": lambda row: (row.ref[::-1].upper(), ""),
    "secret": lambda row: (SecretStr(row.ref), ""),
    "wrapped": lambda row: (make_dataclass("Charge", ["key"])(row.ref), ""),
    "row": lambda row: (row, ""),
    "local class": lambda row: (make_dataclass("Charge", ["id"])(row.id), ""),
    "key": lambda row: (row.id, row.ref),
    "unused": lambda row: (row.id, ""),
}


def shop(row, use="field", **changes):
    app, charged, undone = App("shop"), [], []
    app.table(row, **changes)

    async def fetch() -> row:
        return row(id=1)

    async def release() -> None:
        undone.append("hold")

    async def hold() -> None:
        pass

    async def charge(value) -> None:
        charged.append(value)

    @app.workflow
    async def settle(flow: Flow, given: row | None = None) -> None:
        found = given or await flow.do(fetch)
        await flow.do(hold, undo=release)
        await flow.wait("go", timeout_s=3_600)
        await flow.do(hold, key="again")
        value, key = USES[use](found)
        await flow.do(charge, value, key=key)

    return SimpleNamespace(**locals())


async def deployed(engine, old, new, source="argument"):
    """Start a run under the old code, and continue it under the new. Return its summary and its earlier journal."""
    async with old.app.open(engine) as node:
        with without_stamps():
            run = await old.settle.start(old.row(id=1) if source == "argument" else None)
            await seconds_pass(10)
        journal = (await journal_page(node, run.id)).entries[::-1]
    async with new.app.open(engine) as node:
        await new.settle.run_with_id(run.id).answer("go", True)
        return await wait_workflow(node, run.id, deadline_s=600), journal


@pytest.mark.parametrize("source", ["argument", "result"])
@pytest.mark.parametrize("library", ["dataclass", "pydantic", "pydantic_dataclass", "msgspec"])
@pytest.mark.parametrize("use", USES)
def test_a_run_is_stuck_before_a_step_exactly_if_it_passes_on_a_new_random_default(use, library, source):
    old, new = shop(rental(library)), shop(rental(library, default_factory=token), use)
    summary, _ = run_virtual(deployed(MemoryEngine(), old, new, source))
    if use in ("unused", "row", "local class"):
        assert (summary.state, [getattr(each, "id", each) for each in new.charged]) == (State.COMPLETED, [1])
    else:
        assert (summary.state, new.charged) == (State.STUCK, [])
        assert "has stored no Rental.ref" in summary.stuck


@pytest.mark.parametrize("source", ["argument", "result"])
def test_a_stored_random_default_and_a_new_constant_one_reach_the_step(source):
    old, new = (shop(rental(default_factory=token)) for _ in range(2))
    assert run_virtual(deployed(MemoryEngine(), old, new, source))[0].state is State.COMPLETED
    assert len(new.charged) == 1
    new = shop(rental(default_factory=lambda: "none"))
    assert run_virtual(deployed(MemoryEngine(), shop(rental()), new, source))[0].state is State.COMPLETED
    assert new.charged == ["none"]


@pytest.mark.parametrize("source", ["argument", "result"])
@pytest.mark.usefixtures("table_options")
def test_a_random_upgrade_is_noticed_too(source):
    def with_ref(row):
        return {**row, "ref": token()}

    new = shop(rental(default=""), upgrade=with_ref)
    summary, _ = run_virtual(deployed(MemoryEngine(), shop(rental()), new, source))
    assert (summary.state, new.charged) == (State.STUCK, [])
    assert "has stored no Rental.ref" in summary.stuck


def ref_from_key(row):
    return {"ref": f"rental-{row['id']}", **row}


@pytest.mark.parametrize("source", ["argument", "result"])
@pytest.mark.parametrize("ref", ["none", "rental-1"])
@pytest.mark.usefixtures("table_options")
def test_each_advised_remedy_completes_the_stuck_run(ref, source):
    engine, row = MemoryEngine(), rental(default_factory=token)
    fixed = shop(rental(default="none")) if ref == "none" else shop(row, upgrade=ref_from_key)

    async def main():
        stuck, _ = await deployed(engine, shop(rental()), shop(row), source)
        async with fixed.app.open(engine) as node:
            await retry(node, stuck.id, who="ada")
            return await wait_workflow(node, stuck.id, deadline_s=600)

    assert (run_virtual(main()).state, fixed.charged) == (State.COMPLETED, [ref])


def test_the_stuck_run_can_be_cancelled():
    engine, new = MemoryEngine(), shop(rental(default_factory=token))

    async def main():
        stuck, _ = await deployed(engine, shop(rental()), new)
        async with new.app.open(engine) as node:
            await cancel(node, stuck.id, who="ada")
            return await wait_workflow(node, stuck.id, deadline_s=600)

    assert (run_virtual(main()).state, new.charged, new.undone) == (State.COMPENSATED, [], ["hold"])


@pytest.mark.parametrize("source", ["argument", "result"])
def test_the_check_of_workflows_names_the_field_before_the_deploy(source):
    old, new, varying = shop(rental()), shop(rental(default_factory=token)), Counter()
    summary, journal = run_virtual(deployed(MemoryEngine(), old, new, source))
    assert (misfit(old.app.service(), summary.id, "settle", journal, None, varying), varying) == ("", {})
    assert misfit(new.app.service(), summary.id, "settle", journal, None, varying) == ""
    assert varying == {"Rental.ref": 1}


BEFORE, AFTER = shop(rental()), shop(rental(default_factory=token))
OLD, NEW = BEFORE.app, AFTER.app


def test_the_command_warns_of_the_field_only_for_the_new_code():
    with running("serve", f"{__name__}:OLD", "--engine", "memory:") as server:

        def check(app):
            return CliRunner().invoke(command_line, ["workflow", "check", f"{__name__}:{app}", server.url])

        with OLD.connect(server.url):
            BEFORE.settle.start_sync(BEFORE.row(id=1))
        until_sync(lambda: "1 run fits" in check("OLD").output, every_s=0.05)
        assert "Warning" not in check("OLD").output
        refused = check("NEW")
    assert refused.exit_code == 1
    assert "`ref` of Rental would have another value" in " ".join(refused.output.split())


def test_a_field_that_results_always_omit_neither_stops_a_run_nor_replays_it():
    app, sent, replays = App("shop"), [], []

    class Quote(BaseModel):
        trace: str = Field(default_factory=token, exclude=True)

    @app.query
    def quote() -> Quote:
        return Quote()

    async def send(trace: str) -> None:
        sent.append(trace)

    @app.workflow
    async def offer(flow: Flow) -> None:
        replays.append(flow.id)
        await flow.do(send, (await flow.do(quote)).trace)

    async def main():
        async with app.open(MemoryEngine()):
            await offer.call()

    run_virtual(main())
    assert len(sent) == len(replays) == 1


@pytest.mark.parametrize("library", ["dataclass", "pydantic", "pydantic_dataclass", "msgspec"])
def test_a_new_random_default_is_known_to_vary(library):
    assert varying_defaults(rental(library, default_factory=token)) == {"ref"}
    assert varying_defaults(rental(library, default="")) == set()
    assert varying_defaults(make_dataclass("Row", [("counts", dict, field(default_factory=dict))])) == set()


def test_the_innermost_fields_are_named():
    row, order = rental(default_factory=token), make_dataclass("Order", ["id", "rentals", "tags"])
    assert differences(*({"given": order(1, [row(1)], [tag])} for tag in "ab")) == {"Rental.ref", "Order.tags"}
    assert differences(order(1, [], ["a"]), order(1, [], ["a"])) == set()
    assert differences([1, 2], [1]) == differences("a", "b") == {""}
