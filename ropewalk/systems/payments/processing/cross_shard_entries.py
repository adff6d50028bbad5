"""Settlement of ACH entries whose receiver is on another shard.

    originator's shard   hold its leg ──► window: send ───────────────────────► post and end, or void and return
                                                    │                              ▲
    receiver's shard                                └► check, post its leg ── codes ┘

The originator's leg is held from when the file is accepted, so it can be posted whatever happens to the account. The
receiver's shard can therefore post its leg at once, and an entry ends the same way on both. Until the reply is
applied, one shard's clearing account is ahead of the other's, so a window's net positions are settled only when no
reply is outstanding.

Promise:    an entry's legs are both made or none is; it changes state together with its originator's leg.
Checked by: tests/systems/payments/processing/test_shards.py
"""

import numpy as np

from ropewalk.systems.payments.banks.accounts import Places, of_shard
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.processing import reversal_matching, settlement
from ropewalk.systems.payments.processing.cross_shard_messages import FAR, TAG, Settled, SettleThere
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.limits import FAR_ENTRIES_MAX
from ropewalk.systems.payments.processing.postings import LEG, Legs, post_held, post_receivers, void_held
from ropewalk.systems.payments.processing.refusals import codes_by_directory, codes_by_ledger, refuse_debits_over_cap
from ropewalk.systems.payments.processing.state import SentEntries, State
from ropewalk.systems.payments.processing.windows import Window


def send_entries(state: State, window: Window, file: File, *, rows: Places, time_ns: int) -> None:
    """Send a slice of an ACH file's forward entries to their receivers' shards for settlement.

    Improper reversals are returned at once instead.
    """
    rows, reversed_by, codes = reversal_matching.reversals_of(state, file, rows, day=window.day)
    improper = codes > 0
    if improper.any():
        end = settlement.End(rows[improper], codes[improper], reversed_by[improper])
        _end(state, window, file, end=end, time_ns=time_ns)
    rows, reversed_by = rows[~improper], reversed_by[~improper]
    # At once, so that no other reversal finds the same entry while this one is on its way.
    reversal_matching.mark_reversed(state, reversed_by)
    entries = _far(state, file, rows)
    shards = state.shards_of(entries["rdfi"])
    for shard in np.unique(shards).tolist():
        chosen = np.flatnonzero(shards == shard)
        for start in range(0, chosen.size, FAR_ENTRIES_MAX):
            some = chosen[start : start + FAR_ENTRIES_MAX]
            kept = SentEntries(file.record.number, rows[some].tobytes(), reversed_by[some].tobytes())
            number = state.keep_sent(kept)
            message = SettleThere(number, file.record.number, entries[some].tobytes())
            state.caller.tell(shard, message, tag=TAG)


def settle_there(state: State, shard: int, message: SettleThere, *, time_ns: int) -> Settled:
    """Post the receivers' legs of another shard's ACH entries. Reply with each one's return code, or 0."""
    entries = np.frombuffer(message.entries, FAR)
    rows: Rows = np.zeros(entries.size, LEG)
    for field in ("row", "amount", "trace", "is_credit"):
        rows[field] = entries[field]
    rows["odfi"] = -1
    rows["rdfi"] = state.directory.find_institutions(entries["rdfi"])
    rows["receiver"] = state.directory.find_receivers(rows["rdfi"], entries["account"])
    legs = Legs(of_shard(message.file, shard), rows)
    codes = codes_by_directory(state.directory, legs, entries["account"])
    refuse_debits_over_cap(state.ledger, state.directory, legs, codes)
    places = np.flatnonzero((codes == 0) & (rows["amount"] > 0))
    if places.size:
        made = legs.of(places)
        refused, statuses = post_receivers(state.ledger, made, time_ns=time_ns)
        codes[places[refused]] = codes_by_ledger(state.ledger, made.of(refused), statuses[refused])
    return Settled(message.number, codes.tobytes())


def hear_settled(state: State, window: Window, reply: Settled, *, sent: SentEntries, time_ns: int) -> None:
    """Post or return the entries that were sent, according to the receiving shard's reply."""
    rows, codes = np.frombuffer(sent.rows, "i8"), np.frombuffer(reply.codes, "u1")
    reversed_by = np.frombuffer(sent.reversed_by, "i8").reshape(-1, 2)
    reversal_matching.unmark_reversed(state, reversed_by[codes > 0])
    _end(state, window, state.files[sent.file], end=settlement.End(rows, codes, reversed_by), time_ns=time_ns)


def _end(state: State, window: Window, file: File, *, end: settlement.End, time_ns: int) -> None:
    legs = settlement.legs_of(state, file, end.rows)
    moving = legs.rows["amount"] > 0
    post_held(state.ledger, legs.of(moving & (end.codes == 0)), time_ns=time_ns)
    void_held(state.ledger, legs.of(moving & (end.codes > 0)), time_ns=time_ns)
    settlement.finish(state, window, file, legs=legs, end=end)


def _far(state: State, file: File, rows: Places) -> Rows:
    """Return the FAR rows that describe ACH entries to their receivers' shard."""
    legs = settlement.legs_of(state, file, rows).rows
    entries: Rows = np.zeros(rows.size, FAR)
    for field in ("row", "amount", "trace", "is_credit"):
        entries[field] = legs[field]
    entries["rdfi"] = file.entries["rdfi"][rows]
    entries["account"] = settlement.account_numbers(file, rows)
    return entries
