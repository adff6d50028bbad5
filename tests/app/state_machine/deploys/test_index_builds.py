"""New indexes on rows that need no migration. `app.test` checks that ready indexes agree with their rows."""

import cProfile
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.rows.functions.behaviors import behavior_of
from ropewalk.app.state_machine.deploys import index_build, migrations
from ropewalk.app.state_machine.spanning_commands import backfill
from ropewalk.errors import NotAccepted


@dataclass
class Note:
    id: int
    size: int
    tags: list[str]


@dataclass
class Label:
    id: int
    text: str


def release(define=lambda _: None):
    app = App("notes")
    notes = app.table(Note)
    notes.index("size", name="earlier")
    index = define(notes)

    @app.command
    def fill(count: int, tags: int = 1) -> None:
        for number in range(count):
            notes.add(Note(number, number - 7, [f"tag {each}" for each in range(tags)]))

    @app.query
    def indexed() -> list[int]:
        return sorted(each.id for each in index.find())

    @app.query
    def tagged() -> int:
        return sum(index.find(tag).count() for tag in {tag for each in notes for tag in each.tags})

    return SimpleNamespace(**locals())


@pytest.fixture
def steps(monkeypatch):
    """The bytes that each step writes, and its Python calls."""
    steps, backfilled = [], migrations.backfilled

    def measured(table, store, **options):
        with cProfile.Profile() as profile:
            after = backfilled(table, store, **options)
        calls = sum(each.callcount for each in profile.getstats() if not isinstance(each.code, str))
        steps.append((sum(len(key) + len(value) for key, value in store.writes.items()), calls))
        return after

    monkeypatch.setattr(migrations, "backfilled", measured)
    monkeypatch.setattr(migrations, "RECORD_RUN_S", 3_600)
    return steps


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("count", [4, 10, 11, 40])
@pytest.mark.parametrize("kind", ["index", "unique"])
def test_no_row_is_missed_at_the_end_of_a_page_or_step(monkeypatch, kind, count, partitions):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 4)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 10)
    old, new = release(), release(lambda notes: getattr(notes, kind)("size"))
    with old.app.test(partitions=partitions) as test:
        old.fill.call_sync(count)
        test.restart(new.app)
        assert new.indexed.call_sync() == list(range(count))


@pytest.mark.parametrize(("kind", "is_one_step"), [("unique", True), ("index", False)])
def test_a_unique_index_on_a_few_rows_does_not_pause_on_a_busy_machine(monkeypatch, steps, kind, is_one_step):
    monkeypatch.setattr(migrations, "_step_s", lambda _: 0)
    old, new = release(), release(lambda notes: getattr(notes, kind)("size"))
    with old.app.test() as test:
        old.fill.call_sync(8)
        test.restart(new.app)
        assert new.indexed.call_sync() == list(range(8))
    assert (len(steps) == 1) == is_one_step


def test_a_new_unique_index_does_not_wait_for_the_backfill_of_another_table(monkeypatch):
    def with_labels(is_indexed):
        code = release(lambda notes: is_indexed and notes.index("size", name="new"))
        labels = code.app.table(Label)
        if is_indexed:
            labels.unique("text")

        @code.app.command
        def label(id: int) -> None:
            labels.add(Label(id, "red"))

        return code, label

    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 2)
    (old, old_label), (new, new_label) = with_labels(False), with_labels(True)
    tables, backfilled = [], migrations.backfilled

    def noting(table, *arguments, **options):
        tables.append(table.definition.name)
        return backfilled(table, *arguments, **options)

    with old.app.test() as test:
        old.fill.call_sync(20)
        old_label.call_sync(1)
        monkeypatch.setattr(migrations, "backfilled", noting)
        test.restart(new.app)
        with pytest.raises(Refuse, match="unique index"):
            new_label.call_sync(2)
        assert new.indexed.call_sync() == list(range(20))
    assert (tables[0], tables[-1]) == ("Label", "Note")


