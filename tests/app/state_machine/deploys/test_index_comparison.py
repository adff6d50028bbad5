"""An index with `key` or `where` agrees with its rows after any edit, and is left alone if no entry changes."""

import importlib
import linecache
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.messages import value_in
from ropewalk.app.node.background import index_scans
from ropewalk.app.state_machine import machine as machines
from ropewalk.app.state_machine.deploys import deploy_checks, index_comparison
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.host.watchdog import Interrupted
from ropewalk.runtime import Placement
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.optimistic.simulation import encoded_call
from tests.app.state_machine.deploys.test_deploys import machine_of, version
from tests.runtime.cluster.test_placement import Nodes
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until, until_sync

MODELS = """
from dataclasses import dataclass
from ropewalk import App
from firms.text import canonical

app = App("firms")

@dataclass
class Firm:
    id: int
    name: str

firms = app.table(Firm)
by_name = firms.unique(name="by_name", key=lambda row: canonical(row.name))
changed = firms.index("id", name="changed", where=lambda row: canonical(row.name) != row.name)

@app.command
def add(id: int, name: str) -> None:
    firms.add(Firm(id, name))

@app.query
def look_up(names: list[str]) -> tuple[list[int | None], list[int]]:
    rows = [by_name.get(canonical(each)) for each in names]
    return [each and each.id for each in rows], [each.id for each in changed.find()]
"""

NAMES = ["Acme-Tools", "bolt", "Crane Ltd", "delta-x", "echo"]

HEAD = "import functools, os, re, types\n"
CALL = "\ndef canonical(name): return "

EDITS = {
    "helper": ("def canonical(name): return name$", "", ".lower()"),
    "literal": ("def canonical(name): return name.replace('-', '$')", "", " "),
    "end of a pattern": (f"PATTERN = re.compile('{'z' * 300}|$'){CALL}PATTERN.sub('', name)", "-", "e"),
    "keyword default": ("def canonical(name, *, size=$): return name[:size]", "20", "4"),
    "property": (f"class Size:\n    most = property(lambda self: $){CALL}name[:Size().most]", "20", "4"),
    "constructor": (
        f"class Cut:\n    def __init__(self, text): self.text = text[:$]{CALL}Cut(name).text",
        "20",
        "4",
    ),
    "singledispatch": (
        "@functools.singledispatch\ndef canonical(name): ...\n@canonical.register\ndef _(name: str): return name$",
        "",
        ".upper()",
    ),
    "indentation": (
        "def canonical(name):\n    if '-' in name:\n        name += '!'\n    $name = name.lower()\n    return name",
        "    ",
        "",
    ),
    "setting": (f"SETTINGS = types.SimpleNamespace(size=$){CALL}name[:getattr(SETTINGS, 'size')]", "20", "4"),
}


@pytest.fixture(params=["checkout", "venv/lib/python3.15/site-packages"], ids=["checkout", "installed"])
def deploy(request, tmp_path, monkeypatch):
    """A function that writes the package with a helper's source, and imports its models afresh."""
    package = tmp_path / request.param / "firms"
    (package / "accounts").mkdir(parents=True)
    monkeypatch.syspath_prepend(package.parent)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def forget():
        for name in [each for each in sys.modules if each.partition(".")[0] == "firms"]:
            del sys.modules[name]

    def deploy(helper, models=MODELS):
        files = {"__init__": "", "accounts/__init__": "", "accounts/models": models, "text": HEAD + helper}
        for name, source in files.items():
            (package / f"{name}.py").write_text(source)
        forget()
        linecache.clearcache()
        importlib.invalidate_caches()
        return importlib.import_module("firms.accounts.models")

    yield deploy
    forget()


def fill(code):
    for number, name in enumerate(NAMES, 1):
        code.add.call_sync(number, name)


def check_lookups(code):
    changed = [number for number, name in enumerate(NAMES, 1) if code.canonical(name) != name]
    assert code.look_up.call_sync(NAMES) == ([1, 2, 3, 4, 5], changed)
    with pytest.raises(Refuse, match="unique index by_name"):
        code.add.call_sync(9, NAMES[0])


def numbers_of(test):
    tables = [each.schema.tables for each in test._machines]
    return [index.number for each in tables for table in each.values() for index in table.indexes.values()]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("edit", EDITS)
