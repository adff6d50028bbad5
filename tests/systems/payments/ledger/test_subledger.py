"""Parts of a ledger are whole ledgers, and together they are the one that was divided."""

import numpy as np
import pytest

from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.payments.ledger.guards import Limit
from ropewalk.systems.payments.ledger.layout import (
    ACCOUNT,
    ACCOUNT_FILTER,
    TRANSFER,
    AccountFilterFlags,
    AccountFlags,
    Rows,
    TransferFlags,
    get,
    ids_of,
    rows_of,
)
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.ledger.subledger import Division

PARTS = 3
STANDING = 255
"""The upper half of the id of an account that stands for another part."""

SECOND_NS = 1_000_000_000
ACCOUNTS = [part << 64 | number for part in range(PARTS) for number in range(1, 5)]
PENDING, POST, VOID = 2, 4, 8


def small() -> Ledger:
    return Ledger(MemorySegmentStore(), segment_rows=4, piece_entries=16)


def transfer(number: int, debit: int, credit: int, amount: int = 1, **more: int) -> Rows:
    row = {"id": number, "debit_account_id": debit, "credit_account_id": credit, "amount": amount}
    return rows_of(TRANSFER, [row | {"ledger": 1, "code": 1} | more])


def opened() -> Ledger:
    ledger = small()
    rows = [{"id": each, "ledger": 1, "code": 1, "flags": AccountFlags.HISTORY} for each in ACCOUNTS]
    ledger.create_accounts(rows_of(ACCOUNT, rows), time_ns=1)
    return ledger


def division(here: int) -> Division:
    def standing(peer: int, number: int) -> Rows:
        return rows_of(ACCOUNT, [{"id": STANDING << 64 | peer + 1, "ledger": number, "code": 1}])

    return Division(here, lambda high: high.astype("i8"), lambda rows: rows, standing)


def divided(whole: Ledger) -> list[Ledger]:
    parts = [small() for _ in range(PARTS)]
    for here, part in enumerate(parts):
        part.take_share(whole, division(here))
        part.check()
    return parts


def busy() -> Ledger:
    """A ledger of which much is sealed and merged: plain, pending, posted, voided and refused transfers."""
    ledger, random = opened(), np.random.default_rng(3)
    for number in range(1, 400):
        debit, credit = (ACCOUNTS[each] for each in random.choice(len(ACCOUNTS), 2, replace=False))
        if number % 7 == 0:
            credit = 99
        rows = transfer(number, debit, credit, int(random.integers(1, 2**40)), flags=PENDING * (number % 3 == 0))
        ledger.create_transfers(rows, time_ns=number * SECOND_NS)
        if number % 3 == 0:
            flag = POST if number % 2 else VOID
            ledger.create_transfers(rows_of(TRANSFER, [{"id": 1_000 + number, "pending_id": number, "flags": flag}]),
                                    time_ns=number * SECOND_NS)  # fmt: skip
    return ledger


def moved(ledger: Ledger, account: int) -> Rows:
    both = AccountFilterFlags.DEBITS | AccountFilterFlags.CREDITS
    return ledger.account_transfers(
        rows_of(ACCOUNT_FILTER, [{"account_id": account, "limit": 1_000, "flags": both}])[0]
    )


def kept(ledger: Ledger, account: int) -> Rows:
    both = AccountFilterFlags.DEBITS | AccountFilterFlags.CREDITS
    return ledger.account_balances(
        rows_of(ACCOUNT_FILTER, [{"account_id": account, "limit": 1_000, "flags": both}])[0]
    )


def test_each_account_has_its_balance_and_all_its_transfers_in_its_part() -> None:
    whole = busy()
    parts = divided(whole)
    for account in ACCOUNTS:
        part, ids = parts[account >> 64], ids_of([account])
        assert part.lookup_accounts(ids).tobytes() == whole.lookup_accounts(ids).tobytes()
        assert moved(part, account).size > 20
        assert moved(part, account).tobytes() == moved(whole, account).tobytes()
        assert kept(part, account).tobytes() == kept(whole, account).tobytes()
    assert sum(part.lookup_accounts(ids_of(ACCOUNTS)).size for part in parts) == len(ACCOUNTS)


