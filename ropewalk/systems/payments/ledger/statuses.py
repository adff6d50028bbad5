"""Result statuses of ledger events: `CREATED`, or the first reason for refusal that applies.

Members are listed in order of precedence. Numbers and meanings are TigerBeetle's (docs/reference/requests of
tigerbeetle/tigerbeetle), except those from 1101 on, which are for guards.

Checked by: tests/systems/payments/ledger/test_statuses.py (each is reached), test_properties.py (their order, by the
            oracle)
"""

from enum import IntEnum
from typing import Final


class Meaning(IntEnum):
    """An integer status code with an explanatory sentence, `meaning`."""

    meaning: str

    def __new__(cls, number: int, meaning: str = "") -> Meaning:
        member = int.__new__(cls, number)
        member._value_ = number
        member.meaning = meaning
        return member


class AccountStatus(Meaning):
    """The result of creating an account, in order of precedence."""

    CREATED = 0xFFFFFFFF, "The account was created."
    LINKED_EVENT_FAILED = 1, "Another account of the same linked chain was refused."
    LINKED_EVENT_CHAIN_OPEN = 2, "The last account of the request has flags.linked, so its chain has no end."
    IMPORTED_EVENT_EXPECTED = 22, "The first account of the request has flags.imported, but this one does not."
    IMPORTED_EVENT_NOT_EXPECTED = 23, "This account has flags.imported, but the first of the request does not."
    TIMESTAMP_MUST_BE_ZERO = 3, "Only imported accounts (flags.imported) may have a timestamp."
    IMPORTED_EVENT_TIMESTAMP_OUT_OF_RANGE = 24, "The timestamp of an import must be between 1 and 2^63 - 1."
    IMPORTED_EVENT_TIMESTAMP_MUST_NOT_ADVANCE = 25, "The timestamp of an import must be in the past."
    RESERVED_FIELD = 4, "The reserved field must be zero."
    RESERVED_FLAG = 5, "An unknown flag is set."
    ID_MUST_NOT_BE_ZERO = 6, "The id must not be zero."
    ID_MUST_NOT_BE_INT_MAX = 7, "The id must not be 2^128 - 1."
    EXISTS_WITH_DIFFERENT_FLAGS = 15, "An account with this id exists, with other flags."
    EXISTS_WITH_DIFFERENT_USER_DATA_128 = 16, "An account with this id exists, with another user_data_128."
    EXISTS_WITH_DIFFERENT_USER_DATA_64 = 17, "An account with this id exists, with another user_data_64."
    EXISTS_WITH_DIFFERENT_USER_DATA_32 = 18, "An account with this id exists, with another user_data_32."
    EXISTS_WITH_DIFFERENT_LEDGER = 19, "An account with this id exists in another ledger."
    EXISTS_WITH_DIFFERENT_CODE = 20, "An account with this id exists, with another code."
    EXISTS = 21, "The same account already exists. A retry may treat this as success."
    FLAGS_ARE_MUTUALLY_EXCLUSIVE = 8, "Only one of the two balance limits can be set."
    DEBITS_PENDING_MUST_BE_ZERO = 9, "Balances must be zero: only transfers change them."
    DEBITS_POSTED_MUST_BE_ZERO = 10, "Balances must be zero: only transfers change them."
    CREDITS_PENDING_MUST_BE_ZERO = 11, "Balances must be zero: only transfers change them."
    CREDITS_POSTED_MUST_BE_ZERO = 12, "Balances must be zero: only transfers change them."
    LEDGER_MUST_NOT_BE_ZERO = 13, "The ledger must not be zero."
    CODE_MUST_NOT_BE_ZERO = 14, "The code must not be zero."
    IMPORTED_EVENT_TIMESTAMP_MUST_NOT_REGRESS = (
        26,
        ("The timestamp of an import must be later than that of every account, and not that of a transfer."),
    )