def test_after_an_edit_each_lookup_equals_a_plain_computation(deploy, edit, partitions):
    source, before, after = EDITS[edit]
    with (old := deploy(source.replace("$", before))).app.test(partitions=partitions) as test:
        fill(old)
        check_lookups(old)
        test.restart((new := deploy(source.replace("$", after))).app)
        check_lookups(new)


@pytest.mark.parametrize("partitions", [1, 3])
def test_formatting_rebuilds_nothing_and_can_be_rolled_back(deploy, partitions):
    plain = "def canonical(name): return name.replace('-', '')"
    formatted = 'def canonical(name: str) -> str:\n    "Text."\n    # A comment.\n    return name.replace("-", "")'
    models = MODELS.replace(
        "key=lambda row: canonical(row.name))", "\n  key=lambda row: (canonical(row.name)),  # !\n)"
    )
    with (old := deploy(plain)).app.test(partitions=partitions) as test:
        fill(old)
        numbers = numbers_of(test)
        for number, sources in enumerate([[plain], [formatted, models], [plain]], 10):
            test.restart((code := deploy(*sources)).app)
            check_lookups(code)
            code.add.call_sync(number, f"new {number}")
            assert numbers_of(test) == numbers


def test_a_rollback_is_refused_once_a_helper_has_changed_a_unique_entry(deploy):
    exact, lower = "def canonical(name): return name", "def canonical(name): return name.lower()"
    with (old := deploy(exact)).app.test() as test:
        fill(old)
        test.restart((new := deploy(lower)).app)
        if "site-packages" in new.__file__:
            # Its releases can't be told apart, so going back is one more edit.
            test.restart((old := deploy(exact)).app)
            check_lookups(old)
        else:
            with pytest.raises(Rejected, match="added or changed the unique index by_name"):
                test.restart(deploy(exact).app)


def test_a_helper_that_makes_duplicates_drops_no_row_and_names_them(deploy):
    with (old := deploy("def canonical(name): return name")).app.test() as test:
        old.add.call_sync(1, "Ada")
        old.add.call_sync(2, "ada")
        test.restart((new := deploy("def canonical(name): return name.lower()")).app)
        assert "the rows 1 and 2 break the unique index by_name" in " ".join(machine_of(test).warnings)
        assert len(test.rows(new.firms)) == 2


def test_one_of_two_lambdas_in_a_line_is_an_immediate_trigger():
    def statements(index):
        return version(("x", int), index=index).index.definition.statements

    first = statements(lambda table: table.index(name="i", key=lambda r: r.x, where=lambda r: r.x > 1))
    assert first == statements(lambda other: other.index(name="i", where=lambda r: (r.x) > 1, key=lambda r: r.x))
    assert first != statements(lambda table: table.index(name="i", key=lambda r: r.x, where=lambda r: r.x > 2))
    assert first != statements(lambda table: table.index(name="i", key=lambda r: -r.x, where=lambda r: r.x > 1))


@pytest.mark.parametrize("options", [{}, {"totals": ["x"]}, {"each": "tags"}, {"words": "tags"}], ids=str)
def test_a_condition_that_reads_a_clock_is_rebuilt_only_once(options):
    clock = SimpleNamespace(now=0)
    code = version(
        ("x", int),
        ("tags", list[str]),
        index=lambda table: table.index("x", where=lambda row: clock.now <= row.x < clock.now + 3, **options),
    )
    with code.app.test() as test:
        for number in range(10):
            test.put(code.table, code.row(number, number, ["a", "b"]))
        builds = set()
        for clock.now in 1, 2, 4, 7:
            test.restart()
            machine_of(test).check()
            builds.add(tuple(numbers_of(test)))
        assert len(builds) == 1


def shifts(clock, rows=12, *, names=12, partitions=1):
    """An app whose unique index has the three rows that are current by a clock."""
    app = App("shifts", partitions=partitions)
    members = app.table(Member)
    current = members.unique("email", where=lambda row: clock.now <= row.id < clock.now + 3)

    @app.command
    def fill() -> None:
        for number in range(rows):
            members.add(Member(number, f"{number % names}@a"))

    @app.query
    def holders() -> list[int]:
        return sorted(row.id for each in range(names) if (row := current.get(f"{each}@a")))

    return SimpleNamespace(app=app, fill=fill, holders=holders, find=holders)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("names", [12, 3], ids=["own values", "values that pass to other rows"])