def test_ids_mean_what_they_did_and_none_is_used_again() -> None:
    whole = busy()
    ids = ids_of(range(1, 1_400))
    states = whole.states_of(ids)
    parts = divided(whole)
    for here, part in enumerate(parts):
        found = part.states_of(ids)
        is_here = found != 255
        assert (found[is_here] == states[is_here]).all()
        assert is_here[(states == 5)].all(), "what a refusal used up is used up everywhere"
        own = ACCOUNTS[4 * here : 4 * here + 2]
        again = part.create_transfers(transfer(7, *own), time_ns=2_000 * SECOND_NS)
        assert again["status"] == [TransferStatus.ID_ALREADY_FAILED]


def test_a_part_goes_on_as_a_ledger_and_is_loaded_again() -> None:
    for here, part in enumerate(divided(busy())):
        first, second = ACCOUNTS[4 * here : 4 * here + 2]
        for number in range(5_000, 5_100):
            assert (
                part.create_transfers(transfer(number, first, second), time_ns=0)["status"] == TransferStatus.CREATED
            )
        part.check()
        saved = {name: bytes(value) for name, value in part.save().parts.items()}
        digest = part.digest()
        part.load(saved)
        assert part.digest() == digest


def test_what_is_pending_in_one_part_can_be_posted_and_expires_there() -> None:
    whole = opened()
    whole.create_transfers(transfer(1, ACCOUNTS[0], ACCOUNTS[4]), time_ns=2)
    whole.create_transfers(transfer(2, ACCOUNTS[4], ACCOUNTS[5], 10, flags=PENDING), time_ns=2)
    whole.create_transfers(transfer(3, ACCOUNTS[4], ACCOUNTS[5], 20, flags=PENDING, timeout=5), time_ns=2)
    parts = divided(whole)
    assert [part.wakes_at_ns is None for part in parts] == [True, False, True]
    post = rows_of(TRANSFER, [{"id": 4, "pending_id": 2, "amount": 2**128 - 1, "flags": POST}])
    assert parts[1].create_transfers(post, time_ns=9)["status"] == TransferStatus.CREATED
    parts[1].expire(20 * SECOND_NS)
    [account] = parts[1].lookup_accounts(ids_of([ACCOUNTS[4]]))
    assert (get(account, "debits_posted"), get(account, "debits_pending"), get(account, "credits_posted")) == (
        10,
        0,
        1,
    )
    parts[1].check()


def test_what_is_pending_between_two_parts_is_refused_by_its_id() -> None:
    whole = opened()
    whole.create_transfers(transfer(77, ACCOUNTS[0], ACCOUNTS[4], flags=PENDING), time_ns=2)
    with pytest.raises(Rejected, match=r"can't be divided between shards: 77\. Post or void"):
        divided(whole)


def test_a_limit_goes_with_its_account() -> None:
    whole = opened()
    [slot] = whole.slots_of(ids_of([ACCOUNTS[9]])).tolist()
    whole.guards.set_limit(slot, Limit(transfer_max=5), since=1)
    refused = [
        part.create_transfers(transfer(9, ACCOUNTS[4 * here + 1], ACCOUNTS[4 * here], 6), time_ns=3)["status"][0]
        for here, part in enumerate(divided(whole))
    ]
    assert refused == [TransferStatus.CREATED, TransferStatus.CREATED, TransferStatus.EXCEEDS_TRANSFER_LIMIT]


def test_a_transfer_that_was_plain_exists_for_whoever_repeats_it_between_shards() -> None:
    whole = opened()
    once = transfer(8, ACCOUNTS[0], ACCOUNTS[4], 3)
    whole.create_transfers(once, time_ns=2)
    between = once.copy()
    between["flags"] = TransferFlags.PENDING
    for part, instead in zip(divided(whole), ([[-1, 4]], [[4, -1]]), strict=False):
        assert part.hold(between, np.array(instead), time_ns=9)["status"] == TransferStatus.EXISTS
