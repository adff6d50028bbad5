"""Generated tables are exported, and imported with the same values, in each dialect."""

import csv
import json
import random
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial

import msgspec
import pytest
from rich.progress import Progress

from ropewalk import App
from ropewalk.app.data_tools.cli.row_input import read_file
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.export import tables_of, write_csv, write_json_lines
from ropewalk.app.data_tools.imports.row_files import RowReader
from ropewalk.app.database.rows.arguments.cells import Notation
from ropewalk.app.node.serving.batches import _described

PIECES = [
    *"aZ09 ,;|\t\"'=+-@#\\\r\n\x00\x1a\ufeff\u00a0\u2028",
    *("Łódź", "😀", "007", "1,234", "Total", "MAR1", "true", "null", "id", "\r\n", '""', "a,b,c,d,e,f,g,h\n"),
]


@dataclass
class Item:
    id: int
    name: str
    note: str | None
    price: Decimal
    count: int
    day: date
    seen: datetime
    is_sold: bool


app = App("stock")
items = app.table(Item)


@app.command
def put(item: Item) -> None:
    items.put(item)


def generated(dice, *, is_for_spreadsheet):
    def text():
        drawn = "".join(dice.choices(PIECES, k=dice.randrange(4)))
        # A spreadsheet's CSV has no spaces around a text, no empty text, and no mark before a word in quotes.
        return drawn.strip().replace("'", "") or "-" if is_for_spreadsheet else drawn

    for id_ in range(dice.randrange(1, 30)):
        price, count = (dice.randrange(-(10 ** dice.randrange(12)), 10 ** dice.randrange(12)) for _ in range(2))
        seen = datetime(1950, 1, 1, tzinfo=UTC) + timedelta(seconds=dice.randrange(4 * 10**9))
        note, price = dice.choice([None, text()]), Decimal(price).scaleb(-dice.randrange(4))
        yield Item(id_, text(), note, price, count, seen.date(), seen, dice.random() < 0.5)


def save_in_a_spreadsheet(file, dice):
    """Write an export again as in some country, and return the options that describe the result."""
    mark, order, encoding = (
        dice.choice(".,"),
        dice.choice(["dmy", "mdy"]),
        dice.choice(["utf-8", "utf-16", "gb18030"]),
    )
    day = dice.choice(["%d %b %Y", "%Y-%m-%d", "%d.%m.%Y" if order == "dmy" else "%m/%d/%Y"])
    with file.open(encoding="utf-8-sig", newline="") as stream:
        rows = list(csv.DictReader(stream))
    with file.open("w", encoding=encoding, newline="") as stream:
        stream.write(dice.choice(["", "Items in May\n\n"]))
        quoting = dice.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
        writer = csv.DictWriter(stream, [*rows[0]], delimiter=dice.choice(",;\t|"), quoting=quoting)
        writer.writeheader()
        for row in rows:
            for name in "price", "count":
                row[name] = f"{Decimal(row[name]):,f}".translate(str.maketrans(".,", ".," if mark == "." else ",."))
            row["day"] = date.fromisoformat(row["day"].lstrip("'")).strftime(day)
            writer.writerows([row, {}][: dice.randrange(1, 3)])
    return Notation(mark, order, dialect="spreadsheet"), encoding


@pytest.mark.parametrize("seed", range(25))
@pytest.mark.parametrize("dialect", ["export", "postgresql", "spreadsheet", "jsonl"])
def test_a_table_is_imported_as_it_was_exported(dialect, seed, tmp_path):
    dice = random.Random(seed)
    rows = list(generated(dice, is_for_spreadsheet=dialect == "spreadsheet"))
    with app.test() as test:
        for row in rows:
            put.call_sync(row)
        write = write_json_lines if dialect == "jsonl" else partial(write_csv, is_raw=dialect == "postgresql")
        write(tables_of(AppCopy("stock", 0, test._machines), None), tmp_path / "out")
    [file] = (tmp_path / "out").glob("Item.*")
    notation, encoding = Notation(dialect=dialect if dialect == "postgresql" else None), None
    if dialect == "spreadsheet":
        notation, encoding = save_in_a_spreadsheet(file, dice)
    reader = RowReader(_described(app.code)["commands"]["put"], {}, renamed={}, ignored=(), notation=notation)
    found = list(read_file(file, reader, encoding, Progress(disable=True)))
    assert [row.problem for row in found] == [""] * len(rows)
    read = [msgspec.convert(json.loads(row.arguments)["item"], Item) for row in found]
    assert sorted(read, key=lambda row: row.id) == rows