def test_a_unique_condition_that_reads_a_clock_is_rebuilt_only_once(partitions, names):
    code = shifts(clock := SimpleNamespace(now=0), names=names)
    with code.app.test(partitions=partitions) as test:
        code.fill.call_sync()
        builds = set()
        for clock.now in 1, 2, 4, 7, 9, 3:
            test.restart()
            assert code.holders.call_sync() == [*range(clock.now, clock.now + 3)]
            builds.add(tuple(numbers_of(test)))
        assert len(builds) == 1


def test_a_node_corrects_the_entries_in_other_partitions(tmp_path):
    clock, builds = SimpleNamespace(now=0), set()

    def is_right():
        with suppress(NotAccepted):
            return code.holders.call_sync() == [*range(clock.now, clock.now + 3)]

    for clock.now in 0, 1, 5, 8:
        with (code := shifts(clock, names=4)).app.open(f"sqlite:{tmp_path}", partitions=3):
            if not clock.now:
                code.fill.call_sync()
                continue
            until_sync(is_right)
            builds.add(max(each.last_number for each in code.app.code.stored_schemas.values()))
    assert len(builds) == 1


@pytest.mark.parametrize("partitions", [1, 3])
def test_rows_that_a_clock_has_made_duplicates_are_named(partitions):
    clock = SimpleNamespace(now=-2)
    with (code := shifts(clock, rows=3, names=2)).app.test(partitions=partitions) as test:
        code.fill.call_sync()
        for clock.now in -1, 9, 0:
            assert not any(each.warnings for each in test._machines)
            test.restart()
        assert "break the unique index" in " ".join(text for each in test._machines for text in each.warnings)


@pytest.mark.parametrize("is_in_background", [False, True])
@pytest.mark.parametrize(("timeouts", "is_rebuilt"), [(2, False), (3, True)])
def test_only_a_page_that_keeps_timing_out_is_a_difference(
    tmp_path, monkeypatch, is_in_background, timeouts, is_rebuilt
):
    with (code := club(1, "@a")).app.open(engine := f"sqlite:{tmp_path}"):
        code.join.call_sync(0, ["ada@last"])
        [before] = stored_indexes(code)
    missing_entries, runs = index_comparison._missing_entries, []

    def stalled(*arguments):
        runs.append(arguments)
        if len(runs) <= timeouts:
            raise Interrupted
        return missing_entries(*arguments)

    monkeypatch.setattr(index_comparison, "_missing_entries", stalled)
    monkeypatch.setattr(machines, "_COMPARE_AT_START_S", 0 if is_in_background else 60)
    with (code := club(1, "@a")).app.open(engine):
        until_sync(lambda: len(runs) > timeouts or stored_indexes(code)[0].number != before.number)
        assert (stored_indexes(code)[0].number != before.number) == is_rebuilt


RANKING = """
ranking = firms.index(name="ranking", key=lambda row: canonical(row.name))

@app.query
def page(after: str | None) -> tuple[list[int], str | None]:
    page = ranking.find().page(after=after, limit=2)
    return [each.id for each in page.items], page.next
"""


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_cursor_is_refused_once_an_unseen_edit_has_moved_its_row(deploy, partitions):
    source = f"ORDER = types.SimpleNamespace(step=$){CALL}name.lower()[::ORDER.step]"
    with (old := deploy(source.replace("$", "1"), MODELS + RANKING)).app.test(partitions=partitions) as test:
        fill(old)
        for number in range(10, 30):
            old.add.call_sync(number, f"z{number} z")
        _, cursor = old.page.call_sync(None)
        test.restart()
        assert old.page.call_sync(cursor)[0] == [3, 4]
        test.restart((new := deploy(source.replace("$", "-1"), MODELS + RANKING)).app)
        with pytest.raises(Refuse, match="no longer at that place"):
            new.page.call_sync(cursor)
        assert new.page.call_sync(new.page.call_sync(None)[1])[0] == [1, 2]


