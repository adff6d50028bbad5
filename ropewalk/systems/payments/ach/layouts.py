"""The record layouts of a NACHA file: each field's position, allowed content, and whether it is mandatory.

There is one table per record type, in the order of the standard (Nacha Operating Rules, Appendix Three: ACH Record
Format Specifications). Every record is 94 characters, so a field's position follows from the lengths before it.
Reading, validating and writing all use these tables; nothing else in the package knows a column number.

    kind     digits   0-9, right justified, filled with zeros
             alpha    printable ASCII, left justified, filled with blanks
             date     YYMMDD            time   HHMM            blank   reserved: blanks
             =01      exactly that text

    inclusion   M mandatory: neither blank nor all zeros    Z mandatory, and may be zero
                R required: a blank one is a warning            O optional

A second inclusion applies in the first version of the rules (`rules`), by which some stored files are validated.

Promise:    each layout covers 94 characters, without a gap (checked on import).
Checked by: tests/systems/payments/ach/test_layouts.py, test_manifest.py
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ropewalk.errors import invariant
from ropewalk.systems.payments.rule_versions import REQUIRED_IS_NOT_MANDATORY

RECORD_LENGTH: Final = 94


class Field(NamedTuple):
    """One field: `start` counts from 0, so `record[start:stop]` is the field."""

    name: str
    start: int
    length: int
    kind: str
    inclusion: str
    inclusion_first: str

    @property
    def stop(self) -> int:
        return self.start + self.length

    @property
    def literal(self) -> str | None:
        """The text that this field always holds, if there is one."""
        return self.kind[1:] if self.kind.startswith("=") else None

    def inclusion_by(self, rules: int) -> str:
        """Return the field's inclusion code (M, Z, R or O) in the given version of the validation rules."""
        return self.inclusion if rules >= REQUIRED_IS_NOT_MANDATORY else self.inclusion_first


class Layout:
    """A record type: its name and its fields in order."""

    def __init__(self, name: str, table: str) -> None:
        self.name = name
        self.fields: tuple[Field, ...] = ()
        start = 0
        for line in table.strip().splitlines():
            words = line.split()
            inclusions = words[3:] or ["O"]
            field = Field(words[0], start, int(words[1]), words[2], inclusions[0], inclusions[-1])
            self.fields += (field,)
            start = field.stop
        invariant(start == RECORD_LENGTH, "a layout covers a record", layout=name, length=start)
        self._by_name = {field.name: field for field in self.fields}

    def __repr__(self) -> str:
        return f"Layout({self.name})"

    def __getitem__(self, name: str) -> Field:
        return self._by_name[name]

    def __contains__(self, name: str) -> bool:
        return name in self._by_name

    def write(self, values: Mapping[str, str | int]) -> bytes:
        """Build a record from `values`. An omitted field is blank, or zeros if it is numeric."""
        unknown = [name for name in values if name not in self._by_name]
        invariant(not unknown, "every value has a field", layout=self.name, unknown=unknown)
        return b"".join(_written(field, values.get(field.name, "")) for field in self.fields)


def _written(field: Field, value: str | int) -> bytes:
    text = field.literal if field.literal is not None else str(value)
    if field.kind == "digits" and not isinstance(value, str):
        text = text.rjust(field.length, "0")
    elif field.kind == "digits" and text == "":
        text = "0" * field.length
    else:
        text = text.ljust(field.length)
    invariant(len(text) == field.length and text.isascii(), "a value fits its field", field=field.name, value=text)
    return text.encode("ascii")


PADDING: Final = b"9" * RECORD_LENGTH
"""The all-nines filler record that pads a file to a multiple of ten records."""

FILE_HEADER: Final = Layout(
    "file_header",
    """
    record_type                     1  =1
    priority_code                   2  =01
    immediate_destination          10  alpha   M
    immediate_origin               10  alpha   M
    file_creation_date              6  date    M
    file_creation_time              4  time    O
    file_id_modifier                1  alpha   Z
    record_size                     3  =094
    blocking_factor                 2  =10
    format_code                     1  =1
    immediate_destination_name     23  alpha   O
    immediate_origin_name          23  alpha   O
    reference_code                  8  alpha   O
    """,
)

