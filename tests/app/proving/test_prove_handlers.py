"""`ropewalk prove` calls an app's event handlers."""

from dataclasses import dataclass
from datetime import datetime

import pytest
from click.testing import CliRunner

from ropewalk import App, Refuse
from ropewalk.cli.proving.prove import prove
from ropewalk.errors import Rejected
from ropewalk.events.kafka import KafkaTopic
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.simulation.user_app import calling_handlers, run_app
from ropewalk.testing.verdict import SUCCEEDED, Passed, Violation


@dataclass
class Account:
    id: str
    euros: int = 0


@dataclass
class Order:
    euros: int


def billing_app(*, has_bug=False, has_command=False):
    app = App("billing")
    accounts = app.table(Account)

    @app.subscribe("orders", "placed", "cancelled", at="http://127.0.0.1:1")
    def book(id: str, order: Order, *, kind: str, time: datetime) -> None:
        assert time.tzinfo is not None
        account = accounts.get(id) or accounts.add(Account(id))
        account.euros += {"placed": 1, "cancelled": -1}[kind] * (abs(order.euros) % 100)
        if account.euros < 0 and not has_bug:
            raise Refuse("never_paid")

    @app.invariant
    def nobody_is_in_debt() -> bool:
        return all(each.euros >= 0 for each in accounts.all())

    if has_command:

        @app.command
        def open_account(id: str) -> None:
            accounts.add(Account(id))

    return app


faulty = billing_app(has_bug=True, has_command=True)


def test_a_bug_in_the_handler_of_an_app_that_has_nothing_else_is_found():
    with calling_handlers(app := billing_app(has_bug=True)):
        verdict = run_app(app, 0)
    assert isinstance(verdict, Violation)
    assert "nobody_is_in_debt" in verdict.claim
    assert [each.partition("(")[0] for each in verdict.story] == ["book"]
    with pytest.raises(Rejected, match=r"event handlers \(book\), use --nodes 1"):
        run_app(app, 0)


def test_a_handler_gets_its_own_kinds_and_its_refusals_are_counted():
    with calling_handlers(app := billing_app()):
        verdicts = run_app(app, 0), run_concurrently(app, 0, partitions=2)
    for verdict in verdicts:
        assert isinstance(verdict, Passed), verdict
        assert verdict.calls["book"].keys() == {SUCCEEDED, "never_paid"}


def test_the_handler_of_a_kafka_topic_is_called_too():
    app = App("meters")

    @app.subscribe(KafkaTopic("readings", "127.0.0.1:1"))
    def record(key: bytes | None, order: Order | None, *, offset: int, headers: dict[str, str], kind: str) -> None:
        app.publish("read", kind, [offset, order.euros, len(headers)])

    with calling_handlers(app):
        assert "AttributeError" in run_app(app, 0).claim


def test_the_command_calls_the_handlers():
    found = CliRunner().invoke(prove, [f"{__name__}:faulty", "--seed", "0"])
    assert found.exit_code == 1
    assert "nobody_is_in_debt" in found.output
