"""A number or a date has one reading, or is refused."""

from decimal import Decimal

import pytest

from ropewalk.text import AmbiguousDate, AmbiguousNumber, iso_moment, parse_number, split_amount


@pytest.mark.parametrize("text", ["-1.234,50", "-1,234.5", "\u22121\u00a0234,5", "-1'234.50", "-1.2345e3"])
def test_a_number_is_read_as_each_country_writes_it(text: str) -> None:
    assert parse_number(text) == Decimal("-1234.5")


def test_three_digits_after_one_mark_need_the_decimal_mark() -> None:
    with pytest.raises(AmbiguousNumber, match=r"1234 or 1\.234"):
        parse_number("1,234")
    assert [parse_number("1,234", mark) for mark in ".,"] == [1234, Decimal("1.234")]


@pytest.mark.parametrize("text", ["", ".", "-", "e3", "1.2.3", "1_000", "nan", "\u0661", "9" * 999])
def test_other_text_is_no_number(text: str) -> None:
    with pytest.raises(ValueError, match="not a number"):
        parse_number(text)


@pytest.mark.parametrize(
    ("text", "offset"),
    [
        ("2026/12/1 3:15\u202fPM", ""),
        ("1.12.2026 15:15:00 +0100", "+01:00"),
        ("Dec 1, 2026 3:15 PM", ""),
        ("1 December 2026 at 15:15", ""),
        ("01-DEC-2026 15:15 UTC", "+00:00"),
        ("Tue Dec 01 2026 15:15:00 GMT+0100", "+01:00"),
        ("Tue, 01 Dec 2026 15:15:00 -0500", "-05:00"),
    ],
)
def test_a_time_is_read_in_each_spelling(text: str, offset: str) -> None:
    assert iso_moment(text) == f"2026-12-01T15:15:00{offset}"


@pytest.mark.parametrize("clock", ["13:00 AM", "25:00 PM"])
def test_an_hour_that_contradicts_am_or_pm_is_refused(clock: str) -> None:
    with pytest.raises(ValueError, match="doesn't go with"):
        iso_moment(f"2026-12-01 {clock}")


def test_the_order_of_day_and_month_is_not_guessed() -> None:
    with pytest.raises(AmbiguousDate):
        iso_moment("01/02/2026")
    assert [iso_moment("01/02/2026", order)[:10] for order in ("dmy", "mdy")] == ["2026-02-01", "2026-01-02"]


@pytest.mark.parametrize(
    "text", ["Dec 2026", "3 Dec", "3 Dec 26", "1.2.26", "3 Dec 2026 15:15 EST", "31 Feb 2026", "1/2/2026 at 5", "may"]
)
def test_a_date_that_lacks_a_part_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"not a date|needs a"):
        iso_moment(text)


@pytest.mark.parametrize(
    ("text", "number", "currency"),
    [
        ("$1,234.50 ", "1,234.50", "$"), ("1\u202f234,50\u00a0€", "1 234,50", "€"), ("CHF 1'234.-", "1'234.", "CHF"),
        ("1.200,- €", "1.200,", "€"), ("-12,--", "-12,", ""),
        ("-$12.50", "-12.50", "$"), ("US$ -12.50", "-12.50", "US$"), ("($12.50)", "-12.50", "$"),
        ("$ (12.50)", "-12.50", "$"), ("12,50- €", "-12,50", "€"), ("(12.50)", "-12.50", ""), ("+5 kr.", "5", "kr."),
        (" $ -   ", "0", "$"), ("- €", "0", "€"), ("$19.99 USD", "19.99", "$ USD"),
    ],
)  # fmt: skip
def test_an_amount_is_read_as_spreadsheets_show_it(text: str, number: str, currency: str) -> None:
    assert split_amount(text) == (number, currency)


@pytest.mark.parametrize(
    "text",
    ["$5 €", "EUR 5 USD", "$5 MIO", "(-5)", "-5-", "(5", "2.5 MIO", "5 CR", "5%", "$", "-", "EUR", "(1)2", "1e3"],
)
def test_other_text_is_no_amount(text: str) -> None:
    assert split_amount(text) == (text, "")


@pytest.mark.parametrize("text", ["31.01.{}", "31/1/{} 0:00", "31-Jan-{}", "31. Jan {} 00:00"])
def test_a_year_of_two_digits_is_one_of_the_stated_hundred(text: str) -> None:
    years = [iso_moment(text.format(each), "dmy", years_from=1930) for each in (29, 30)]
    assert years == ["2029-01-31T00:00:00", "1930-01-31T00:00:00"]
    with pytest.raises(ValueError, match="--years-from"):
        iso_moment(text.format(26), "dmy")