BATCH_HEADER: Final = Layout(
    "batch_header",
    """
    record_type                     1  =5
    service_class_code              3  digits  M
    company_name                   16  alpha   M
    company_discretionary_data     20  alpha   O
    company_identification         10  alpha   M
    standard_entry_class_code       3  alpha   M
    company_entry_description      10  alpha   M
    company_descriptive_date        6  alpha   O
    effective_entry_date            6  date    R
    settlement_date                 3  alpha   O
    originator_status_code          1  digits  Z
    originating_dfi_identification  8  digits  M
    batch_number                    7  digits  M
    """,
)

IAT_BATCH_HEADER: Final = Layout(
    "iat_batch_header",
    """
    record_type                           1  =5
    service_class_code                    3  digits  M
    iat_indicator                        16  alpha   O
    foreign_exchange_indicator            2  alpha   M
    foreign_exchange_reference_indicator  1  digits  R M
    foreign_exchange_reference           15  alpha   O
    iso_destination_country_code          2  alpha   M
    company_identification               10  alpha   M
    standard_entry_class_code             3  alpha   M
    company_entry_description            10  alpha   M
    iso_originating_currency_code         3  alpha   M
    iso_destination_currency_code         3  alpha   M
    effective_entry_date                  6  date    R
    settlement_date                       3  alpha   O
    originator_status_code                1  digits  Z
    originating_dfi_identification        8  digits  M
    batch_number                          7  digits  M
    """,
)

_ENTRY_HEAD: Final = """
    record_type                     1  =6
    transaction_code                2  digits  M
    receiving_dfi_identification    8  digits  M
    check_digit                     1  digits  Z
"""
_ENTRY_TAIL: Final = """
    addenda_record_indicator        1  digits  Z
    trace_number                   15  digits  M
"""


def _entry(name: str, middle: str) -> Layout:
    """Build an entry detail layout. All classes but ADV share the same first and last fields."""
    return Layout(name, _ENTRY_HEAD.strip() + "\n" + middle.strip() + "\n" + _ENTRY_TAIL.strip())


ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    identification_number          15  alpha   O
    individual_name                22  alpha   R M
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of PPD, CCD, WEB, ACK, COR, DNE and POS; in the first version of the rules, also MTE and ENR."""

TELEPHONE_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    identification_number          15  alpha   O
    individual_name                22  alpha   M
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of TEL. There is no signed authorization, so the name is mandatory."""

CUSTOMER_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    individual_name                15  alpha   R
    identification_number          22  alpha   M
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of CIE and MTE, where the name comes before the person's identification number."""

CORPORATE_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    identification_number          15  alpha   O
    number_of_addenda_records       4  digits  Z
    receiving_company_name         16  alpha   R M
    reserved                        2  blank
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of CTX, ATX, TRX and ENR."""

CHECK_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    check_serial_number            15  alpha   M
    individual_name                22  alpha   O
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of ARC, BOC and RCK: paper checks converted to entries."""

PURCHASE_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    check_serial_number             9  alpha   M
    terminal_city                   4  alpha   M
    terminal_state                  2  alpha   M
    individual_name                22  alpha   O
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of POP."""

SHARED_NETWORK_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    card_expiration_date            4  digits  R M
    document_reference_number      11  alpha   R M
    individual_card_account_number 22  alpha   R M
    card_transaction_type_code      2  alpha   M
    """,
)
"""The entry layout of SHR."""

TRUNCATED_ENTRY: Final = _entry(
    "entry_detail",
    """
    dfi_account_number             17  alpha   R M
    amount                         10  digits  Z
    check_serial_number            15  alpha   R M
    process_control_field           6  alpha   M
    item_research_number           16  alpha   R M
    discretionary_data              2  alpha   O
    """,
)
"""The entry layout of TRC (whose discretionary data is an item type indicator) and XCK."""

IAT_ENTRY: Final = _entry(
    "iat_entry_detail",
    """
    number_of_addenda_records       4  digits  M
    reserved                       13  blank
    amount                         10  digits  Z
    dfi_account_number             35  alpha   M
    reserved_2                      2  blank
    gateway_ofac_indicator          1  alpha   O
    secondary_ofac_indicator        1  alpha   O
    """,
)

ADV_ENTRY: Final = Layout(
    "adv_entry_detail",
    _ENTRY_HEAD.strip()
    + """
    dfi_account_number             15  alpha   M
    amount                         12  digits  Z
    advice_routing_number           9  digits  M
    file_identification             5  alpha   O
    ach_operator_data               1  alpha   O
    individual_name                22  alpha   M
    discretionary_data              2  alpha   O
    addenda_record_indicator        1  digits  Z
    ach_operator_routing_number     8  digits  M
    julian_day                      3  digits  M
    sequence_number                 4  digits  M
    """,
)