class TransferStatus(Meaning):
    """The result of creating a transfer, in order of precedence."""

    CREATED = 0xFFFFFFFF, "The transfer was created."
    LINKED_EVENT_FAILED = 1, "Another transfer of the same linked chain was refused."
    LINKED_EVENT_CHAIN_OPEN = 2, "The last transfer of the request has flags.linked, so its chain has no end."
    IMPORTED_EVENT_EXPECTED = 56, "The first transfer of the request has flags.imported, but this one does not."
    IMPORTED_EVENT_NOT_EXPECTED = 57, "This transfer has flags.imported, but the first of the request does not."
    TIMESTAMP_MUST_BE_ZERO = 3, "Only imported transfers (flags.imported) may have a timestamp."
    IMPORTED_EVENT_TIMESTAMP_OUT_OF_RANGE = 58, "The timestamp of an import must be between 1 and 2^63 - 1."
    IMPORTED_EVENT_TIMESTAMP_MUST_NOT_ADVANCE = 59, "The timestamp of an import must be in the past."
    RESERVED_FLAG = 4, "An unknown flag is set."
    ID_MUST_NOT_BE_ZERO = 5, "The id must not be zero."
    ID_MUST_NOT_BE_INT_MAX = 6, "The id must not be 2^128 - 1."
    EXISTS_WITH_DIFFERENT_FLAGS = 36, "A transfer with this id exists, with other flags."
    EXISTS_WITH_DIFFERENT_PENDING_ID = 40, "A transfer with this id exists, with another pending_id."
    EXISTS_WITH_DIFFERENT_TIMEOUT = 44, "A transfer with this id exists, with another timeout."
    EXISTS_WITH_DIFFERENT_DEBIT_ACCOUNT_ID = 37, "A transfer with this id exists, from another account."
    EXISTS_WITH_DIFFERENT_CREDIT_ACCOUNT_ID = 38, "A transfer with this id exists, to another account."
    EXISTS_WITH_DIFFERENT_AMOUNT = 39, "A transfer with this id exists, with another amount."
    EXISTS_WITH_DIFFERENT_USER_DATA_128 = 41, "A transfer with this id exists, with another user_data_128."
    EXISTS_WITH_DIFFERENT_USER_DATA_64 = 42, "A transfer with this id exists, with another user_data_64."
    EXISTS_WITH_DIFFERENT_USER_DATA_32 = 43, "A transfer with this id exists, with another user_data_32."
    EXISTS_WITH_DIFFERENT_LEDGER = 67, "A transfer with this id exists in another ledger."
    EXISTS_WITH_DIFFERENT_CODE = 45, "A transfer with this id exists, with another code."
    EXISTS = 46, "The same transfer already exists. A retry may treat this as success."
    ID_ALREADY_FAILED = (
        68,
        ("A transfer with this id failed before, for a reason that may have passed. Use a new id to try again."),
    )
    FLAGS_ARE_MUTUALLY_EXCLUSIVE = 7, "A transfer can't post, void, be pending, balance or close at the same time."
    DEBIT_ACCOUNT_ID_MUST_NOT_BE_ZERO = 8, "The account id must not be zero."
    DEBIT_ACCOUNT_ID_MUST_NOT_BE_INT_MAX = 9, "The account id must not be 2^128 - 1."
    CREDIT_ACCOUNT_ID_MUST_NOT_BE_ZERO = 10, "The account id must not be zero."
    CREDIT_ACCOUNT_ID_MUST_NOT_BE_INT_MAX = 11, "The account id must not be 2^128 - 1."
    ACCOUNTS_MUST_BE_DIFFERENT = 12, "Both accounts are the same."
    PENDING_ID_MUST_BE_ZERO = 13, "Only a transfer that posts or voids may have a pending_id."
    PENDING_ID_MUST_NOT_BE_ZERO = 14, "A transfer that posts or voids needs a pending_id."
    PENDING_ID_MUST_NOT_BE_INT_MAX = 15, "The pending_id must not be 2^128 - 1."
    PENDING_ID_MUST_BE_DIFFERENT = 16, "The pending_id must not be the transfer's own id."
    TIMEOUT_RESERVED_FOR_PENDING_TRANSFER = 17, "Only a pending transfer may have a timeout."
    CLOSING_TRANSFER_MUST_BE_PENDING = (
        64,
        "A transfer that closes an account must be pending, so that it can be undone.",
    )
    LEDGER_MUST_NOT_BE_ZERO = 19, "The ledger must not be zero."
    CODE_MUST_NOT_BE_ZERO = 20, "The code must not be zero."
    DEBIT_ACCOUNT_NOT_FOUND = 21, "The debit account does not exist."
    CREDIT_ACCOUNT_NOT_FOUND = 22, "The credit account does not exist."
    ACCOUNTS_MUST_HAVE_THE_SAME_LEDGER = 23, "The two accounts are in different ledgers."
    TRANSFER_MUST_HAVE_THE_SAME_LEDGER_AS_ACCOUNTS = (
        24,
        "The transfer names another ledger than that of its accounts.",
    )
    PENDING_TRANSFER_NOT_FOUND = 25, "There is no transfer with this pending_id."
    PENDING_TRANSFER_NOT_PENDING = 26, "The transfer in pending_id is not a pending one."
    PENDING_TRANSFER_HAS_DIFFERENT_DEBIT_ACCOUNT_ID = 27, "The pending transfer is from another account."
    PENDING_TRANSFER_HAS_DIFFERENT_CREDIT_ACCOUNT_ID = 28, "The pending transfer is to another account."
    PENDING_TRANSFER_HAS_DIFFERENT_LEDGER = 29, "The pending transfer is in another ledger."
    PENDING_TRANSFER_HAS_DIFFERENT_CODE = 30, "The pending transfer has another code."
    EXCEEDS_PENDING_TRANSFER_AMOUNT = 31, "The amount is more than the pending one."
    PENDING_TRANSFER_HAS_DIFFERENT_AMOUNT = (
        32,
        "A void must have the whole pending amount, or zero, which means the same.",
    )
    PENDING_TRANSFER_ALREADY_POSTED = 33, "The pending transfer was already posted."
    PENDING_TRANSFER_ALREADY_VOIDED = 34, "The pending transfer was already voided."
    PENDING_TRANSFER_EXPIRED = 35, "The pending transfer has expired."
    IMPORTED_EVENT_TIMESTAMP_MUST_NOT_REGRESS = (
        60,
        ("The timestamp of an import must be later than that of every transfer, and not that of an account."),
    )
    IMPORTED_EVENT_TIMESTAMP_MUST_POSTDATE_DEBIT_ACCOUNT = (
        61,
        "The debit account was created after the timestamp of the import.",
    )
    IMPORTED_EVENT_TIMESTAMP_MUST_POSTDATE_CREDIT_ACCOUNT = (
        62,
        "The credit account was created after the timestamp of the import.",
    )
    IMPORTED_EVENT_TIMEOUT_MUST_BE_ZERO = 63, "An import can't have a timeout."
    DEBIT_ACCOUNT_ALREADY_CLOSED = 65, "The debit account is closed. Only pending transfers can be voided."
    CREDIT_ACCOUNT_ALREADY_CLOSED = 66, "The credit account is closed. Only pending transfers can be voided."
    DEBIT_ACCOUNT_FROZEN = 1101, "The debit account is frozen. Only pending transfers can be voided."
    CREDIT_ACCOUNT_FROZEN = 1102, "The credit account is frozen. Only pending transfers can be voided."
    OVERFLOWS_DEBITS_PENDING = 47, "debits_pending of the debit account would exceed 128 bits."
    OVERFLOWS_CREDITS_PENDING = 48, "credits_pending of the credit account would exceed 128 bits."
    OVERFLOWS_DEBITS_POSTED = 49, "debits_posted of the debit account would exceed 128 bits."
    OVERFLOWS_CREDITS_POSTED = 50, "credits_posted of the credit account would exceed 128 bits."
    OVERFLOWS_DEBITS = 51, "The total debits of the debit account would exceed 128 bits."
    OVERFLOWS_CREDITS = 52, "The total credits of the credit account would exceed 128 bits."
    OVERFLOWS_TIMEOUT = 53, "The transfer would expire after 2^63 nanoseconds."
    EXCEEDS_CREDITS = 54, "The debit account has too little money: its debits would exceed its credits."
    EXCEEDS_DEBITS = (
        55,
        "The credits of the credit account would exceed its debits, which the account does not allow.",
    )
    EXCEEDS_TRANSFER_LIMIT = 1103, "The amount exceeds the debit account's limit for one transfer."
    EXCEEDS_WINDOW_LIMIT = 1104, "The amount exceeds what the debit account's limit still allows in its time window."
    EXCEEDS_WINDOW_COUNT = 1105, "The debit account has reached its number of transfers in its time window."


TRANSIENT: Final = frozenset(
    {
        TransferStatus.DEBIT_ACCOUNT_NOT_FOUND,
        TransferStatus.CREDIT_ACCOUNT_NOT_FOUND,
        TransferStatus.PENDING_TRANSFER_NOT_FOUND,
        TransferStatus.EXCEEDS_CREDITS,
        TransferStatus.EXCEEDS_DEBITS,
        TransferStatus.DEBIT_ACCOUNT_ALREADY_CLOSED,
        TransferStatus.CREDIT_ACCOUNT_ALREADY_CLOSED,
        TransferStatus.DEBIT_ACCOUNT_FROZEN,
        TransferStatus.CREDIT_ACCOUNT_FROZEN,
        TransferStatus.EXCEEDS_TRANSFER_LIMIT,
        TransferStatus.EXCEEDS_WINDOW_LIMIT,
        TransferStatus.EXCEEDS_WINDOW_COUNT,
    }
)
"""Transient refusals. The transfer's id can't be reused after one, so a retry can't succeed."""
