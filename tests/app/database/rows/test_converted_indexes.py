"""The indexes follow a row of release 0.3.0 that a validator converts, whoever rewrites the row first."""

from typing import Annotated

import pytest
from pydantic import AfterValidator, create_model

from ropewalk import App
from ropewalk.app.database.transactions.transaction import current
from ropewalk.app.state_machine.spanning_commands import backfill

LOWER = Annotated[str, AfterValidator(lambda text: text.lower())]
NAMES = "ABCDEF"


def program(hint, *, has_new_index=False):
    app, row = App("people"), create_model("Person", id=int, name=hint, tags=list[hint], visits=(int, 0))
    people = app.table(row)
    indexes = people.unique("name"), people.index("name", "id"), people.index(each="tags")
    if has_new_index:
        people.index("visits")

    @app.command
    def fill() -> None:
        for id, name in enumerate(NAMES):
            people.add(row(id=id, name=name, tags=[name]))

    @app.command
    def unmark() -> None:
        store, [table] = current("").store, current("").tables.values()
        store.update(
            {key: value.rstrip() for key, value in store.page(table.prefix, table.prefix + b"\xff", limit=9)}
        )

    @app.command
    def visit() -> None:
        del people[0]
        for each in people.all():
            each.visits += 1

    @app.query
    def entries() -> list[str]:
        return ["".join(name for name in NAMES + NAMES.lower() if list(each.find(name))) for each in indexes]

    return app


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("by_command", [False, True])
def test_a_converted_row_has_only_its_new_entries(partitions, by_command, monkeypatch):
    run = backfill._run
    monkeypatch.setattr(backfill, "_run", lambda *arguments: run(*arguments) and run(*arguments))
    with (app := program(str)).test(partitions=partitions) as test:
        app.code.commands["fill"].call_sync()
        app.code.commands["unmark"].call_sync()
        if by_command:
            # No backfill runs, so the indexes disagree with the rows until the command.
            monkeypatch.setattr(type(test), "_check", lambda _: None)
        test.restart(app := program(LOWER, has_new_index=not by_command))
        test.advance(minutes=1)
        if by_command:
            assert app.code.queries["entries"].call_sync()[1] == NAMES
            monkeypatch.undo()
            app.code.commands["visit"].call_sync()
        assert app.code.queries["entries"].call_sync() == [NAMES.lower()[by_command:]] * 3
