"""A command that another one calls is all or nothing."""

from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from random import Random

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, field_validator

from ropewalk import App, Refuse
from ropewalk.app.errors import AppUsageError
from ropewalk.errors import Failed


@dataclass
class Account:
    id: int
    balance: int = 100
    code: int | None = None
    notes: list[str] = field(default_factory=list)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("error", [Refuse("poor"), KeyError("bug")])
def test_a_caught_exception_leaves_no_write_job_timer_or_event(partitions, error):
    app, effects = App("bank"), []
    accounts = app.table(Account)

    @app.job
    def notify(id: int) -> None:
        effects.append(f"job {id}")

    @app.command
    def remind(id: int) -> None:
        effects.append(f"timer {id}")

    @app.subscribe(app, "paid")
    def paid(subject: str, data: None) -> None:
        effects.append(f"event {subject}")

    @app.command
    def transfer(source: int, target: int) -> None:
        accounts[target].balance += 70
        accounts[source].balance -= 70
        notify.enqueue(target)
        remind.using(key="next", after=timedelta(hours=1), replace=True).enqueue(target)
        app.publish("paid", str(target), None)
        if accounts[source].balance < 0:
            raise error

    @app.command
    def payroll() -> int:
        payer = accounts[0]
        for worker in 1, 2:
            with suppress(type(error)):
                transfer(0, worker)
        return payer.balance

    with app.test(partitions=partitions) as test:
        test.put(accounts, *map(Account, range(3)))
        assert payroll.call_sync() == 30
        test.advance(timedelta(hours=2))
        assert [each.balance for each in test.rows(accounts)] == [30, 170, 100]
    assert set(effects) == {"job 1", "timer 1", "event 1"}


@dataclass(slots=True)
class Slotted:
    id: int
    parts: dict[str, list[int]]
    seen: set[int]
    recent: object
    name: str = "a"


class Structured(msgspec.Struct):
    id: int
    parts: dict[str, list[int]]
    seen: set[int]
    recent: object
    name: str = "a"


class Validating(BaseModel):
    model_config = ConfigDict(validate_assignment=True)
    id: int
    parts: dict[str, list[int]]
    seen: set[int]
    recent: object
    name: str = "a"

    @field_validator("name")
    @classmethod
    def hashed(cls, name: str) -> str:
        return f"#{name}"


@pytest.mark.parametrize("row_type", [Slotted, Structured, Validating])
@pytest.mark.parametrize("is_passed", [False, True])
def test_a_row_that_the_caller_holds_is_restored_with_its_very_parts(row_type, is_passed):
    app = App("parts")
    rows = app.table(row_type)

    @app.command
    def spoil(row: object) -> None:
        row = row or rows[1]
        row.parts["a"].append(9)
        row.parts["b"] = row.parts.pop("a")
        row.seen.add(9)
        row.recent.appendleft(9)
        row.parts, row.name = {}, "spoilt"
        raise Refuse("no")

    @app.command
    def change() -> None:
        row = rows.add(row_type(id=1, parts={"a": [1]}, seen={1}, recent=deque([1])))
        part = row.parts["a"]
        part.append(2)
        with suppress(Refuse):
            spoil(row=row if is_passed else None)
        part.append(3)

    with app.test() as test:
        change.call_sync()
        assert test.rows(rows) == [row_type(id=1, parts={"a": [1, 2, 3]}, seen={1}, recent=deque([1]))]


def test_a_change_to_a_row_that_an_exception_has_carried_out_is_not_lost_in_silence():
    app = App("bank")
    accounts = app.table(Account)

    @app.command
    def inspect() -> None:
        raise LookupError(accounts[1])

    @app.command
    def change() -> None:
        try:
            inspect()
        except LookupError as error:
            error.args[0].balance = 0

    with app.test() as test:
        test.put(accounts, Account(1))
        with pytest.raises((AppUsageError, Failed), match="read it again"):
            change.call_sync()


def _draw(random, depth):
    """Return steps. A list among them is a nested call, which ends with whether it refuses."""
    names = "add", "put", "delete", "pay", "note", "recode", "find", "loop", "hold", "pay held"
    return [
        [*_draw(random, depth + 1), random.random() < 0.5]
        if depth < 3 and random.random() < 0.25
        else (random.choice(names), random.randrange(24), random.randrange(5))
        for _ in range(random.randint(1, 14 - 3 * depth))
    ]


@pytest.mark.parametrize("partitions", [1, 3])
def test_random_commands_do_what_they_would_without_their_refused_calls(partitions):
    def results(*, skips_refused):
        app, plans, seen = App("bank"), [], []
        accounts = app.table(Account, history=timedelta(days=1))
        by_balance, by_code = accounts.index("balance", totals=["balance"]), accounts.unique("code")

        def take(name, id_, value, held):
            row = accounts.get(id_)
            if name == "put" or (name == "add" and row is None):
                accounts.put(Account(id_, value))
            elif name == "find":
                return [each.id for each in by_balance.find(value)], by_balance.find().sum("balance"), len(accounts)
            elif name == "loop":
                return [(each.id, each.balance, each.code, each.notes[:]) for each in accounts]
            elif name == "pay held" and held and accounts.get(held[-1].id) is held[-1]:
                held[-1].balance = value
            elif row is None:
                return None
            elif name == "delete":
                del accounts[id_]
            elif name == "hold":
                held.append(row)
            elif name == "note":
                row.notes.append(str(value))
            elif name == "recode" and by_code.get(value) is None:
                row.code = value
            else:
                row.balance = value
            return None

        def take_all(steps, held):
            results = []
            for step in steps:
                if type(step) is tuple:
                    results.append(take(*step, held))
                elif not (skips_refused and step[-1]):
                    with suppress(Refuse):
                        results.append(nested(step, held))
            return results

        @app.command
        def nested(steps: list[object], held: list[Account]) -> list[object]:
            results = take_all(steps[:-1], held)
            if steps[-1]:
                raise Refuse("no")
            return results

        @app.command
        def run() -> str:
            return repr(take_all(plans[-1], []))

        @app.query
        def versions() -> list[int]:
            return [len(list(accounts.history(each))) for each in range(24)]

        with app.test(partitions=partitions) as test:
            test.put(accounts, *map(Account, range(20)))
            for seed in range(40):
                plans.append(_draw(Random(seed), 0))
                seen.append((run.call_sync(), test.rows(accounts)))
            return seen, versions.call_sync()

    assert results(skips_refused=False) == results(skips_refused=True)