ACCOUNTS = """
from typing import Annotated
from pydantic import AfterValidator, BaseModel
from ropewalk import App
from firms.text import canonical

app = App("firms")

class Firm(BaseModel):
    id: int
    name: Annotated[str, AfterValidator(lambda name: canonical(name))]

firms = app.table(Firm)
firms.unique("name")

@app.command
def add(id: int, name: str) -> None:
    firms.add(Firm(id=id, name=name))

@app.command
def rename(id: int, name: str) -> None:
    firms[id].name = name
"""

ALIASES = "ALIASES = {$}\ndef canonical(name): return ALIASES.get(name, name)"


def test_an_unseen_edit_of_a_unique_fields_validator_is_refused_if_it_would_admit_a_duplicate(deploy):
    with (old := deploy(ALIASES.replace("$", ""), ACCOUNTS)).app.test() as test:
        fill(old)
        test.restart(deploy(ALIASES.replace("$", "'nut': 'Nut'"), ACCOUNTS).app)
        with pytest.raises(Rejected, match="would change its value in the row 2"):
            test.restart(deploy(ALIASES.replace("$", "'bolt': 'Bolt'"), ACCOUNTS).app)


def warnings_of(test):
    return " ".join(text for each in test._machines for text in each.warnings)


@pytest.fixture
def unsampled(monkeypatch):
    """A deploy's check that misses all rows, as it misses the middle of a large table."""
    monkeypatch.setattr(deploy_checks, "_rows_at_ends", lambda *_: {})


@pytest.mark.usefixtures("unsampled")
@pytest.mark.parametrize("partitions", [1, 3])
def test_a_value_stays_taken_if_an_edited_validator_gives_it_for_a_row_beyond_the_sample(deploy, partitions):
    with (old := deploy(ALIASES.replace("$", ""), ACCOUNTS)).app.test(partitions=partitions) as test:
        fill(old)
        test.restart((new := deploy(ALIASES.replace("$", "'bolt': 'Bolt'"), ACCOUNTS)).app)
        for _ in range(2):
            for number in range(10, 16):
                with pytest.raises(Refuse, match="has this value in the unique index"):
                    new.add.call_sync(number, "bolt")
            assert "would change its value in the row 2" in warnings_of(test)
            test.restart()
        new.add.call_sync(20, "nut")
        new.rename.call_sync(2, "Bolt")
        test.restart()
        new.rename.call_sync(2, "screw")
        new.add.call_sync(21, "bolt")
        assert not warnings_of(test)


@pytest.mark.usefixtures("unsampled")
def test_a_key_that_an_edited_validator_would_change_is_named(deploy):
    models = ACCOUNTS.replace('app.table(Firm)\nfirms.unique("name")', 'app.table(Firm, key="name")')
    with (old := deploy(ALIASES.replace("$", ""), models)).app.test() as test:
        fill(old)
        test.restart(deploy(ALIASES.replace("$", "'bolt': 'Bolt'"), models).app)
        assert "would change its value in the row 'bolt'" in warnings_of(test)
        test.restart(deploy(ALIASES.replace("$", ""), models).app)
        assert not warnings_of(test)


def test_a_default_that_no_validator_has_seen_is_no_edit(deploy):
    models = ACCOUNTS.replace("canonical(name))]", "canonical(name))] = 'NEW'").replace(", name=name", "")
    with (old := deploy(lower := "def canonical(name): return name.lower()", models)).app.test() as test:
        old.add.call_sync(1, "")
        test.restart(deploy(f"{lower}\nOTHER = 1", models).app)
        assert not warnings_of(test)


def with_hook(statement):
    """Return the accounts with a hook that names a firm after its `title`."""
    hook = f"    title: str\n    def model_post_init(self, _): {statement}\n\nfirms = app.table(Firm, derived=[])"
    models = ACCOUNTS.replace("\nfirms = app.table(Firm)", hook).replace("name=name", "name='', title=name")
    return models.replace("firms[id].name", "firms[id].title")


def test_a_value_that_only_a_hook_would_change_is_no_edit(deploy):
    models = with_hook("self.name = self.title.lower()")
    with (old := deploy(lower := "def canonical(name): return name.lower()", models)).app.test() as test:
        old.add.call_sync(1, "Bolt")
        old.rename.call_sync(1, "Nut")
        test.restart((new := deploy(f"{lower}\nOTHER = 1", models)).app)
        new.add.call_sync(2, "Nut")
        assert not warnings_of(test)


