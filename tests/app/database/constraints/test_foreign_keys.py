"""SQLModel's foreign keys are references, and `set_null` keeps the referring rows."""

from dataclasses import make_dataclass

import msgspec
import pydantic
import pytest
from sqlmodel import Field, SQLModel

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.database.transactions import references
from tests.app.database.constraints.forum import delay_timers
from tests.app.database.constraints.test_rules import Item, running
from tests.app.state_machine.deploys.test_deploys import machine_of


class Squad(SQLModel, table=True):
    id: int = Field(primary_key=True)
    captain: int | None = Field(None, foreign_key="athlete.id")


class Athlete(SQLModel, table=True):
    id: int = Field(primary_key=True)
    squad: int | None = Field(None, foreign_key="squad.id")


class Topic(SQLModel, table=True):
    id: int = Field(primary_key=True)
    title: str = ""
    parent: int | None = Field(None, foreign_key="topic.id", ondelete="CASCADE")
    related: int | None = Field(None, foreign_key="topic.id", ondelete="SET NULL")


@pytest.mark.parametrize("partitions", [1, 3])
def test_foreign_keys_hold_in_both_directions(partitions):
    athletes, squads = map((app := App("a")).table, (Athlete, Squad))
    with running(app, partitions) as (test, run):
        for add in lambda: athletes.add(Athlete(id=1, squad=7)), lambda: squads.add(Squad(id=7, captain=1)):
            with pytest.raises(Refuse, match="invalid_reference"):
                run(add)
        run(lambda: athletes.add(Athlete(id=1, squad=7)), lambda: squads.add(Squad(id=7, captain=1)))
        test.restart()
        with pytest.raises(Refuse, match="referenced"):
            run(lambda: squads.__delitem__(7))
        run(lambda: squads.__delitem__(7), lambda: athletes.__delitem__(1))


def test_a_large_cascade_of_a_foreign_key_is_hidden_when_its_command_returns(monkeypatch):
    delay_timers(monkeypatch)
    monkeypatch.setattr(references, "CASCADE_BYTES", 0)
    topics = (app := App("a")).table(Topic)
    with running(app) as (test, run):
        run(lambda: [topics.add(Topic(id=n, parent=n // 3 if n else None)) for n in range(12)])
        run(lambda: topics.add(Topic(id=20, related=11)))
        assert run(lambda: topics.__delitem__(0), lambda: len(topics)) == 12
        assert [(each.id, each.related) for each in test.rows(topics)] == [(20, None)]
        assert test.next_due_in is not None
        test.advance(days=9)
        assert (test.next_due_in, len(test.rows(topics))) == (None, 1)


def test_a_stored_row_that_breaks_a_foreign_key_stays_and_is_named():
    before = (old := App("a")).table(Athlete, references={"squad": None})
    athletes, _ = map((new := App("a")).table, (Athlete, Squad))
    with running(old) as (test, run):
        run(lambda: before.add(Athlete(id=1, squad=7)))
        test.restart(new)
        assert [each.squad for each in test.rows(athletes)] == [7]
        assert "missing Squad" in machine_of(test).warnings[0]


def test_a_foreign_key_to_a_class_with_two_tables_is_not_guessed():
    (app := App("a")).table(Athlete)
    app.table(Squad)
    app.table(Squad, name="Former")
    with pytest.raises(AppUsageError, match=r"references=\{'squad': None\}"), running(app):
        pass


def test_an_old_dangling_row_can_change_and_blocks_no_deletion():
    before = (old := App("a")).table(Topic, references={"parent": None})
    topics = (new := App("a")).table(Topic)

    @new.command
    def change() -> None:
        topics.put(Topic(id=1, parent=9, title="b"))
        topics[2].title = "b"
        del topics[3]

    with running(old) as (test, run):
        run(lambda: [before.add(Topic(id=n, parent=9)) for n in (1, 2, 3)])
        test.restart(new)
        change.call_sync()
        assert [each.title for each in test.rows(topics)] == ["b", "b"]


@pytest.mark.parametrize("partitions", [1, 3])
def test_ondelete_applies_to_the_rows_that_a_command_leaves(partitions):
    topics = (app := App("a")).table(Topic)
    with running(app, partitions) as (test, run):
        run(lambda: [topics.add(Topic(id=n, parent=up)) for n, up in enumerate([None, 0, 1, 0, 0])])
        run(lambda: topics.add(Topic(id=5, related=2)))
        run(lambda: topics.__delitem__(0), lambda: topics.add(Topic(id=0)))
        with pytest.raises(Refuse, match="invalid_reference"):
            run(lambda: topics.__delitem__(0), lambda: topics.add(Topic(id=6, parent=0)))
        assert len(test.rows(topics)) == 6
        run(
            lambda: topics.add(Topic(id=6, parent=0)),
            lambda: topics.__delitem__(0),
            lambda: topics.__delitem__(3),
            lambda: setattr(topics[4], "parent", 5),
        )
        test.restart()
        assert [(each.id, each.parent, each.related) for each in test.rows(topics)] == [(4, 5, None), (5, None, None)]


def test_none_turns_off_only_a_foreign_key():
    with pytest.raises(AppUsageError, match="only an SQL foreign key"):
        App("a").table(Item, references={"id": None})


FIELDS = {"id": int, "squad": int | None}


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    "row",
    [
        Athlete,
        make_dataclass("Row", FIELDS.items(), frozen=True),
        msgspec.defstruct("Row", FIELDS.items(), frozen=True),
        pydantic.create_model("Row", __config__={"frozen": True}, **FIELDS),
    ],
)
def test_set_null_clears_the_references_to_a_deleted_row(row, partitions):
    squads = (app := App("a")).table(Squad, references={"captain": None})
    rows = app.table(row, references={"squad": squads}, on_delete={"squad": "set_null"})
    by_squad = rows.index("squad")
    with running(app, partitions) as (test, run):
        run(lambda: [(squads.put(Squad(id=n % 2)), rows.add(row(id=n, squad=n % 2))) for n in range(4)])
        with pytest.raises(Refuse, match="not_found"):
            run(lambda: squads.__delitem__(0), lambda: squads[0])
        assert (
            run(lambda: rows.add(row(id=4, squad=1)), lambda: squads.__delitem__(1), by_squad.find(None).count) == 3
        )
        test.restart()
        assert [each.squad for each in test.rows(rows)] == [0, None, 0, None, None]


def test_set_null_needs_an_optional_field():
    with pytest.raises(AppUsageError, match="must allow None"):
        App("a").table(Item, references={"id": "self"}, on_delete={"id": "set_null"})
