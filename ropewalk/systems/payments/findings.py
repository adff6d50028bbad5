"""Findings of a payments shard: rejected, held and discarded ACH work, exceeded caps, recalls and disputes.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/processing/test_rejected_entries.py,
            tests/systems/payments/routes/test_without_uetr.py
"""

from collections.abc import Collection, Iterator
from typing import Final

from ropewalk.core import Finding
from ropewalk.systems.payments.banks.debit_caps import banks_beyond_cap
from ropewalk.systems.payments.cards.stand_in import StandIns
from ropewalk.systems.payments.processing.calendar import DAY_NS
from ropewalk.systems.payments.processing.held_files import Held
from ropewalk.systems.payments.processing.state import State

_DISPUTES_LISTED_DAYS: Final = 3
"""How long after its card message a dispute is listed. Its issuer may have been away for a weekend."""

_DISPUTES_COUNTED_MAX: Final = 100
"""Findings must be cheap, and a partition retains many more decisions."""


def ach_findings(state: State, log: str, now_ns: int) -> Iterator[Finding]:
    """Yield the findings of ACH. A rejection is final, so it is listed for a day."""
    if rejected := {file: time_ns for file, time_ns in state.rejected_files if now_ns < time_ns + DAY_NS}:
        yield Finding(
            "ach_rejected",
            log,
            f"ACH entries were rejected in {log}, and will not be paid.",
            f"The latest files with such entries: {', '.join(map(str, reversed(rejected)))}.",
            "See `ropewalk payments ach entries FILE --state rejected`. Banks can subscribe to `ach.rejected`.",
            min(rejected.values()),
        )
    if held := [each.time_ns for each in state.held if each.state is Held.WAITING]:
        yield Finding(
            "ach_held",
            log,
            f"ACH files that wait for a decision in {log}: {len(held):,}.",
            "They repeat a recent batch.",
            "See `ropewalk payments ach held`, then use `ropewalk payments ach release`.",
            min(held),
        )
    discarded = [each for each in state.held if each.state is Held.DISCARDED and now_ns < each.decided_ns + DAY_NS]
    if discarded:
        yield Finding(
            "ach_discarded",
            log,
            f"Held ACH files that were discarded in {log} in the last day: {len(discarded):,}.",
            "None of their entries will be paid.",
            "`ropewalk payments ach held` shows who decided. Tell their senders.",
            min(each.decided_ns for each in discarded),
            is_notice=True,
        )
    if state.held_entries.waiting:
        yield Finding(
            "ach_held",
            log,
            f"ACH entries that wait for a decision in {log}: {state.held_entries.waiting:,}.",
            "They fit several original entries, or are marked for OFAC.",
            "See `ropewalk payments ach held-entries`, then use `ropewalk payments ach match`.",
        )
    for bank in banks_beyond_cap(state.ledger, state.directory):
        yield Finding(
            "debit_cap",
            bank,
            f"The bank {bank} is beyond its net debit cap.",
            "Its payments to other banks are rejected.",
            "See `available_cents` in GET /institutions. Have it pay in, or raise its cap.",
        )


def recall_findings(asked_ns: Collection[int], log: str) -> Iterator[Finding]:
    """Yield a finding if recalls, which were requested at these times, wait for a person."""
    if asked_ns:
        yield Finding(
            "recalls",
            log,
            f"Recalls of instant payments that wait for a decision in {log}: {len(asked_ns):,}.",
            "The creditor's bank has not answered. The events `instant.recall` name them.",
            "Use `ropewalk payments instant decide UETR --recall`.",
            min(asked_ns),
        )


def stand_in_findings(stand_ins: StandIns, log: str, now_ns: int) -> Iterator[Finding]:
    """Yield a notice if issuers have disputed recent stand-in decisions."""
    times_ns = stand_ins.dispute_times(now_ns, limit=_DISPUTES_COUNTED_MAX)
    recent = [each for each in times_ns if now_ns < each + _DISPUTES_LISTED_DAYS * DAY_NS]
    if recent:
        more = " or more" if len(recent) == _DISPUTES_COUNTED_MAX else ""
        yield Finding(
            "disputed_stand_ins",
            log,
            f"Disputed stand-in decisions of {log} in the last {_DISPUTES_LISTED_DAYS} days: {len(recent)}{more}.",
            "The issuer has refused them, or has paid for its customer.",
            "See `ropewalk payments cards stand-ins --disputed`.",
            min(recent),
            is_notice=True,
        )
