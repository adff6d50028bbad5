"""Holds that grow by incremental authorisations, and shrink by partial reversals.

An authorisation with the acquirer, reference number and card of an earlier hold is an increment: a hold of its own,
linked to the first. A pending transfer can't be changed, so a partial reversal voids it and holds the remainder anew.

    INCREMENT n     zero amount; of the first hold; `user_data_128` is the key of its n-th increment
    INCREMENT 0     zero amount; of an increment; `user_data_128` is the key of the first hold
    RELEASE n       voids the hold (n = 0), or its n-th remainder
    REMAINDER n     what is held after the n-th partial reversal; it expires when the hold would have

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_stories.py
"""

from collections.abc import Sequence
from itertools import compress
from typing import NamedTuple

from ropewalk.core import deadline_time_ns
from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.limits import INCREMENTS_MAX
from ropewalk.systems.payments.cards.postings import SECOND_NS, Code, Entry, Made, Purpose, transfer_id
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.ledger.layout import TransferFlags, ids_of
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.memtable import PENDING, POSTED, VOIDED


class Hold(NamedTuple):
    """An authorisation's hold: its message's key, its first transfer, and the one after all partial reversals.

    `ended` is None while it holds money. Then it is the reason to decline a completion.
    """

    key: int
    first: Made
    current: Made
    reductions: int
    ended: Reason | None


def link_increments(ledger: Ledger, references: Sequence[Entry], *, time_ns: int) -> None:
    """Link new holds to the first with their reference number. `references` are their refused REFERENCE rows."""
    existing = postings.found(ledger, [each.id for each in references])
    counts = _count_increments(ledger, [each.token for each in existing.values()])
    rows = []
    for reference in references:
        if reference.id not in existing:
            continue  # The ledger refused it for another reason, so there is no first hold.
        first, key = existing[reference.id].token, reference.token
        if counts[first] < INCREMENTS_MAX:
            counts[first] += 1
            rows += [
                reference._replace(id=transfer_id(Purpose.INCREMENT, first, counts[first])),
                reference._replace(id=transfer_id(Purpose.INCREMENT, key), token=first),
            ]
    # The ledger's segments must end where they did when each increment had a call of its own.
    postings.create_judged(ledger, rows, time_ns=time_ns, per_call=2)


def holds_of(ledger: Ledger, key: int, *, time_ns: int) -> list[Hold]:
    """Return the authorisation hold of the card message `key`, then its linked increments, oldest first."""
    links = postings.found(ledger, [transfer_id(Purpose.INCREMENT, key, number) for number in (0, 1)])
    keys = [key]
    if links:
        back = links.get(transfer_id(Purpose.INCREMENT, key))
        first = key if back is None else back.token
        keys += [first, *(row.token for row in postings.numbered(ledger, Purpose.INCREMENT, first))]
    return [_hold(ledger, each, time_ns=time_ns) for each in dict.fromkeys(keys)]


def reduce_hold(ledger: Ledger, hold: Hold, remainder: int, *, time_ns: int) -> None:
    """Release an open hold, except for `remainder`."""
    held, voids = hold.current, TransferFlags.VOID_PENDING_TRANSFER
    void = Entry(transfer_id(Purpose.RELEASE, hold.key, hold.reductions), 0, 0, 0, 0, flags=voids, pending_id=held.id)
    postings.create_judged(ledger, [void], time_ns=time_ns)
    if remainder:
        rest = Entry(
            transfer_id(Purpose.REMAINDER, hold.key, hold.reductions + 1), held.debit, held.credit, remainder,
            Code.HOLD, flags=TransferFlags.PENDING, timeout=max(1, (_expires_ns(held) - time_ns) // SECOND_NS),
            token=held.token, asked=held.asked, note=held.note,
        )  # fmt: skip
        # An account that was frozen or limited meanwhile refuses this. The advice of the sale is still paid.
        postings.create(ledger, [rest], time_ns=time_ns)


def _count_increments(ledger: Ledger, keys: Sequence[int]) -> dict[int, int]:
    """Return the number of increments of each first hold, with one lookup for all holds and each number."""
    counts = dict.fromkeys(keys, 0)
    while keys:
        following = {transfer_id(Purpose.INCREMENT, key, counts[key] + 1): key for key in keys}
        keys = [*compress(following.values(), ledger.has_transfers(ids_of([*following])).tolist())]
        for key in keys:
            counts[key] += 1
    return counts


def _hold(ledger: Ledger, key: int, *, time_ns: int) -> Hold:
    (first,) = postings.found(ledger, [transfer_id(Purpose.MOVEMENT, key)]).values()
    remainders = postings.numbered(ledger, Purpose.REMAINDER, key)
    current = remainders[-1] if remainders else first
    state = ledger.states_of(ids_of([current.id]))[0]
    ended: Reason | None = Reason.TOO_LATE
    # Transfers get later timestamps than their record, so a hold counts as expired in its last second.
    if state == PENDING and deadline_time_ns(ledger.restores, time_ns) + SECOND_NS < _expires_ns(current):
        ended = None
    elif state in (POSTED, VOIDED):
        ended = Reason.ALREADY_COMPLETED if state == POSTED else Reason.ALREADY_REVERSED
    return Hold(key, first, current, len(remainders), ended)


def _expires_ns(held: Made) -> int:
    return held.timestamp + held.timeout * SECOND_NS