def test_a_hooks_value_that_no_validator_has_seen_refuses_no_deploy(deploy):
    models = with_hook("self.name = self.name or self.title")
    with (old := deploy(lower := "def canonical(name): return name.lower()", models)).app.test() as test:
        old.add.call_sync(1, "Bolt")
        test.restart(deploy(f"{lower}\nOTHER = 1", models).app)
        assert "would change its value in the row 1" in warnings_of(test)


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_background_finds_a_setting_that_changes_a_validator(deploy, tmp_path, monkeypatch, partitions):
    monkeypatch.setattr(machines, "_COMPARE_AT_START_S", 0)
    monkeypatch.setattr(index_comparison, "_PAGE_ROWS", 2)
    helper, engine = ALIASES.replace("$", ""), f"sqlite:{tmp_path}/data"
    with (code := deploy(helper, ACCOUNTS)).app.open(engine, partitions=partitions):
        fill(code)
    code = deploy(helper, ACCOUNTS)
    sys.modules["firms.text"].ALIASES["echo"] = "Echo"
    with code.app.open(engine):
        until_sync(lambda: all(each.tables["Firm"].duplicates for each in code.app.code.stored_schemas.values()))
        with pytest.raises(Refuse, match="has this value in the unique index"):
            code.add.call_sync(9, "echo")


def test_an_expired_row_whose_unique_value_was_taken_is_no_difference():
    def index(table):
        return table.unique(name="lower", key=lambda row: row.name.lower())

    code = version(("name", str), ("until", datetime), index=index, expires="until")
    with code.app.test(now=(now := datetime(2030, 1, 1, tzinfo=UTC))) as test:
        test.put(code.table, code.row(1, "Ada", now + timedelta(seconds=1)))
        numbers = numbers_of(test)
        test.advance(timedelta(seconds=2))
        test.put(code.table, code.row(2, "ada", now + timedelta(days=1)))
        test.restart()
        assert numbers_of(test) == numbers


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_first_lookup_of_a_node_has_the_edit_of_a_small_table(deploy, tmp_path, partitions, monkeypatch):
    monkeypatch.setattr(machines, "_COMPARE_AT_START_S", 60)
    monkeypatch.setattr(index_scans, "_START_S", 60)
    for call, step in ("", fill), (".lower()", check_lookups):
        code = deploy(f"def canonical(name): return name{call}")
        with code.app.open(f"sqlite:{tmp_path}/data", partitions=partitions):
            step(code)


# On a node, whose first record compares nothing here.


@dataclass
class Member:
    id: int
    email: str


ROWS = 600


def club(partitions, domain, *, hint=0):
    """An app whose index treats the last member's address by a setting. `hint` looks like an edited helper."""
    app, settings = App("club", partitions=partitions), SimpleNamespace(domain=domain)
    members = app.table(Member)

    def canonical(email):
        return email.replace("@last", settings.domain) + "" * hint

    by_email = members.unique(name="by_email", key=lambda row: canonical(row.email))

    @app.command
    def join(first: int, emails: list[str]) -> None:
        for number, email in enumerate(emails, first):
            members.add(Member(number, email))

    @app.query
    def find(email: str) -> int | None:
        return row.id if (row := by_email.get(canonical(email))) else None

    return SimpleNamespace(app=app, join=join, find=find)


def stored_indexes(code):
    return [each.tables["Member"].indexes["by_email"] for _, each in sorted(code.app.code.stored_schemas.items())]


