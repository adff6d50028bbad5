"""Product CSV files as people save them: the same products, or an error with its line and column."""

import io
import re
import tracemalloc
from itertools import pairwise
from unicodedata import normalize

import pytest

from ropewalk.http.problems import Problem
from ropewalk.systems.commerce.catalogue.csv_files import lines_of
from ropewalk.systems.commerce.catalogue.csv_reader import Reading
from ropewalk.systems.commerce.catalogue.limits import (
    BATCH_BYTES,
    BATCH_ROWS,
    ERRORS_MAX,
    LINE_BYTES_MAX,
    WAITING_ROWS,
)
from ropewalk.systems.commerce.catalogue.messages import Picture, ProductRows, VariantRow, cells_of

OLD = """\
Handle,Title,Body (HTML),Vendor,Option1 Name,Option1 Value,Variant SKU,Variant Price,Variant Inventory Qty,Image Src
tee,Café shirt,"Soft,
and warm",Acme,Size,S,00123,12.50,5,https://example.com/1.jpg
tee,,,,,L,tee-l,1234.50,7,https://example.com/2.jpg
tee,,,,,,,,,https://example.com/3.jpg
mug,Mug,,,,,mug,9.00,,
"""


def read(content: str | bytes) -> Reading:
    file = io.BytesIO(content if isinstance(content, bytes) else content.encode())
    return Reading(lines_of(file))


def products(reading: Reading) -> list[ProductRows]:
    return [product for batch in reading.batches() for product in batch.products]


def errors(content: str | bytes) -> list[tuple[int, str]]:
    reading = read(content)
    products(reading)
    return [(error.line, error.column) for error in reading.errors]


def test_rows_become_products_with_variants_and_pictures() -> None:
    reading = read(OLD)
    (batch,) = reading.batches()
    tee, mug = batch.products
    assert reading.errors == []
    assert (tee.handle, tee.title, [each.url[-5:] for each in tee.pictures]) == (
        "tee", "Café shirt", ["1.jpg", "2.jpg", "3.jpg"],
    )  # fmt: skip
    assert cells_of(tee.cells) == {"description": "Soft,\nand warm", "vendor": "Acme", "option1_name": "Size"}
    assert [(each.sku, each.price, cells_of(each.cells)) for each in tee.variants] == [
        ("00123", 1250, {"option1_value": "S"}),
        ("tee-l", 123450, {"option1_value": "L"}),
    ]
    assert mug == ProductRows("mug", "Mug", b"", [], [VariantRow("mug", 900)])
    assert batch.units == {"00123": 5, "tee-l": 7, "mug": 0}


def _new_headings(text: str) -> str:
    for old, new in (
        ("Handle", "URL handle"), ("Body (HTML)", "Description"), ("Variant SKU", "SKU"), ("Variant Price", "Price"),
        ("Variant Inventory Qty", "Inventory quantity"), ("Image Src", "Product image URL"),
    ):  # fmt: skip
        text = text.replace(old, new)
    return text


def _european(text: str) -> str:
    text = text.replace("Soft,", "Soft;").replace(",", ";").replace("Soft;", "Soft,")
    return text.replace("12.50", "12,50").replace("1234.50", "1.234,50")


@pytest.mark.parametrize(
    "content",
    [
        OLD.encode("utf-8-sig"),
        OLD.encode("utf-16"),
        ("\ufeff" + OLD).encode("utf-16-be"),
        OLD.replace("\n", "\r\n").replace("Soft,\r\n", "Soft,\n").encode(),
        _new_headings(OLD).encode(),
        OLD.replace("Variant SKU", " variant sku ").encode(),
        _european(OLD).encode(),
        OLD.replace("Soft,", "Soft").replace(",", "\t").replace("Soft", "Soft,").encode("utf-16"),
        OLD.replace("00123", "'00123").encode(),
        normalize("NFD", OLD).encode(),
        b"Products of May,,\n\nsep=,\n" + OLD.encode(),
        OLD.replace("mug,Mug", ",,,,,,,,,\n\nmug,Mug").encode(),
        OLD.encode() + OLD.encode()[: OLD.index("\n") + 1] + b"\x1a",
    ],
)
def test_a_file_is_read_as_people_save_it(content: bytes) -> None:
    reading = read(content)
    assert products(reading) == products(read(OLD))
    assert reading.errors == []