def test_a_table_that_becomes_replicated_does_not_wait_for_the_unique_index_of_another(monkeypatch):
    old, new = release(), release(lambda notes: notes.unique("size", name="new"))
    old.app.table(Label)
    new.app.table(Label, replicated=True)
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 1)
    tables, run_step = [], backfill._run

    def noting(coordinator, command, table, *arguments):
        tables.append("move" if table.schema.is_moving else table.definition.name)
        return run_step(coordinator, command, table, *arguments)

    with old.app.test(partitions=3) as test:
        old.fill.call_sync(90)
        monkeypatch.setattr(backfill, "_run", noting)
        test.restart(new.app)
        assert new.indexed.call_sync() == list(range(90))
    after_move = tables[::-1].index("move")
    assert tables[-after_move:].count("Note") > tables.count("Note") / 2


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_row_on_which_the_key_function_fails_is_named_and_the_index_waits_for_it(partitions):
    old, new = release(), release(lambda notes: notes.index(name="inverse", key=lambda note: 1 / note.size))
    with old.app.test(partitions=partitions) as test:
        old.fill.call_sync(20)
        test.restart(new.app)
        with pytest.raises(NotAccepted, match="see /health"):
            new.indexed.call_sync()
        assert "the row 7 doesn't fit the index inverse (ZeroDivisionError" in str(
            [m.warnings for m in test._machines]
        )


def test_a_row_takes_a_few_calls_although_the_table_has_another_index(steps):
    old, new = release(), release(lambda notes: notes.index("size"))
    with old.app.test() as test:
        old.fill.call_sync(2_000)
        test.restart(new.app)
    [(_, calls)] = steps
    assert calls < 5 * 2_000


def test_a_step_ends_when_its_entries_fill_a_record(steps, monkeypatch):
    for module in migrations, index_build:
        monkeypatch.setattr(module, "RECORD_RESULT_BYTES", 5_000)
    old, new = release(), release(lambda notes: notes.index(each="tags"))
    with old.app.test() as test:
        old.fill.call_sync(30, 20)
        test.restart(new.app)
        assert new.tagged.call_sync() == 600
    assert 2_000 < max(size for size, _ in steps) < 6_000


@dataclass
class Seat:
    id: int
    row: str
    number: int


def test_a_unique_index_refuses_get_with_part_of_its_key():
    app = App("hall")
    seats = app.table(Seat)
    by_place = seats.unique("row", "number")

    @app.query
    def seat_in(row: str) -> Seat | None:
        return by_place.get(row)

    with app.test(), pytest.raises(Exception, match="`get` needs all values of the index"):
        seat_in.call_sync("A")


def test_a_key_function_may_use_a_class_that_lists_its_subclasses():
    class Size:
        below = 0

    class Small(Size):
        below = 3

    class Large(Size):
        below = 100

    Size.ALL = (Small, Large)
    code = release(lambda notes: notes.index(name="class", key=lambda note: sum(note.id < x.below for x in Size.ALL)))
    with code.app.test():
        code.fill.call_sync(5)
        assert code.indexed.call_sync() == [0, 1, 2, 3, 4]


def test_each_of_many_listed_subclasses_counts_for_a_key_function():
    def checksum(last_limit):
        class Size:
            def fits(self): ...

        limits = [*range(30), last_limit]
        Size.ALL = tuple(type("Sized", (Size,), {"fits": lambda _, limit=limit: limit}) for limit in limits)
        return behavior_of([lambda: [each().fits() for each in Size.ALL]]).checksum

    assert checksum(100) == checksum(100) != checksum(101)


def test_the_order_of_a_set_of_subclasses_does_not_count_for_a_key_function():
    def checksum(hashes):
        class Placed(type):
            def __hash__(cls):
                return hashes.get(cls.__name__, 7)

        class Size(metaclass=Placed): ...

        Size.ALL = frozenset(Placed(name, (Size,), {"code": name}) for name in hashes)
        return behavior_of([lambda: {each.code for each in Size.ALL}]).checksum

    assert checksum({"S": 1, "M": 2}) == checksum({"S": 2, "M": 1}) != checksum({"S": 1, "L": 2})
