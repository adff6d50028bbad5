"""Fictional, deterministic sample ACH files that follow the standard.

The banks do not exist: no real routing number starts with 99. Open `INSTITUTIONS` and `ACCOUNTS` first. All entries
then post, except those meant to be returned: to an unknown account, a closed one, a frozen one and one without funds.

Checked by: tests/systems/payments/ach/test_samples.py
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import numpy as np

from ropewalk.systems.payments.ach import columns, layouts
from ropewalk.systems.payments.ach.balance import assemble
from ropewalk.systems.payments.ach.builder import Addendum, BatchBuilder, build, header, remittance
from ropewalk.systems.payments.ach.columns import Cells
from ropewalk.systems.payments.ach.layouts import RECORD_LENGTH
from ropewalk.systems.payments.ach.model import File
from ropewalk.systems.payments.ach.reader import write


class Institution(NamedTuple):
    """A participating bank."""

    routing_number: str
    name: str


class Account(NamedTuple):
    """An account of a receiver, or of a company that sends files."""

    routing_number: str
    number: str
    name: str
    kind: str = "checking"
    is_corporate: bool = False
    opening_cents: int = 5_000_00
    status: str = "open"
    """`open`, `closed` or `frozen`."""


class Originator(NamedTuple):
    """A company that sends files, and the account at its bank that they settle with."""

    company_identification: str
    name: str
    account: Account


def _routing(first_eight: str) -> str:
    return first_eight + str(columns.check_digit(first_eight))


OPERATOR: Final = Institution(_routing("99000001"), "ROPEWALK CLEARING")
HARBOR: Final = Institution(_routing("99100012"), "HARBOR NATIONAL BANK")
CORDAGE: Final = Institution(_routing("99200023"), "CORDAGE SAVINGS BANK")
CAPSTAN: Final = Institution(_routing("99300034"), "CAPSTAN TRUST")
MEADOW: Final = Institution(_routing("99400045"), "HEMP MEADOW CREDIT UNION")
INSTITUTIONS: Final = (HARBOR, CORDAGE, CAPSTAN, MEADOW)

_CREATED: Final = "261124"
_EFFECTIVE: Final = "261125"
_FUNDS_CENTS: Final = 50_000_000_00
_BULK_FUNDS_CENTS: Final = 2_000_000_000_00


def _company(
    number: str, name: str, bank: Institution, *, account: str, funds_cents: int = _FUNDS_CENTS
) -> Originator:
    home = Account(bank.routing_number, account, name, is_corporate=True, opening_cents=funds_cents)
    return Originator(number, name, home)


ROPE_WORKS: Final = _company("1990000001", "ROPE WORKS INC", HARBOR, account="1000000001")
POWER: Final = _company("1990000002", "HARBOR POWER CO", CAPSTAN, account="1000000002")
CHANDLERY: Final = _company("1990000003", "SHIP CHANDLERY", CORDAGE, account="1000000003")
SHOP: Final = _company("1990000004", "KNOTS ONLINE", HARBOR, account="1000000004")
GATEWAY: Final = _company("1990000005", "CAPSTAN GATEWAY", CAPSTAN, account="1000000005")
BULK: Final = _company("1990000006", "BULK PAYER", HARBOR, account="1000000006", funds_cents=_BULK_FUNDS_CENTS)
ORIGINATORS: Final = (ROPE_WORKS, POWER, CHANDLERY, SHOP, GATEWAY, BULK)

_FIRST_NAMES: Final = ("ADA", "BARBARA", "EDSGER", "FRANCES", "GRACE", "JIM", "LESLIE", "NANCY", "RADIA", "TONY")
_PEOPLE: Final = tuple(
    Account(
        INSTITUTIONS[number % 4].routing_number,
        f"20{number:06}",
        f"{_FIRST_NAMES[number % 10]} TESTER {number:02}",
        kind="savings" if number % 5 == 4 else "checking",
    )
    for number in range(20)
)
_FIRMS: Final = tuple(
    Account(
        INSTITUTIONS[number % 4].routing_number,
        f"30{number:06}",
        f"TEST FIRM {number:02}",
        is_corporate=True,
        opening_cents=250_000_00,
    )
    for number in range(8)
)
_EMPTY: Final = Account(CORDAGE.routing_number, "20000900", "PENNY LESS", opening_cents=1_00)
_CLOSED: Final = Account(MEADOW.routing_number, "20000901", "CLEMENT GONE", status="closed", opening_cents=0)
_FROZEN: Final = Account(HARBOR.routing_number, "20000902", "FRIEDA ICE", status="frozen")
_NOBODY: Final = Account(CAPSTAN.routing_number, "20000999", "NO SUCH PERSON")

ACCOUNTS: Final = (*(each.account for each in ORIGINATORS), *_PEOPLE, *_FIRMS, _EMPTY, _CLOSED, _FROZEN)
"""Every account that the samples use, except the one that is meant to be unknown."""


def _header(originator: Originator, time: str) -> bytes:
    sender = originator.account.routing_number
    name = next(bank.name for bank in INSTITUTIONS if bank.routing_number == sender)
    return header(
        destination=OPERATOR.routing_number,
        origin=sender,
        creation_date=_CREATED,
        creation_time=time,
        immediate_destination_name=OPERATOR.name,
        immediate_origin_name=name[:23],
    )


def _batch(entry_class: str, originator: Originator, description: str, *, descriptive_date: str = "") -> BatchBuilder:
    return BatchBuilder(
        entry_class,
        odfi=originator.account.routing_number[:8],
        company_name=originator.name,
        company_identification=originator.company_identification,
        company_entry_description=description,
        company_descriptive_date=descriptive_date,
        effective_entry_date=_EFFECTIVE,
    )


def _add(
    batch: BatchBuilder, receiver: Account, code: int, cents: int, addenda: Sequence[Addendum] = (), **fields: str
) -> None:
    """Add an entry. `code` is the transaction code for a checking account; that for savings is ten higher."""
    if batch.entry_class != "IAT":
        fields["individual_name"] = receiver.name
    batch.add(
        transaction_code=code + 10 if receiver.kind == "savings" else code,
        routing_number=receiver.routing_number,
        account=receiver.number,
        amount_cents=cents,
        addenda=addenda,
        **fields,
    )


def payroll(*, created: str = "0900") -> bytes:
    """Build a PPD credit file: wages for twenty people, and a prenote for a new hire."""
    batch = _batch("PPD", ROPE_WORKS, "PAYROLL")
    for number, person in enumerate(_PEOPLE):
        _add(batch, person, 22, 2_100_00 + number * 37_11, identification_number=f"EMP{number:05}")
    _add(batch, _PEOPLE[0], 23, 0, identification_number="EMP00020")
    return write(build(_header(ROPE_WORKS, created), [batch]))


def utility() -> bytes:
    """Build a PPD and CCD debit file of power bills, four of which will be returned."""
    homes = _batch("PPD", POWER, "ELEC BILL")
    for number, person in enumerate((*_PEOPLE[:16], _EMPTY, _CLOSED, _FROZEN, _NOBODY)):
        _add(homes, person, 27, 61_40 + number * 3_17, identification_number=f"METER{number:06}")
    firms = _batch("CCD", POWER, "ELEC BILL")
    for number, firm in enumerate(_FIRMS):
        invoice = remittance(f"INVOICE 2026-11-{number:03}")
        _add(firms, firm, 27, 1_840_00 + number * 211_05, [invoice], identification_number=f"METER9{number:05}")
    return write(build(_header(POWER, "0915"), [homes, firms]))


def corporate() -> bytes:
    """Build a CTX credit file with invoices, including one zero-amount entry with a credit note."""
    batch = _batch("CTX", CHANDLERY, "SUPPLIERS")
    for number, firm in enumerate(_FIRMS[:6]):
        invoices = [remittance(f"RMR*IV*{number:02}{each:04}**{1_250 + each}.00\\") for each in range(2 + number)]
        cents = sum(1_250_00 + each * 1_00 for each in range(2 + number))
        _add(batch, firm, 22, cents, invoices, identification_number=f"REMIT{number:04}")
    credit_note = remittance("RMR*CM*CREDIT NOTE 0006**-80.00\\")
    _add(batch, _FIRMS[6], 24, 0, [credit_note], identification_number="REMIT0006")
    return write(build(_header(CHANDLERY, "0930"), [batch]))


def web() -> bytes:
    """Build a same-day WEB debit file for an online shop, with single and recurring payments."""
    batch = _batch("WEB", SHOP, "PURCHASE", descriptive_date="SD1300")
    for number, person in enumerate(_PEOPLE[5:15]):
        order, kind = f"ORDER{number:06}", "R" if number % 3 == 0 else "S"
        _add(batch, person, 27, 19_99 + number * 5_00, identification_number=order, discretionary_data=kind)
    return write(build(_header(SHOP, "0945"), [batch]))


def international() -> bytes:
    """Build an inbound IAT credit file, with the seven mandatory addenda and a correspondent bank."""
    batch = BatchBuilder(
        "IAT",
        odfi=GATEWAY.account.routing_number[:8],
        foreign_exchange_indicator="FF",
        foreign_exchange_reference_indicator=3,
        iso_destination_country_code="US",
        company_identification=GATEWAY.company_identification,
        company_entry_description="PENSION",
        iso_originating_currency_code="CAD",
        iso_destination_currency_code="USD",
        effective_entry_date=_EFFECTIVE,
    )
    for number, person in enumerate(_PEOPLE[:3]):
        cents = 900_00 + number * 10_00
        _add(batch, person, 22, cents, international_addenda(person, amount_cents=cents))
    return write(build(_header(GATEWAY, "1000"), [batch]))


def international_addenda(person: Account, *, amount_cents: int) -> list[Addendum]:
    """Build IAT addenda 10 to 18 for a sample pension payment from Canada."""
    return [
        Addendum(
            layouts.ADDENDA_10,
            {"transaction_type_code": "PEN", "foreign_payment_amount": amount_cents, "receiving_name": person.name},
        ),
        Addendum(
            layouts.ADDENDA_11,
            {"originator_name": "MAPLE PENSIONS", "originator_street_address": "1 TEST STREET"},
        ),
        Addendum(
            layouts.ADDENDA_12,
            {"originator_city_state": "TORONTO*ON\\", "originator_country_postal_code": "CA*M5H2N2\\"},
        ),
        Addendum(
            layouts.ADDENDA_13,
            {
                "originating_dfi_name": "MAPLE TEST BANK",
                "originating_dfi_id_qualifier": "01",
                "originating_dfi_identification": "000100001",
                "originating_dfi_branch_country_code": "CA",
            },
        ),
        Addendum(
            layouts.ADDENDA_14,
            {
                "receiving_dfi_name": "ROPEWALK TEST BANK",
                "receiving_dfi_id_qualifier": "01",
                "receiving_dfi_identification": person.routing_number,
                "receiving_dfi_branch_country_code": "US",
            },
        ),
        Addendum(layouts.ADDENDA_15, {"receiver_street_address": "2 HARBOR LANE"}),
        Addendum(
            layouts.ADDENDA_16,
            {"receiver_city_state": "PORTLAND*ME\\", "receiver_country_postal_code": "US*04101\\"},
        ),
        Addendum(layouts.ADDENDA_17, {"payment_related_information": "PENSION NOVEMBER 2026"}),
        Addendum(
            layouts.ADDENDA_18,
            {
                "foreign_correspondent_bank_name": "BETWEEN TEST BANK",
                "foreign_correspondent_bank_qualifier": "02",
                "foreign_correspondent_bank_id": "TESTCATT",
                "foreign_correspondent_bank_country": "CA",
            },
        ),
    ]


def broken() -> bytes:
    """Build a payroll with three errors: a check digit, missing addenda, a batch total one cent off."""
    rows = np.frombuffer(payroll(created="0905"), np.uint8).reshape(-1, RECORD_LENGTH + 1).copy()
    entry = layouts.ENTRY
    digit = entry["check_digit"].start
    rows[4, digit] = ord("0") + (int(rows[4, digit]) - ord("0") + 1) % 10
    rows[7, entry["addenda_record_indicator"].start] = ord("1")
    control = int(np.flatnonzero(rows[:, 0] == ord("8"))[0])
    total = layouts.BATCH_CONTROL["total_credit_amount"]
    cents = rows[control : control + 1, total.start : total.stop]
    columns.put_numbers(cents, columns.numbers(cents) + np.uint64(1))
    return rows.tobytes()


SAMPLES: Final[dict[str, Callable[[], bytes]]] = {
    "payroll.ach": payroll,
    "utility.ach": utility,
    "corporate.ach": corporate,
    "web.ach": web,
    "international.ach": international,
    "broken.ach": broken,
}
"""The files of `examples/ach`, by name."""

_BULK_BATCH_ENTRIES: Final = 10_000
_BULK_FIRST_ACCOUNT: Final = 4_000_000_000
_BULK_AMOUNT_MIN_CENTS: Final = 1_00
_BULK_AMOUNT_STEPS: Final = 100_000


def bulk_accounts(count: int) -> list[Account]:
    """Return the accounts that `bulk(..., accounts=count)` pays, spread over the institutions."""
    return [
        Account(
            INSTITUTIONS[number % len(INSTITUTIONS)].routing_number,
            str(_BULK_FIRST_ACCOUNT + number),
            f"RECEIVER {number:07}",
            opening_cents=0,
        )
        for number in range(count)
    ]


def bulk(entries: int, *, accounts: int = 10_000, time: str = "1015", after: int = 0) -> File:
    """Build a file of `entries` PPD credits, paid round-robin to `accounts` accounts.

    It is vectorized: a million entries take about a second. Files of one day differ by their creation `time`, and
    a second one repeats no batch if it begins `after` the entries of the first.
    """
    batches = [
        _bulk_batch(after + first, min(_BULK_BATCH_ENTRIES, entries - first), accounts=accounts)
        for first in range(0, entries, _BULK_BATCH_ENTRIES)
    ]
    return assemble(_header(BULK, time), batches, is_adv=False)


def _bulk_batch(first: int, count: int, *, accounts: int) -> Cells:
    head, control = np.split(_batch("PPD", BULK, "BULK").rows(), 2)
    table = layouts.ENTRY
    odfi = int(BULK.account.routing_number[:8])
    record = table.write({"transaction_code": 22, "individual_name": "RECEIVER", "trace_number": odfi * 10_000_000})
    rows = np.tile(np.frombuffer(record, np.uint8), (count, 1))
    number = np.arange(first, first + count, dtype=np.uint64)
    receiver = number % np.uint64(accounts)
    routing = np.array([int(bank.routing_number) for bank in INSTITUTIONS], np.uint64)
    # A multiplier that is prime to the number of steps visits every amount once before it repeats one.
    amount = number * np.uint64(7_919) % np.uint64(_BULK_AMOUNT_STEPS) + np.uint64(_BULK_AMOUNT_MIN_CENTS)
    routing_start = table["receiving_dfi_identification"].start
    account_start = table["dfi_account_number"].start
    name_start = table["individual_name"].start + len("RECEIVER ")
    identification_start = table["identification_number"].start
    amount_field = table["amount"]
    columns.put_numbers(rows[:, routing_start : routing_start + 9], routing[receiver % np.uint64(len(routing))])
    columns.put_numbers(rows[:, account_start : account_start + 10], receiver + np.uint64(_BULK_FIRST_ACCOUNT))
    columns.put_numbers(rows[:, amount_field.start : amount_field.stop], amount)
    columns.put_numbers(rows[:, identification_start : identification_start + 10], number)
    columns.put_numbers(rows[:, name_start : name_start + 7], receiver)
    columns.put_numbers(rows[:, RECORD_LENGTH - 7 :], number - np.uint64(first) + np.uint64(1))
    return np.concatenate((head, rows, control))