@pytest.fixture
def filled(tmp_path, monkeypatch, partitions):
    monkeypatch.setattr(machines, "_COMPARE_AT_START_S", 0)
    with (code := club(partitions, "@a")).app.open(engine := f"sqlite:{tmp_path}"):
        code.join.call_sync(0, [*(f"{each}@b" for each in range(ROWS)), "ada@last"])
        return engine, [each.number for each in stored_indexes(code)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_background_finds_an_edit_that_affects_one_row(filled, partitions):
    def is_found():
        with suppress(NotAccepted):
            return code.find.call_sync("ada@last") == ROWS

    with (code := club(partitions, "@c")).app.open(filled[0]):
        until_sync(is_found)


@pytest.mark.second_tier
@pytest.mark.parametrize("partitions", [1, 3])
def test_a_hint_holds_writes_across_a_restart_until_all_rows_are_compared(filled, partitions, monkeypatch):
    engine, numbers = filled
    with monkeypatch.context() as stalled:
        stalled.setattr(index_comparison.IndexComparison, "next_scan", lambda *_: None)
        for _ in range(2):
            with (code := club(partitions, "@a", hint=1)).app.open(engine):
                assert code.find.call_sync("ada@last") == ROWS
                with pytest.raises(NotAccepted, match="still being compared"):
                    code.join.using(deadline_s=0.3).call_sync(1_000, ["new@b"])
    with (code := club(partitions, "@a", hint=1)).app.open(engine):
        code.join.call_sync(1_000, ["new@b"])
        assert [each.number for each in stored_indexes(code)] == numbers


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_restart_without_a_change_holds_nothing(filled, partitions, monkeypatch):
    engine, numbers = filled
    monkeypatch.setattr(index_comparison.IndexComparison, "next_scan", lambda *_: None)
    with (code := club(partitions, "@a")).app.open(engine):
        code.join.call_sync(1_000, ["new@b"])
        assert code.find.call_sync("ada@last") == ROWS
        assert [each.number for each in stored_indexes(code)] == numbers


# In a cluster whose nodes each have only some partitions.


async def send(node, code, function, **arguments):
    partition, encoded = node.partitions[0], encoded_call(function.name, **arguments)
    with suppress(NotAccepted):
        if function is code.find:
            return value_in((await partition.read(encoded)).answer)
        return value_in((await partition.submit([Request(os.urandom(16), encoded)])).replies[0])


@pytest.mark.second_tier
@pytest.mark.parametrize(("domain", "hint"), [("@c", 0), ("@a", 1)], ids=["an unseen edit", "a harmless edit"])
def test_a_rolling_deploy_ends_with_a_right_index_although_entries_and_rows_are_on_other_nodes(domain, hint):
    async def scenario():
        async with open_tasks() as tasks:
            nodes = Nodes(tasks, None, {"placement": Placement(replicas=2)})

            async def start(number, code):
                nodes._service = code.app.service()
                await nodes.start(number)

            for number in range(4):
                await start(number, old := club(6, "@a"))
            await nodes.settle(copies=2)
            emails = [*(f"{each}@b" for each in range(300)), "ada@last"]
            await until(lambda: send(nodes[3], old, old.join, first=0, emails=emails))
            numbers = {each.number for each in stored_indexes(old)}
            for number in range(4):
                await nodes.stop(number)
                await start(number, new := club(6, domain, hint=hint))
                await passed(10)

            async def is_found():
                return await send(nodes[3], new, new.find, email="ada@last") == b"300"

            await until(is_found, every_s=0.5)
            await until(lambda: send(nodes[3], new, new.join, first=301, emails=["new@b"]), every_s=0.5)
            assert ({each.number for each in stored_indexes(new)} == numbers) == (domain == "@a")
            await nodes.stop(*nodes.running)

    run_virtual(scenario())


@pytest.mark.second_tier
def test_a_cluster_corrects_unique_entries_whose_rows_are_on_other_nodes():
    async def scenario():
        async with open_tasks() as tasks:
            nodes = Nodes(tasks, None, {"placement": Placement(replicas=2)})
            clock, builds = SimpleNamespace(now=0), set()
            code = shifts(clock, names=4, partitions=6)
            nodes._service = code.app.service()
            for number in range(4):
                await nodes.start(number)
            await nodes.settle(copies=2)
            await until(lambda: send(nodes[3], code, code.fill))

            async def is_right():
                return await send(nodes[3], code, code.find) == b"[%d,%d,%d]" % (*range(clock.now, clock.now + 3),)

            for number, clock.now in enumerate([1, 5, 8]):
                await nodes.stop(number)
                await nodes.start(number)
                await passed(30)
                await until(is_right, every_s=0.5)
                builds.add(max(each.last_number for each in code.app.code.stored_schemas.values()))
            assert len(builds) == 1
            await nodes.stop(*nodes.running)

    run_virtual(scenario())
