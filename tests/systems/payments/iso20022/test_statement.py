"""Statements add up, in camt.053 and in CSV."""

import csv
from io import StringIO

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from lxml import etree

from ropewalk.systems.payments.iso20022.model import Document, Structured
from ropewalk.systems.payments.iso20022.statement import COLUMNS, Entry, Statement, write_camt053, write_csv

UETR = "5f0a7c52-3f0e-4d0c-9c7c-0d4f1f6b2a01"
STRUCTURED = [
    Structured([Document("INV-7", "CINV", "2026-11-01"), Document("INV-8")], "RF18539007547034", ["AS AGREED"]),
    Structured([Document("INV-9")]),
]
PAID = (UETR, "BARBARA TESTER", "INVOICE 1", ["SAILCLOTH", "40 ELLS"], STRUCTURED)
NAMES = {"s": "urn:iso:std:iso:20022:tech:xsd:camt.053.001.08"}


def statement(*amounts: int, opening: int = 0) -> Statement:
    return Statement(
        statement_id="S1",
        created="2026-11-25T10:00:00.000000Z",
        begins="2026-11-24T00:00:00.000000Z",
        ends="2026-11-25T10:00:00.000000Z",
        routing="991000122",
        account="20000000",
        name='ADA, "TESTER" <A&B>\x01',
        currency="USD",
        opening_minor=opening,
        available_minor=opening + sum(amounts) - 1,
        entries=[
            Entry("2026-11-24T10:00:00.000000Z", minor, "instant_out", f"{number:x}", *(PAID if number else ()))
            for number, minor in enumerate(amounts)
        ],
    )


def texts(content: bytes, path: str) -> list[str]:
    return [each.text or "" for each in etree.fromstring(content).findall(path, NAMES)]


def test_camt_053_has_balances_and_each_entry() -> None:
    content = write_camt053(statement(100_00, -51_74, opening=-10_00))
    assert texts(content, ".//s:Bal/s:Tp/s:CdOrPrtry/s:Cd") == ["OPBD", "CLBD", "CLAV"]
    assert texts(content, ".//s:Bal/s:Amt") == ["10.00", "38.26", "38.25"]
    assert texts(content, ".//s:Bal/s:CdtDbtInd") == ["DBIT", "CRDT", "CRDT"]
    assert texts(content, ".//s:Ntry/s:Amt") == ["100.00", "51.74"]
    assert texts(content, ".//s:Ntry/s:CdtDbtInd") == ["CRDT", "DBIT"]
    assert texts(content, ".//s:Ntry//s:UETR") == [UETR]
    assert texts(content, ".//s:Ntry//s:EndToEndId") == ["INVOICE 1"]
    assert texts(content, ".//s:Ntry//s:Cdtr/s:Pty/s:Nm") == ["BARBARA TESTER"]
    assert texts(content, ".//s:Ntry//s:Ustrd") == ["SAILCLOTH", "40 ELLS"]
    assert texts(content, ".//s:Ntry//s:Strd/s:RfrdDocInf/s:Nb") == ["INV-7", "INV-8", "INV-9"]
    assert texts(content, ".//s:Ntry//s:CdtrRefInf/s:Ref") == ["RF18539007547034"]
    assert texts(content, ".//s:Acct/s:Nm") == ['ADA, "TESTER" <A&B>?']
    assert texts(content, ".//s:Acct/s:Svcr//s:MmbId") == ["991000122"]


def test_csv_has_the_balance_after_each_entry() -> None:
    rows = list(csv.reader(StringIO(write_csv(statement(100_00, -51_74, opening=-10_00)).decode())))
    assert tuple(rows[0]) == COLUMNS
    assert rows[2][-1] == "SAILCLOTH 40 ELLS INV-7 INV-8 RF18539007547034 AS AGREED INV-9"
    assert [row[2:4] for row in rows[1:]] == [["100.00", "90.00"], ["-51.74", "38.26"]]


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("=1+1", "'=1+1"),
        (" =1+1", "' =1+1"),
        ("@SUM(A1)", "'@SUM(A1)"),
        ("+A1|B", "'+A1|B"),
        ("-2+A1", "'-2+A1"),
        ("+49 (170) 12", "+49 (170) 12"),
        ("-5.00", "-5.00"),
        ("INVOICE=1", "INVOICE=1"),
    ],
)
def test_no_spreadsheet_runs_what_a_payer_writes(text: str, written: str) -> None:
    entry = Entry("2026-11-24T10:00:00.000000Z", 1, "instant_in", "1", UETR, text, text, [text])
    made = msgspec.structs.replace(statement(), entries=[entry])
    assert list(csv.reader(StringIO(write_csv(made).decode())))[1][-3:] == [written] * 3


def test_a_statement_without_entries_has_its_balances() -> None:
    assert texts(write_camt053(statement(opening=5)), ".//s:Bal/s:Amt") == ["0.05", "0.05", "0.04"]
    assert write_csv(statement()) == (",".join(COLUMNS) + "\r\n").encode()


@given(st.lists(st.integers(-(10**9), 10**9), max_size=20), st.integers(-(10**9), 10**9))
def test_the_closing_balance_is_the_opening_balance_and_all_entries(amounts: list[int], opening: int) -> None:
    made = statement(*amounts, opening=opening)
    rows = list(csv.DictReader(StringIO(write_csv(made).decode())))
    cents = [round(float(row["amount"]) * 100) for row in rows]
    assert cents == amounts
    assert made.closing_minor == opening + sum(cents)
    assert [round(float(row["balance"]) * 100) for row in rows][-1:] == [made.closing_minor][: len(rows)]