BATCH_CONTROL: Final = Layout(
    "batch_control",
    """
    record_type                     1  =8
    service_class_code              3  digits  M
    entry_addenda_count             6  digits  Z
    entry_hash                     10  digits  Z
    total_debit_amount             12  digits  Z
    total_credit_amount            12  digits  Z
    company_identification         10  alpha   O
    message_authentication_code    19  alpha   O
    reserved                        6  blank
    originating_dfi_identification  8  digits  M
    batch_number                    7  digits  M
    """,
)

ADV_BATCH_CONTROL: Final = Layout(
    "adv_batch_control",
    """
    record_type                     1  =8
    service_class_code              3  digits  M
    entry_addenda_count             6  digits  Z
    entry_hash                     10  digits  Z
    total_debit_amount             20  digits  Z
    total_credit_amount            20  digits  Z
    ach_operator_data              19  alpha   O
    originating_dfi_identification  8  digits  M
    batch_number                    7  digits  M
    """,
)

FILE_CONTROL: Final = Layout(
    "file_control",
    """
    record_type                     1  =9
    batch_count                     6  digits  Z
    block_count                     6  digits  M
    entry_addenda_count             8  digits  Z
    entry_hash                     10  digits  Z
    total_debit_amount             12  digits  Z
    total_credit_amount            12  digits  Z
    reserved                       39  blank
    """,
)

ADV_FILE_CONTROL: Final = Layout(
    "adv_file_control",
    """
    record_type                     1  =9
    batch_count                     6  digits  Z
    block_count                     6  digits  M
    entry_addenda_count             8  digits  Z
    entry_hash                     10  digits  Z
    total_debit_amount             20  digits  Z
    total_credit_amount            20  digits  Z
    reserved                       23  blank
    """,
)


def _addenda(code: str, table: str, *, variant: str = "") -> Layout:
    """Build an addenda layout. All begin with the record type and their type code."""
    return Layout(f"addenda_{code}{variant}", f"record_type 1 =7\ntype_code 2 ={code}{table}")


ADDENDA_02: Final = _addenda(
    "02",
    """
    reference_information_1         7  alpha   O
    reference_information_2         3  alpha   O
    terminal_identification_code    6  alpha   R
    transaction_serial_number       6  alpha   R M
    transaction_date                4  digits  R M
    authorization_code              6  alpha   O
    terminal_location              27  alpha   R M
    terminal_city                  15  alpha   R M
    terminal_state                  2  alpha   R M
    trace_number                   15  digits  M
    """,
)

_REMITTANCE: Final = """
    payment_related_information    80  alpha   O
    addenda_sequence_number         4  digits  M
    entry_detail_sequence_number    7  digits  Z
"""
ADDENDA_05: Final = _addenda("05", _REMITTANCE)

ADDENDA_10: Final = _addenda(
    "10",
    """
    transaction_type_code           3  alpha   R M
    foreign_payment_amount         18  digits  R
    foreign_trace_number           22  alpha   O
    receiving_name                 35  alpha   M
    reserved                        6  blank
    entry_detail_sequence_number    7  digits  Z
    """,
)


def _iat_pair(code: str, first: str, second: str) -> Layout:
    """Build the layout of addenda 11, 12 or 16: two texts of 35 characters."""
    return _addenda(
        code,
        f"""
        {first}                        35  alpha   M
        {second}                       35  alpha   M
        reserved                       14  blank
        entry_detail_sequence_number    7  digits  Z
        """,
    )


ADDENDA_11: Final = _iat_pair("11", "originator_name", "originator_street_address")
ADDENDA_12: Final = _iat_pair("12", "originator_city_state", "originator_country_postal_code")
ADDENDA_16: Final = _iat_pair("16", "receiver_city_state", "receiver_country_postal_code")


def _iat_bank(code: str, who: str) -> Layout:
    """Build the layout of addenda 13 or 14, which identify a bank."""
    return _addenda(
        code,
        f"""
        {who}_name                     35  alpha   M
        {who}_id_qualifier              2  digits  M
        {who}_identification           34  alpha   M
        {who}_branch_country_code       3  alpha   M
        reserved                       10  blank
        entry_detail_sequence_number    7  digits  Z
        """,
    )


