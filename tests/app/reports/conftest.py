"""A table of given rows, and statements on it."""

from collections.abc import Iterator
from contextlib import contextmanager

from ropewalk import App


@contextmanager
def sql_on(*rows, **options) -> Iterator:
    """Store rows of one class in a test, and yield a function that runs a statement in a query."""
    app, answers = App("reports"), []
    table = app.table(type(rows[0]), **options)

    def sql(statement, *parameters):
        answers[:] = statement, *parameters
        report.call_sync()
        return answers[0]

    @app.query
    def report() -> None:
        answers[:] = [app.sql(*answers)]

    with app.test() as test:
        test.put(table, *rows)
        sql.app, sql.test, sql.table = app, test, table
        yield sql
