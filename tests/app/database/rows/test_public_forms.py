"""A serializer that hides its value may be a cipher or a public form. Neither is leaked, or misread."""

import subprocess
from typing import Annotated

import pytest
from pydantic import BaseModel, BeforeValidator, PlainSerializer, field_serializer

from benchmarks.harness.commits import CHECKOUT, RELEASE_0_11
from ropewalk import Refuse
from ropewalk.errors import Rejected
from tests.app.database.rows.test_encoded import ENCRYPTED, clinic, decrypt, deterministic, encrypt, logged, model
from tests.cli.running import ropewalk
from tests.harness.requirements import require_release

SIZE, QUESTION = 2**32, '`x` of Row hides its value.*`Encoded`.*when_used="json"'


def shown(number, factor=2_654_435_761):
    return f"{number * factor % SIZE:08x}"


def parsed(factor=2_654_435_761):
    return BeforeValidator(lambda v: int(v, 16) * pow(factor, -1, SIZE) % SIZE if isinstance(v, str) else v)


def public(factor=2_654_435_761, **options):
    return Annotated[int, PlainSerializer(lambda number: shown(number, factor), **options), parsed(factor)]


class ByMethod(BaseModel):
    id: int
    x: Annotated[int, parsed()]
    n: int = 0

    @field_serializer("x", when_used="json-unless-none")
    def public(self, x):
        return shown(x)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("options", [{}, {"when_used": "json"}])
def test_a_deploy_that_would_read_a_stored_form_as_another_value_is_refused(options, partitions):
    with (c := clinic(model(public()))).app.test(partitions=partitions) as test:
        c.do(lambda: c.table.add(c.row(id=1, x=42)))
        with pytest.raises(Rejected, match=r"`x` of Row is stored as its serializer's output.*`Encoded`"):
            test.restart(clinic(model(public(2_246_822_519, **options))).app)
        test.restart((same := clinic(model(public(**options)))).app)
        assert same.read() == 42


def test_the_form_of_an_empty_table_may_change():
    with clinic(model(public())).app.test() as test:
        test.restart((new := clinic(model(public(2_246_822_519)))).app)
        new.do(lambda: new.table.add(new.row(id=1, x=42)))
        assert new.read() == 42


def test_a_field_stays_ciphertext_whatever_its_serializer_declares_later():
    written = PlainSerializer(deterministic(str).__metadata__[1].func, when_used="json")
    with (c := clinic(model(deterministic(str)))).app.test() as test:
        c.do(lambda: c.table.add(c.row(id=1, x="secret")))
        test.restart((new := clinic(model(Annotated[str, deterministic(str).__metadata__[0], written]))).app)
        new.do(lambda: new.table.add(new.row(id=2, x="secret")))
        assert b"secret" not in logged(test)


def test_a_value_that_no_sample_shows_is_refused_before_it_is_stored():
    with (c := clinic(model(list[deterministic(str)]))).app.test() as test:
        with pytest.raises(Refuse, match=QUESTION):
            c.do(lambda: c.table.add(c.row(id=1, x=["secret"])))
        assert b"secret" not in logged(test)


@pytest.mark.parametrize("row", [model(public(when_used="json")), ByMethod])
def test_a_declared_format_can_change_without_changing_a_row(row):
    with (c := clinic(row)).app.test() as test:
        c.do(lambda: c.table.add(row(id=1, x=42)))
        test.restart((new := clinic(model(public(2_246_822_519, when_used="json")))).app)
        assert new.read() == 42


@pytest.mark.parametrize(
    "hint", [ENCRYPTED, Annotated[str, BeforeValidator(decrypt), PlainSerializer(encrypt, when_used="json")]]
)
def test_a_new_ciphertext_at_each_call_is_never_stored_plain(hint):
    with (c := clinic(model(hint))).app.test() as test:
        c.do(lambda: c.table.add(c.row(id=1, x="secret")))
        assert (c.read(), b"secret" in logged(test)) == ("secret", False)


PROGRAM = """
import sys
from typing import Annotated
from pydantic import BeforeValidator, PlainSerializer, create_model
from ropewalk import App
from ropewalk.app import Encoded, Migration

engine, number, *edits = sys.argv[1:]
factor, size = 2246822519 if "factor" in edits else 2654435761, 2**32
Public = Annotated[
    int,
    PlainSerializer(lambda n: f"{n * factor % size:08x}", when_used="json" if "format" in edits else "always"),
    BeforeValidator(lambda v: int(v, 16) * pow(factor, -1, size) % size if isinstance(v, str) else v),
]
field = "buyer" if "renamed" in edits else "customer"
hint = Annotated[Public, Encoded(None, bytes)] if "plain" in edits else Public
Order = create_model("Order", id=int, **{field: hint})
migrations = [Migration(1, "Order", renamed={"customer": "buyer"})] * ("renamed" in edits)
migrations += [Migration(2, "Order", convert=lambda: {})] * ("converted" in edits)
app = App("shop", migrations=migrations)
orders = app.table(Order)
by_parity = orders.index(name="by_parity", key=lambda row: row.id % 2)

@app.command
def add(number: int) -> list[int]:
    if number:
        orders.add(Order(**{"id": len(orders), field: number}))
    return [getattr(each, field) for each in orders]

with app.open(engine) as node:
    numbers = add.call_sync(int(number))
    machine = node.local_replicas[0].partition.machine
    tags = sum(b'"serialized"' in value for key, value in machine.store.items(b"t", b"u"))
    print(numbers, tags, machine.schema.tables["Order"].indexes["by_parity"].number)
"""


@pytest.fixture
def run(tmp_path):
    (program := tmp_path / "shop.py").write_text(PROGRAM)

    def run(installation, number, *edits, folder="data"):
        words = [installation.python, program, f"sqlite:{tmp_path / folder}", str(number), *edits]
        done = subprocess.run(words, env={"PYTHONPATH": str(installation.tree)}, text=True, capture_output=True)
        return done.stdout.strip() or done.stderr

    return run


@pytest.mark.third_tier
def test_a_field_that_release_0_11_stored_as_ciphertext_stays_so_until_it_is_migrated(run, tmp_path):
    assert run(require_release(RELEASE_0_11), 42) == "[42] 1 2"
    assert run(CHECKOUT, 43) == "[42, 43] 2 2", "the index is compared, and not rebuilt"
    assert ropewalk("backup", f"{tmp_path}/shop.backup", "--engine", f"sqlite:{tmp_path}/data").returncode == 0
    assert ropewalk("restore", f"{tmp_path}/shop.backup", "--engine", f"sqlite:{tmp_path}/copy").returncode == 0
    assert run(CHECKOUT, 44, "format", folder="copy") == "[42, 43, 44] 3 2"
    assert run(CHECKOUT, 44, "renamed") == "[42, 43, 44] 3 2"
    assert "`buyer` of Order is stored as its serializer's output" in run(CHECKOUT, 0, "renamed", "factor")
    assert "[42, 43, 44] 0" in run(CHECKOUT, 0, "renamed", "converted", "plain", "format")
    assert "[42, 43, 44, 45] 0" in run(CHECKOUT, 45, "renamed", "converted", "format", "factor")


@pytest.mark.second_tier
def test_an_empty_table_of_release_0_11_takes_the_declaration(run):
    assert run(require_release(RELEASE_0_11), 0) == "[] 0 2"
    assert run(CHECKOUT, 42, "format") == "[42] 0 2"