ADDENDA_13: Final = _iat_bank("13", "originating_dfi")
ADDENDA_14: Final = _iat_bank("14", "receiving_dfi")

ADDENDA_15: Final = _addenda(
    "15",
    """
    receiver_identification_number 15  alpha   O
    receiver_street_address        35  alpha   M
    reserved                       34  blank
    entry_detail_sequence_number    7  digits  Z
    """,
)

ADDENDA_17: Final = _addenda("17", _REMITTANCE)

ADDENDA_18: Final = _addenda(
    "18",
    """
    foreign_correspondent_bank_name      35  alpha   M
    foreign_correspondent_bank_qualifier  2  digits  M
    foreign_correspondent_bank_id        34  alpha   M
    foreign_correspondent_bank_country    3  alpha   M
    reserved                              6  blank
    addenda_sequence_number               4  digits  M
    entry_detail_sequence_number          7  digits  Z
    """,
)


def _notification(*, data_length: int) -> Layout:
    """Build the layout of addenda 98. The corrected data and the reserved field after it share 44 characters."""
    return _addenda(
        "98",
        f"""
        change_code                             3  alpha   M
        original_entry_trace_number            15  digits  M
        reserved                                6  blank
        original_receiving_dfi_identification   8  digits  M
        corrected_data              {data_length}  alpha   O M
        reserved_2             {44 - data_length}  blank
        trace_number                           15  digits  Z
        """,
    )


ADDENDA_98: Final = _notification(data_length=29)
ADDENDA_98_IAT: Final = _notification(data_length=35)
"""The layout of a notification of change for an IAT entry, with 35 characters of corrected data."""

ADDENDA_98_REFUSED: Final = _addenda(
    "98",
    """
    refused_change_code                     3  alpha   M
    original_entry_trace_number            15  digits  M
    reserved                                6  blank
    original_receiving_dfi_identification   8  digits  M
    corrected_data                         29  alpha   M
    change_code                             3  alpha   M
    trace_sequence_number                   7  digits  M
    reserved_2                              5  blank
    trace_number                           15  digits  Z
    """,
    variant="_refused",
)

ADDENDA_99: Final = _addenda(
    "99",
    """
    return_reason_code                      3  alpha   M
    original_entry_trace_number            15  digits  M
    date_of_death                           6  date    O
    original_receiving_dfi_identification   8  digits  M
    addenda_information                    44  alpha   O
    trace_number                           15  digits  Z
    """,
)

ADDENDA_99_IAT: Final = _addenda(
    "99",
    """
    return_reason_code                      3  alpha   M
    original_entry_trace_number            15  digits  M
    date_of_death                           6  date    O
    original_receiving_dfi_identification   8  digits  M
    original_payment_amount                10  digits  R
    addenda_information                    34  alpha   O
    trace_number                           15  digits  Z
    """,
)
"""The layout of an IAT return, which repeats the original entry's amount."""

ADDENDA_99_DISHONORED: Final = _addenda(
    "99",
    """
    return_reason_code                      3  alpha   M
    original_entry_trace_number            15  digits  M
    reserved                                6  blank
    original_receiving_dfi_identification   8  digits  M
    reserved_2                              3  blank
    return_trace_number                    15  digits  M
    return_settlement_date                  3  digits  M
    dishonored_return_reason_code           2  digits  M
    addenda_information                    21  alpha   O
    trace_number                           15  digits  Z
    """,
    variant="_dishonored",
)
"""A dishonored return: R61, R62, R67 to R70. `dishonored_return_reason_code` is the return's code without its R."""

ADDENDA_99_CONTESTED: Final = _addenda(
    "99",
    """
    return_reason_code                      3  alpha   M
    original_entry_trace_number            15  digits  M
    date_original_entry_returned            6  digits  R
    original_receiving_dfi_identification   8  digits  M
    original_settlement_date                3  digits  R
    return_trace_number                    15  digits  M
    return_settlement_date                  3  digits  R
    return_reason                           2  digits  M
    dishonored_return_trace_number         15  digits  M
    dishonored_return_settlement_date       3  digits  R
    dishonored_return_reason_code           2  digits  M
    reserved                                1  blank
    trace_number                           15  digits  Z
    """,
    variant="_contested",
)
"""A contested dishonored return: R71 to R77."""
