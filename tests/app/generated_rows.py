"""An app of generated row classes that runs on every release: `python generated_rows.py SEED STEP…`.

The step `write` stores rows with classes that lack the converting validators. Each step prints the rows.
"""

import dataclasses
import html
import json
import random
import sys
from base64 import urlsafe_b64encode
from datetime import UTC, date, datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any, NamedTuple

import msgspec
import pydantic
from cryptography.fernet import Fernet
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from pydantic import AfterValidator, BeforeValidator, PlainSerializer

from ropewalk import App

BOX, SIV = Fernet(urlsafe_b64encode(b"test-only".ljust(32))), AESSIV(b"test-only".ljust(32))
TABLES = 40


def renamed(state):
    return "paid" if state == "settled" else state


def escaped(text):
    return html.escape(text)


def pair(hint, serialize, prefix, parse):
    return Annotated[
        hint,
        BeforeValidator(lambda text: parse(text[len(prefix) :]) if str(text).startswith(prefix) else text),
        PlainSerializer(lambda value: prefix + serialize(value)),
    ]


def encrypted(hint):
    return pair(hint, lambda x: BOX.encrypt(str(x).encode()).decode(), "enc:", lambda x: BOX.decrypt(x).decode())


class Kind(NamedTuple):
    """A field: its type and values, and the validator or hook that a second deploy adds."""

    hint: Any
    values: list[Any]
    validator: Any = None
    hook: Any = None


ANY_LIBRARY = {
    "amount": Kind(Decimal, [Decimal("1.10"), Decimal(7)]),
    "days": Kind(dict[str, date | None], [{}, {"a": date(2027, 1, 1), "b": None}]),
    "phase": Kind(str, ["settled", "open"], hook=renamed),
    "counted": Kind(int, [1, 5], hook=lambda number: number + 1),
    "stamped": Kind(date, [date(2001, 1, 1)], hook=lambda _: datetime.now(UTC).date()),
}
KINDS = ANY_LIBRARY | {
    "state": Kind(str, ["settled", "open"], BeforeValidator(renamed)),
    "email": Kind(str, ["Ada@X", "ben@x"], pydantic.StringConstraints(to_lower=True)),
    "title": Kind(str, ["a & b", "c"], AfterValidator(escaped)),
    "diagnosis": Kind(encrypted(str), ["secret", ""]),
    "notes": Kind(list[encrypted(str)] | None, [None, [], ["secret", "secret too"]]),
    "salary": Kind(encrypted(int), [0, 4_200]),
    "passport": Kind(
        pair(
            str,
            lambda text: SIV.encrypt(text.encode(), None).hex(),
            "siv:",
            lambda text: SIV.decrypt(bytes.fromhex(text), None).decode(),
        ),
        ["secret", "a"],
    ),
    "tags": Kind(pair(list[str], ",".join, "#", lambda text: text.split(",")), [["a"], ["a", "b"]]),
    "cents": Kind(pair(int, lambda cents: str(cents / 100), "$", lambda text: round(float(text) * 100)), [0, 150]),
}
UNDECIDED = {"counted", "stamped", "title"}
"""Release 0.3.0 changed these at each read, which was a fault."""


def class_of(library, name, hints, hooks):
    def hook(row):
        for field, change in hooks.items():
            setattr(row, field, change(getattr(row, field)))
        return row

    if library == "model":
        validators = {"hook": pydantic.model_validator(mode="after")(hook)} if hooks else {}
        return pydantic.create_model(name, __validators__=validators, **hints)
    define = msgspec.defstruct if library == "struct" else dataclasses.make_dataclass
    cls = define(name, list(hints.items()), namespace={"__post_init__": hook} if hooks else {})
    return pydantic.dataclasses.dataclass(cls) if library == "pydantic dataclass" else cls


def generated_table(app, name, rng, *, is_first, options):
    library, is_nested = (
        rng.choice(["model", "model", "dataclass", "pydantic dataclass", "struct"]),
        rng.random() < 0.3,
    )
    kinds = dict(rng.sample(sorted((ANY_LIBRARY if library == "struct" else KINDS).items()), rng.randint(1, 4)))
    hints = {
        field: Annotated[each.hint, pydantic.Field() if is_first else each.validator] if each.validator else each.hint
        for field, each in kinds.items()
    }
    hooks = {field: each.hook for field, each in kinds.items() if each.hook and not is_first}
    common = {"id": int, "touched": bool}
    inner = class_of(library, name, hints if is_nested else common | hints, hooks)
    outer = class_of(library, f"Outer{name}", common | {"parts": list[inner]}, {}) if is_nested else inner
    rows = [{field: rng.choice(each.values) for field, each in kinds.items()} for _ in range(3)]
    table = app.table(outer, name=name, **options)
    index = table.index("state") if "state" in kinds and not is_nested else None
    return SimpleNamespace(**locals())


def generated_app(seed, *, is_first=False, **app_options):
    app, rng = App("generated", **app_options), random.Random(seed)
    # The earlier releases, which run this file as a script, lack the option.
    options = {} if __name__ == "__main__" else {"derived": []}
    tables = [generated_table(app, f"Row{at}", rng, is_first=is_first, options=options) for at in range(TABLES)]

    @app.command
    def write() -> None:
        for each in tables:
            for id, values in enumerate(each.rows):
                fields = {"parts": [each.inner(**values)]} if each.is_nested else values
                each.table.add(each.outer(id=id, touched=False, **fields))

    @app.command
    def touch() -> None:
        for each in tables:
            for row in () if each.hooks else each.table.all():
                row.touched = True

    @app.command
    def idle() -> None:
        pass

    @app.query
    def read() -> dict[str, str]:
        return {
            f"{each.name} {row.id} {field}": repr(getattr(row.parts[0] if each.is_nested else row, field))
            for each in tables
            for row in each.table.all()
            for field in each.kinds
        }

    @app.query
    def find(state: str) -> list[str]:
        return [f"{each.name} {row.id} state" for each in tables if each.index for row in each.index.find(state)]

    return SimpleNamespace(app=app, tables=tables, write=write, touch=touch, idle=idle, read=read, find=find)


def migrated_machine(program, node):
    """Return a node's machine when its tables have no work left. Each record does a step of it."""
    for _ in range(6_000):
        machine = node.replicas[0].partition.machine
        if all(not each.backfill and getattr(each, "types", True) for each in machine.schema.tables.values()):
            return machine
        program.idle.call_sync()
    raise TimeoutError(machine.warnings)


if __name__ == "__main__":
    for step in sys.argv[2:]:
        program = generated_app(int(sys.argv[1]), is_first=step == "write")
        with program.app.open("sqlite:data") as running:
            if step == "write":
                program.write.call_sync()
            migrated_machine(program, running)
            sys.stdout.write(json.dumps(program.read.call_sync()) + "\n")