def test_columns_may_be_in_any_order() -> None:
    content = "Price;SKU;Title;URL handle\n12,50;tee;Shirt;tee\n"
    assert products(read(content)) == [ProductRows("tee", "Shirt", b"", [], [VariantRow("tee", 1250)])]


def test_bad_rows_are_reported_and_the_others_read() -> None:
    content = (
        "Handle,Title,Variant SKU,Variant Barcode,Variant Price,Variant Inventory Qty\n"
        "tee,Shirt,tee-s,8.9E+12,10.00,1\n"
        "tee,,tee-m,4006381333931,ten,1\n"
        "tee,,tee-l,4006381333932,10.00,1.5\n"
        "tee,,tee-xl,4006381333933,10.00,1\n"
        "tee,,tee-xl,4006381333934,11.00,1\n"
        "mug,Mug,#REF!,,9.00,1\n"
        "a mug,Mug,mug,,9.00,1\n"
        "mug,Mug,mug,,,1\n"
        "mug,Mug,mug,,9.00,1,2\n"
        "mug,Mug, green,mug,,9.00,1\n"
        ",,cup,,9.00,1\n"
    )
    reading = read(content)
    (tee,) = products(reading)
    assert (tee.title, [each.sku for each in tee.variants]) == ("Shirt", ["tee-xl"])
    assert [(error.line, error.column) for error in reading.errors] == [
        (2, "Variant Barcode"), (3, "Variant Price"), (4, "Variant Inventory Qty"), (6, "Variant SKU"),
        (7, "Variant SKU"), (8, "Handle"), (9, "Variant Price"), (10, ""), (11, ""), (12, "Handle"),
    ]  # fmt: skip


def test_a_quote_that_is_not_closed_costs_its_row_only() -> None:
    content = """\
Handle,Title,SKU,Price
tee,"Shirt,tee,1.00
mug,"Mug, blue",mug,2.00
pen,6" pen,pen,3.00
cup,Cup,"cup,4.00
"""
    reading = read(content)
    assert [(each.handle, each.title) for each in products(reading)] == [("mug", "Mug, blue"), ("pen", '6" pen')]
    assert [error.line for error in reading.errors] == [2, 5]


