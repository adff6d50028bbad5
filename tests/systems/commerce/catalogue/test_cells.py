"""Cells as spreadsheets save them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.systems.commerce.catalogue.cells import (
    BadCell,
    barcode_of,
    cents_of,
    marked,
    number_kept,
    truth_of,
    units_of,
    unmarked,
)


@pytest.mark.parametrize(
    ("text", "cents"),
    [
        ("35.00", 3500), ("35", 3500), ("35.5", 3550), (".5", 50), ("35.5000", 3550), ("0", 0),
        ("$19.99 USD", 1999), ("€19,99 EUR", 1999),
        ("1.234,50", 123450), ("1,234.50", 123450), ("1 234,50", 123450), ("1\u202f234,50 €", 123450),
        ("1'234.00", 123400), ("1,234,567", 123456700), ("$1,234.50", 123450), ("CHF 12.00", 1200),
        ("12,50 kr", 1250),
    ],
)  # fmt: skip
def test_a_price_is_read_as_each_country_writes_it(text: str, cents: int) -> None:
    assert cents_of(text) == cents


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("1.234", "may mean 1234 or 1.234"), ("35,000", "may mean 35000 or 35.000"), ("0.125", "fraction of a cent"),
        ("-3.00", "less than 0"), ("(3.00)", "less than 0"), ("12 each", "not a number"), ("1.2.3", "not a number"),
        ("1e3", "not a number"), ("\u0661\u0662", "not a number"), ("9" * 30, "highest price"),
        ("9" * 999, "not a number"),
    ],
)  # fmt: skip
def test_a_price_that_is_none_or_may_be_two_is_refused(text: str, why: str) -> None:
    with pytest.raises(BadCell, match=why):
        cents_of(text)


def test_a_quantity_is_a_whole_number() -> None:
    assert [units_of(text) for text in ("0", "12", "5.0", "1,234,567")] == [0, 12, 5, 1_234_567]
    assert [units_of(text) for text in ("-2", "2,500", "2.500", "-1,250")] == [-2, 2_500, 2_500, -1_250]
    assert units_of("1,000", thousands=",") == 1_000
    for text in ("1.5", "--1", "0.500", "1,000", "many", "9" * 30):
        with pytest.raises(BadCell):
            units_of(text)


def test_truth_is_read_in_the_languages_of_spreadsheets() -> None:
    assert [truth_of(text) for text in ("TRUE", "false", "WAHR", "faux")] == ["TRUE", "FALSE", "TRUE", "FALSE"]
    with pytest.raises(BadCell, match="neither"):
        truth_of("perhaps")


def test_a_barcode_has_no_spaces() -> None:
    assert [barcode_of(text) for text in ("4 006381 333931", "4\u00a0006", "AB 12")] == [
        "4006381333931",
        "4006",
        "AB 12",
    ]


@pytest.mark.parametrize("text", ["8.9E+12", "8,90123E+12", "#NAME?", "#REF!"])
def test_a_number_that_a_spreadsheet_has_replaced_is_refused(text: str) -> None:
    with pytest.raises(BadCell, match="spreadsheet"):
        number_kept(text)


@pytest.mark.parametrize(
    "text",
    [
        "00123",
        "8901234567890",
        "=1+1",
        "+49 30 1",
        "-x",
        "@home",
        "MAR1",
        "1-2",
        "3/4",
        "12:30",
        "1E5",
        "True",
        "1.5",
    ],
)
def test_text_that_a_spreadsheet_would_change_is_marked(text: str) -> None:
    assert marked(text) == f"'{text}"
    assert unmarked(f"'{text}") == text


@pytest.mark.parametrize("text", ["", "123", "TRUE", "T-shirt", "'tis", "2XL", "May", "Décor", "ROSES-12"])
def test_other_text_stays_as_it_is(text: str) -> None:
    assert marked(text) == unmarked(text) == text


@given(st.text().map(str.strip) | st.from_regex(r"'{0,3}[=0-9.a-z]{0,5}", fullmatch=True))
def test_every_text_is_read_back(text: str) -> None:
    assert unmarked(marked(text)) == text
