"""Warm-up of the ledger, which calls each compiled function once before requests arrive.

A function's first call loads or compiles its machine code, which would make a request miss its deadline.

Checked by: tests/systems/payments/ledger/test_warmup.py
"""

import numpy as np

from ropewalk.systems.payments.ledger import layout
from ropewalk.systems.payments.ledger.accounts import Accounts
from ropewalk.systems.payments.ledger.create import create_all
from ropewalk.systems.payments.ledger.expiry import expire_all
from ropewalk.systems.payments.ledger.guards import NOBODY, Limit
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, TransferFlags, read_only
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.memtable import new_hot
from ropewalk.systems.payments.ledger.plan import PLAN
from ropewalk.systems.payments.ledger.undo import new_undo

_SECOND_NS = 1_000_000_000
_TIMEOUT_S = 1


def warm_up_creating() -> None:
    """Compile `create_all`, two thirds of the ledger's code, by calling it with no transfers."""
    create_all(
        read_only(np.zeros(0, TRANSFER), TRANSFER), np.empty(0, PLAN), np.empty(0, TRANSFER), Accounts().book,
        new_hot(1, first_row=0, last_timestamp=0), NOBODY, new_undo(0, guarded=False), np.zeros(1, "i8"),
        np.uint64(1), np.uint64(1), False, False, np.zeros(0, layout.RESULT),
    )  # fmt: skip


def warm_up_the_rest(ledger: Ledger) -> None:
    """Warm up the compiled functions other than transfer creation."""
    accounts = np.zeros(2, ACCOUNT)
    accounts["id_low"], accounts["ledger"], accounts["code"] = (1, 2), 1, 1
    ledger.create_accounts(accounts, time_ns=_SECOND_NS)
    ledger.lookup_accounts(accounts[["id_low", "id_high"]])
    ledger.lookup_transfers(accounts[["id_low", "id_high"]])
    nothing = read_only(np.zeros(0, TRANSFER), TRANSFER)
    expire_all(nothing, np.empty(0, PLAN), Accounts().book, new_hot(1, first_row=0, last_timestamp=0), NOBODY)


def warm_up(ledger: Ledger) -> None:
    """Exercise a scratch ledger: open accounts, reserve, post, expire and look up, also with a guard."""
    accounts = np.zeros(2, ACCOUNT)
    accounts["id_low"], accounts["ledger"], accounts["code"] = (1, 2), 1, 1
    accounts["flags"] = layout.AccountFlags.HISTORY
    ledger.create_accounts(accounts, time_ns=_SECOND_NS)
    _move(ledger, first_id=1, time_ns=2 * _SECOND_NS)
    ledger.guards.set_limit(0, Limit(window_s=_TIMEOUT_S, count_max=9), since=ledger.last_timestamp)
    _move(ledger, first_id=5, time_ns=5 * _SECOND_NS)
    ids = np.zeros(1, layout.ID)
    ids["id_low"] = 1
    ledger.lookup_accounts(ids)
    ledger.lookup_transfers(ids)
    chosen = np.zeros(1, layout.ACCOUNT_FILTER)
    chosen["account_id_low"], chosen["limit"] = 1, 1
    chosen["flags"] = layout.AccountFilterFlags.DEBITS | layout.AccountFilterFlags.CREDITS
    ledger.account_transfers(chosen[0])
    ledger.account_balances(chosen[0])


def _move(ledger: Ledger, *, first_id: int, time_ns: int) -> None:
    transfers = np.zeros(4, TRANSFER)
    transfers["id_low"] = first_id + np.arange(4)
    transfers["debit_account_id_low"], transfers["credit_account_id_low"] = (1, 1, 1, 0), (2, 2, 2, 0)
    transfers["amount_low"] = 1
    transfers["ledger"], transfers["code"] = (1, 1, 1, 0), (1, 1, 1, 0)
    transfers["flags"] = (0, TransferFlags.PENDING, TransferFlags.PENDING, TransferFlags.POST_PENDING_TRANSFER)
    transfers["pending_id_low"] = (0, 0, 0, first_id + 1)
    transfers["timeout"] = (0, 0, _TIMEOUT_S, 0)
    ledger.create_transfers(transfers, time_ns=time_ns)
    ledger.expire(time_ns + (1 + _TIMEOUT_S) * _SECOND_NS)