@pytest.mark.parametrize("line", ['b","\n', 'tee,"Shirt,tee,1.00\n"a"b\n', 'a"a,"' + "a," * 5_000 + "\n"])
def test_quotes_that_are_not_closed_cost_no_more_than_the_file_is_long(line: str) -> None:
    reading = read("Handle,Title,SKU,Price\n" + line * (2_000_000 // (len(line) + 60)))
    assert products(reading) == []
    assert reading.errors
    assert reading._work < 20_000_000


def test_lines_that_are_skipped_are_counted_in_an_error() -> None:
    reading = read("Handle,Title,SKU,Price\n" + 'b","\n' * 20_000)
    products(reading)
    skipped = [int(found[1]) for each in reading.errors if (found := re.search(r"next (\d+) lines", each.message))]
    assert len(reading.errors) + sum(skipped) == 20_000


@pytest.mark.parametrize("line", ["\n", "tee,,\n", 'b","\n', "x" * 500_000 + "\n", '"' + "\n" * 9_000 + '",,,1\n'])
def test_others_get_a_turn_while_nothing_is_imported(line: str) -> None:
    reading = read("Handle,Title,SKU,Price\n" + line * (5_000_000 // (len(line) + 60 * line.count("\n"))))
    done = [reading._work for _ in reading.batches()]
    assert max(after - before for before, after in pairwise([0, *done])) < 3 * BATCH_BYTES


def test_rows_without_a_title_do_not_all_wait_for_one() -> None:
    rows = "".join(f"p{number},,{number},1\n" for number in range(2 * WAITING_ROWS))
    batches = iter(read(f"Handle,Title,SKU,Price\n{rows}tee,Shirt,tee,1\n").batches())
    found = next(batch.products for batch in batches if batch.products)
    assert "tee" not in {each.handle for each in found}


def test_long_cells_are_not_kept_for_equal_rows() -> None:
    rows = "".join(f"tee,Shirt,{number},1,{number}{'x' * 100_000}\n" for number in range(100))
    reading = read(f"Handle,Title,SKU,Price,Variant Tax Code\n{rows}")
    tracemalloc.start()
    count = sum(len(batch.products) for batch in reading.batches())
    kept, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert count > 1
    assert kept < 5_000_000


def test_products_without_a_good_row_are_not_all_kept() -> None:
    reading = read("Handle,Title,SKU,Price\n" + "".join(f"p{number},P,,none\n" for number in range(2 * WAITING_ROWS)))
    assert products(reading) == []
    assert len(reading._begun) == WAITING_ROWS


@pytest.mark.parametrize(
    ("damage", "cause"),
    [(b"x" * (LINE_BYTES_MAX + 1), "A line has more"), (b"\xa3", "line 1002 .* charset=")],
    ids=["long", "byte"],
)
def test_a_file_that_is_damaged_in_the_middle_is_refused(damage: bytes, cause: str) -> None:
    rows = "".join(f"tee,Shirt,tee-{number},1.00\n" for number in range(1_000))
    with pytest.raises(Problem, match=cause):
        products(read(f"Handle,Title,SKU,Price\n{rows}".encode() + damage))


def test_a_row_of_totals_is_no_product() -> None:
    assert errors("Title,SKU,Price\nTotal Recall,dvd,5.00\nTotal,,5.00\n") == [(3, "")]


@pytest.mark.parametrize(
    ("columns", "title"), [("Vendor,Type", "'-5 off"), ("Variant title,Inventory tracker", "-5 off")]
)
def test_a_text_keeps_its_apostrophe_outside_the_shops_own_export(columns: str, title: str) -> None:
    (tee,) = products(read(f"Handle,Title,SKU,Price,{columns}\ntee,'-5 off,'007,1.00,,\n"))
    assert (tee.title, tee.variants[0].sku) == (title, "007")


def test_rows_of_a_product_need_not_be_together() -> None:
    content = "Handle,Title,SKU,Price\ntee,,tee-l,3\nmug,Mug,mug,1\ntee,Shirt,tee-s,2\ncup,Cup,cup,1\ntee,,tee-m,2\n"
    found = products(read(content))
    assert [(each.handle, each.title, each.adds, len(each.variants)) for each in found] == [
        ("mug", "Mug", False, 1), ("tee", "Shirt", False, 1), ("cup", "Cup", False, 1), ("tee", "", True, 2),
    ]  # fmt: skip


def test_a_product_keeps_its_title_when_its_first_row_is_bad_and_ends_a_batch() -> None:
    rows = "".join(f"p{number},P,{number},1\n" for number in range(BATCH_ROWS - 1))
    found = products(read(f"Handle,Title,SKU,Price\n{rows}tee,Shirt,tee-s,none\ntee,,tee-m,2\n"))
    assert (found[-1].title, found[-1].adds, [each.sku for each in found[-1].variants]) == ("Shirt", False, ["tee-m"])


def test_a_batch_ends_with_the_last_row_of_a_product() -> None:
    rows = "".join(f"p{number // 3},P,{number},1\n" for number in range(BATCH_ROWS + 11))
    batches = list(read(f"Handle,Title,SKU,Price\n{rows}").batches())
    assert (len(batches), {len(each.variants) for batch in batches for each in batch.products}) == (2, {3})


def test_without_handles_products_go_by_their_titles() -> None:
    (tee,) = products(read("Title,SKU,Price,Image Src\nCotton T-Shirt!,tee,1,a.jpg\n"))
    assert (tee.handle, tee.pictures) == ("cotton-t-shirt", [Picture("a.jpg")])


@pytest.mark.parametrize(
    "content",
    [
        b"", b"\n\n", b"{}", b"name,age\nada,36\n", b"title,author\nEmma,Austen\n", b"\x89PNG\r\n\x1a\n\0\0\0",
        b"PK\x03\x04" + bytes(range(256)), b"Handle,Handle,SKU\na,b,c\n", b"Handle,SKU,Variant SKU\na,b,c\n",
        b"x" * 5_000_000, "Handle,SKU".encode("utf-16") + b"\x00\xd8\x00\xd8",
    ],
)  # fmt: skip
def test_what_is_no_product_csv_is_refused(content: bytes) -> None:
    with pytest.raises(Problem) as refused:
        products(read(content))
    assert refused.value.status == 400


def test_errors_are_counted_when_there_are_too_many_to_list() -> None:
    reading = read("Handle,SKU,Price\n" + "tee,tee,none\n" * (ERRORS_MAX + 5))
    products(reading)
    assert (len(reading.errors), reading.unlisted) == (ERRORS_MAX, 5)
