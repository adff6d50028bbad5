"""Returns, dishonored and contested returns, and notifications of change.

    forward entry ──posted──► return (R01…) ──► dishonored return (R61…) ──► contested (R71…)
                              within its time     within 5 banking days       within 2 banking days
    state of the entry        returned            posted                      returned

Each is matched to its original (`matching`) and checked against it; the first objection counts. If it is valid for
several entries, it waits for an operator (`held_entries`). A return that breaks
the rules moves nothing, and is dishonored at once on the originator's behalf. A dishonored return that is late or
misrouted is contested at once. In both cases the incoming entry is rejected. A notification of change moves nothing:
it is stored for the originator, who may refuse it.

Time limits are counted in days: settling on the last day is in time, whatever the hour. An entry returned in its own
window moved no money, so that return can't be dishonored. (Nacha Operating Rules, Articles Two and Three on returns,
dishonored and contested returns and notifications of change; Appendices Four and Five.)

A trace number begins with the originating bank's eight digits, which identify the original's shard:

    returner's shard ──claims──► originator's shard     checks, updates the original's state, posts its leg
                     ◄─verdicts─                        an objection, or the leg to post on the returner's shard

A dishonored return is checked on the shard where it is submitted, and the receiver's leg is posted on the receiver's
shard.

Promise:    an original is returned at most once at a time, and its money moves exactly when its state changes; both
            legs of what goes back are made before the window settles its net positions.
Checked by: tests/systems/payments/processing/test_stories.py (returns, dishonored, notices), test_properties.py,
            test_shards.py
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from ropewalk.systems.payments.ach.layouts import ADDENDA_98
from ropewalk.systems.payments.ach.model import Category, Record
from ropewalk.systems.payments.ach.reasons import RETURN_REASONS
from ropewalk.systems.payments.banks.accounts import Party, Places, of_shard
from ropewalk.systems.payments.processing.archive import Table, packed
from ropewalk.systems.payments.processing.calendar import DAY_NS, day_number, day_of, next_banking_day
from ropewalk.systems.payments.processing.cross_shard_messages import (
    TAG,
    Claim,
    ClaimDetails,
    FarLeg,
    Judged,
    JudgeThere,
    Paid,
    PayThere,
    Verdict,
    for_encoding,
)
from ropewalk.systems.payments.processing.deliveries import deliver
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.held_entries import candidate_view
from ropewalk.systems.payments.processing.layouts import ANSWER, EntryState, Marks, Reason
from ropewalk.systems.payments.processing.limits import CANDIDATES_MAX
from ropewalk.systems.payments.processing.matching import Original, copied_fields, find_by_trace_alone, find_originals
from ropewalk.systems.payments.processing.notices import Notice
from ropewalk.systems.payments.processing.postings import pay_leg
from ropewalk.systems.payments.processing.refusals import INSUFFICIENT, REFUSED_BY_RECEIVER
from ropewalk.systems.payments.processing.rejected_entries import announce_rejected
from ropewalk.systems.payments.processing.schedule import settlement_day
from ropewalk.systems.payments.processing.settlement import account_numbers, legs_of
from ropewalk.systems.payments.processing.state import SentClaims, SentLeg, State
from ropewalk.systems.payments.processing.windows import TRACE_NUMBERS, Window
from ropewalk.systems.payments.rule_versions import (
    BANKS_ARE_ISOLATED,
    ENTRIES_ARE_DELIVERED,
    IAT_AS_FEDACH,
    NOTICES_ARE_DATED_IN_NEW_YORK,
    ORIGINALS_MATCH_IN_FULL,
    REFUSED_CREDITS_HAVE_NO_DEADLINE,
)

MISROUTED: Final = 61
DUPLICATE: Final = 67
UNTIMELY: Final = 68
FIELD_ERROR: Final = 69
MISROUTED_DISHONOR: Final = 71
UNTIMELY_DISHONOR: Final = 72

WRONG_ACCOUNT, WRONG_TRACE, WRONG_AMOUNT, WRONG_TRANSACTION = b"01", b"02", b"03", b"05"
"""The field error codes that R69 reports."""

DISHONOR_BANKING_DAYS: Final = 5
CONTEST_BANKING_DAYS: Final = 2
REFUSAL_CALENDAR_DAYS: Final = 15

NO_LIMIT_DAY: Final = 2**16
"""A sentinel day that means no deadline."""

ELSEWHERE: Final = -1
"""The sentinel index of an institution on another shard."""


class Objection(NamedTuple):
    """The reason a claim is rejected: a return code or internal `Reason`, and for R69 the field error."""

    code: int
    information: bytes = b""


_TOLD: Final = {
    Category.NOTIFICATION: ("change_code", "corrected_data"),
    Category.REFUSED_NOTIFICATION: ("refused_change_code",),
}
"""The extra addenda fields to read for each kind of notification."""


_RETURN_CODE_FIELDS: Final = {
    Category.DISHONORED: "dishonored_return_reason_code",
    Category.CONTESTED: "return_reason",
}
"""The addenda field in which an answer to a return repeats that return's reason."""

_CHANGES: Final = {
    Category.RETURN: (EntryState.RETURNED, 0),
    Category.DISHONORED: (EntryState.POSTED, Marks.DISHONORED),
    Category.CONTESTED: (EntryState.RETURNED, Marks.CONTESTED),
}
"""The state and the mark that each kind of claim gives its original."""

_NO_ENTRY: Final = Objection(Reason.NAMES_NO_ENTRY)
_OTHER_STATE: Final = Objection(Reason.NAMES_ENTRY_IN_ANOTHER_STATE)
_OTHER_INSTITUTION: Final = Objection(Reason.NAMES_ENTRY_OF_ANOTHER_INSTITUTION)
_TOO_LATE: Final = Objection(Reason.TOO_LATE)


def answer_step(
    state: State, window: Window, file: File, *, rows: Places, time_ns: int, delivers: bool = True
) -> None:
    """Process a slice of an ACH file's returns, answers to returns, and notifications of change.

    Each is applied or rejected on the shard of its original entry. Without `delivers`, the caller adds those that
    are applied here to the deliveries.
    """
    verdicts: list[Verdict] = []
    elsewhere: dict[int, list[Claim]] = {}
    for row in rows.tolist():
        claim, sender = _claim(state, file, row)
        shard = state.shard_of_institution(claim.original_trace // TRACE_NUMBERS)
        if shard != state.place.partition:
            elsewhere.setdefault(shard, []).append(for_encoding(claim))
            continue
        verdicts.append(effect(state, claim, sender=sender, day=window.day, time_ns=time_ns))
        if (leg := verdicts[-1].leg) is not None:
            shard = state.shard_of_institution(leg.rdfi)
            state.caller.tell(shard, PayThere(state.keep_sent(SentLeg()), leg), tag=TAG)
    end_answers(state, window, file, verdicts=verdicts, delivers=delivers)
    for shard, claims in elsewhere.items():
        number = state.keep_sent(SentClaims(file.record.number))
        state.caller.tell(shard, JudgeThere(number, window.day, claims), tag=TAG)


def end_answers(
    state: State, window: Window, file: File, *, verdicts: Sequence[Verdict], delivers: bool = True
) -> None:
    """Mark incoming ACH returns as posted, rejected or held, and queue the rejections for the return files."""
    objections = np.zeros(len(verdicts), ANSWER)
    answered = 0
    for verdict in verdicts:
        row = verdict.row
        if verdict.candidates:
            state.held_entries.hold(file, row, verdict.candidates, day=window.day)
            continue
        objection = Objection(verdict.objection, verdict.information) if verdict.objection else None
        file.last_settled_day = max(file.last_settled_day, window.day)
        file.state["settled_day"][row] = window.day
        file.change(np.array([row]), EntryState.POSTED if objection is None else EntryState.REJECTED)
        if objection is None:
            window.posted += 1
            continue
        window.rejected += 1
        file.state["code"][row] = objection.code
        recipient = file.odfi_of(row)
        if objection.code < Reason.ORIGINATOR_HAS_INSUFFICIENT_FUNDS and recipient >= 0:
            sender, number = int(file.entries["rdfi"][row]), file.record.number
            objections[answered] = (recipient, sender, number, row, 0, objection.code, objection.information)
            answered += 1
    state.windows.answer(objections[:answered])
    if delivers:
        posted = [each.row for each in verdicts if not each.objection and not each.candidates]
        deliver(state, window, file, np.array(posted, "i8"))
    rejected = [each.row for each in verdicts if each.objection and not each.candidates]
    announce_rejected(state, file, np.array(rejected, "i8"))


def _claim(state: State, file: File, row: int) -> tuple[Claim, int]:
    """Return the claim in a return, answer or notification, and the index of its sending institution."""
    entry = file.entries[row]
    batch = int(entry["batch"])
    *_, addenda = file.contents.addenda(entry)
    category = Category(int(entry["category"]))
    told = {name: addenda[name] for name in _TOLD.get(category, ())}
    if "corrected_data" in told and state.rules < IAT_AS_FEDACH:
        told["corrected_data"] = told["corrected_data"][: ADDENDA_98["corrected_data"].length].rstrip()
    claim = Claim(
        row=row,
        category=category,
        code=int(addenda.data[4:6]),
        original_trace=int(addenda["original_entry_trace_number"]),
        identification=int(file.contents.batch_columns["odfi"][batch]),
        rdfi=int(entry["rdfi"]),
        amount_cents=int(entry["amount_cents"]),
        account=bytes(entry["account"]).strip(),
        transaction_code=int(entry["transaction_code"]),
        details=_details(state, file, row, addenda) if state.rules >= ORIGINALS_MATCH_IN_FULL else None,
        **told,
    )
    return claim, int(file.batches["odfi"][batch])


def _details(state: State, file: File, row: int, addenda: Record) -> ClaimDetails:
    entry, held = file.entries[row], state.held_entries.of_entry(file.record.number, row)
    code_field = _RETURN_CODE_FIELDS.get(Category(int(entry["category"])), "")
    names_return = code_field in addenda.layout
    return ClaimDetails(
        copied_fields(file, row),
        trace=int(entry["trace"]),
        return_trace=addenda.number("return_trace_number") if names_return else 0,
        return_code=addenda.number(code_field) if names_return else 0,
        held_day=held.day if held else 0,
        chosen=held.original if held else None,
    )


def effect(state: State, claim: Claim, *, sender: int, day: int, time_ns: int) -> Verdict:
    """Apply a return, an answer to one or a notification, unless it is invalid or ambiguous.

    `sender` is the sending institution's index, or -1 if it is on another shard. If the receiver is on another shard,
    the verdict has its leg for posting there.
    """
    if state.rules >= ORIGINALS_MATCH_IN_FULL:
        originals, is_uncertain = find_originals(state, claim)
        presented_day = (claim.details.held_day if claim.details else 0) or day
    else:
        (originals, is_uncertain), presented_day = find_by_trace_alone(state, claim.original_trace), day
    if state.rules >= BANKS_ARE_ISOLATED:
        originals = [each for each in originals if sender == each.odfi or claim.identification == each.entry["rdfi"]]
    objections = [
        _objection(state, claim, each, sender=sender, day=presented_day) or _objection_to_delivery(state, claim, each)
        for each in originals
    ]
    valid = [each for each, objection in zip(originals, objections, strict=True) if objection is None]
    if len(valid) == 1 and not is_uncertain:
        original = Original(state.files.edit(valid[0].file.record.number), valid[0].row)
        return Verdict(claim.row, 0, b"", _apply(state, claim, original, day=day, time_ns=time_ns))
    # A logged claim of an earlier release has no details, and its shard couldn't hold it.
    if valid and claim.details is not None:
        return Verdict(claim.row, 0, b"", None, [candidate_view(state, *each) for each in valid[:CANDIDATES_MAX]])
    unmatched = Objection(FIELD_ERROR, WRONG_TRACE) if claim.category == Category.RETURN else _NO_ENTRY
    code, information = unmatched if valid else next(filter(None, objections), unmatched)
    return Verdict(claim.row, code, information, None)


def _objection(state: State, claim: Claim, original: Original, *, sender: int, day: int) -> Objection | None:
    match claim.category:
        case Category.RETURN:
            return objection_to_return(state, claim, original, day=day)
        case Category.DISHONORED:
            return objection_to_dishonor(claim, original, sender=sender, day=day)
        case Category.CONTESTED:
            return objection_to_contest(claim, original, day=day)
        case Category.NOTIFICATION:
            if claim.identification != int(original.entry["rdfi"]):
                return _OTHER_INSTITUTION
            return None if original.has_settled else _OTHER_STATE
        case _:
            return _objection_to_refusal(state, original, sender=sender, day=day)


def _objection_to_delivery(state: State, claim: Claim, original: Original) -> Objection | None:
    """Check that a claim is addressed to its original's other bank, and shows the money that it moves."""
    if state.rules < ENTRIES_ARE_DELIVERED:
        return None
    entry, odfi = original.entry, int(state.directory.institutions[original.odfi].routing[:8])
    if {claim.identification, claim.rdfi} != {odfi, int(entry["rdfi"])}:
        return _OTHER_INSTITUTION
    is_same_side = (claim.transaction_code % 10 < 5) == (entry["transaction_code"] % 10 < 5)
    if claim.category in _CHANGES and not (is_same_side and claim.amount_cents == entry["amount_cents"]):
        return Objection(Reason.NAMES_ENTRY_OF_ANOTHER_AMOUNT)
    return None


def _apply(state: State, claim: Claim, original: Original, *, day: int, time_ns: int) -> FarLeg | None:
    """Apply a valid claim to its original. Return the receiver's leg if another shard must post it."""
    category = Category(claim.category)
    if category not in _CHANGES:
        _note_change(state, claim, original, time_ns=time_ns)
        return None
    end, marks = _CHANGES[category]
    leg = _reroute(state, original, end, day=day, time_ns=time_ns)
    original.state["marks"] |= marks
    if category is not Category.DISHONORED:
        original.state["code"] = _return_code(claim, original)
    if category is Category.RETURN and claim.details is not None and state.rules >= ORIGINALS_MATCH_IN_FULL:
        key = Table.RETURN_TRACES.key(original.file.record.number, original.row)
        state.archive.put(key, packed(claim.details.trace))
    return leg


def objection_to_return(state: State, claim: Claim, original: Original, *, day: int) -> Objection | None:
    """Check a return against its original. Return the first objection, or None."""
    entry = original.entry
    sent_by_receiver = claim.identification == int(entry["rdfi"])
    to_originator = state.directory.institutions[original.odfi].routing[:8] == f"{claim.rdfi:08}"
    if not (sent_by_receiver and to_originator):
        return Objection(MISROUTED)
    if original.state["state"] == EntryState.RETURNED:
        return Objection(DUPLICATE)
    if original.state["state"] != EntryState.POSTED:
        return Objection(FIELD_ERROR, WRONG_TRACE)
    if claim.amount_cents != entry["amount_cents"]:
        return Objection(FIELD_ERROR, WRONG_AMOUNT)
    if claim.account != bytes(entry["account"]).strip():
        return Objection(FIELD_ERROR, WRONG_ACCOUNT)
    if (claim.transaction_code % 10 < 5) != (entry["transaction_code"] % 10 < 5):
        return Objection(FIELD_ERROR, WRONG_TRANSACTION)
    code, is_credit = claim.code, claim.transaction_code % 10 < 5
    if code == REFUSED_BY_RECEIVER and not (is_credit and state.rules >= REFUSED_CREDITS_HAVE_NO_DEADLINE):
        code = INSUFFICIENT  # for its two banking days
    if day > last_return_day(code, int(original.state["settled_day"])):
        return Objection(UNTIMELY)
    return None


def objection_to_dishonor(claim: Claim, original: Original, *, sender: int, day: int) -> Objection | None:
    """Check a dishonored return against its original. Return the first objection, or None."""
    if sender != original.odfi or claim.rdfi != int(original.entry["rdfi"]):
        return Objection(MISROUTED_DISHONOR)
    state = original.state
    if state["state"] != EntryState.RETURNED or state["moves"] == 0 or state["marks"] & Marks.CONTESTED:
        return _OTHER_STATE
    if day > _banking_days_after(int(state["answered_day"]), DISHONOR_BANKING_DAYS):
        return Objection(UNTIMELY_DISHONOR)
    return None


def objection_to_contest(claim: Claim, original: Original, *, day: int) -> Objection | None:
    """Check a contested dishonored return. Return the first objection, or None.

    An objection only rejects it, since the rules have no further answer.
    """
    if claim.identification != int(original.entry["rdfi"]):
        return _OTHER_INSTITUTION
    state = original.state
    if state["state"] != EntryState.POSTED or not state["marks"] & Marks.DISHONORED:
        return _OTHER_STATE
    if day > _banking_days_after(int(state["answered_day"]), CONTEST_BANKING_DAYS):
        return _TOO_LATE
    return None


def last_return_day(code: int, settled_day: int) -> int:
    """Return the last day on which a return with this reason code may settle."""
    reason = RETURN_REASONS.get(f"R{code:02}")
    if reason is not None and reason.calendar_days is not None:
        sixtieth = day_of(settled_day) + timedelta(days=reason.calendar_days)
        return day_number(next_banking_day(sixtieth))
    if reason is None or reason.banking_days is None:
        return NO_LIMIT_DAY
    return _banking_days_after(settled_day, reason.banking_days)


def _note_change(state: State, claim: Claim, original: Original, *, time_ns: int) -> None:
    """Store a notification of change for the originator, or record the originator's refusal of one."""
    file, row = original
    if claim.category == Category.NOTIFICATION:
        state.notices.add(Notice(file.record.number, row, claim.change_code, claim.corrected_data, time_ns), file)
        original.state["marks"] |= Marks.CORRECTED
    elif (number := state.notices.last_unrefused(file.record.number, row)) is not None:
        state.notices[number] = replace(state.notices[number], refused_code=claim.refused_change_code)
        original.state["marks"] |= Marks.CORRECTION_REFUSED


def _objection_to_refusal(state: State, original: Original, *, sender: int, day: int) -> Objection | None:
    if sender != original.odfi:
        return _OTHER_INSTITUTION
    number = state.notices.last_unrefused(original.file.record.number, original.row)
    if number is None:
        return _OTHER_STATE
    noticed_ns = state.notices[number].time_ns
    noticed = (
        day_number(settlement_day(noticed_ns))
        if state.rules >= NOTICES_ARE_DATED_IN_NEW_YORK
        else noticed_ns // DAY_NS
    )
    return _TOO_LATE if day > noticed + REFUSAL_CALENDAR_DAYS else None


def _reroute(state: State, original: Original, end: EntryState, *, day: int, time_ns: int) -> FarLeg | None:
    """Move an original entry's money back, or forward again, and set the entry's state to `end`.

    Returns the receiver's leg if another shard must post it.
    """
    file, row = original
    leg = legs_of(state, file, np.array([row])).rows[0]
    amount, goes_to_receiver = int(leg["amount"]), bool(leg["is_credit"]) == (end is EntryState.POSTED)
    number, before = file.record.number, int(original.state["moves"])
    rdfi = int(original.entry["rdfi"])
    account = bytes(account_numbers(file, np.array([row]))[0])
    far = FarLeg(number, row, before, amount, rdfi, account, brings=goes_to_receiver)
    originator = Party(int(leg["originator"]), int(leg["odfi"]))
    receiver = Party(int(leg["receiver"]), int(leg["rdfi"]))
    is_far = state.shard_of_institution(rdfi) != state.place.partition
    both = () if original.state["marks"] & Marks.OFFSET else (originator, receiver)
    for party in (originator,) if is_far else both:
        brings = goes_to_receiver == (party is receiver)
        pay_leg(state.ledger, (number, row, before), party, amount=amount, time_ns=time_ns, brings=brings)
    file.change(np.array([row]), end)
    original.state["moves"] += 1
    original.state["answered_day"] = day
    return far if is_far else None


def _return_code(claim: Claim, original: Original) -> int:
    """Return the ACH return code to record on the original entry. A contested return keeps the first code."""
    return claim.code if claim.code < MISROUTED or claim.code > 77 else int(original.state["code"])


def _banking_days_after(day: int, count: int) -> int:
    return day_number(next_banking_day(day_of(day), count=count))


# Between two shards.


def judge_there(state: State, message: JudgeThere, *, time_ns: int) -> Judged:
    """Apply or reject another shard's returns of this shard's entries, and reply with the verdicts."""
    verdicts = [effect(state, claim, sender=ELSEWHERE, day=message.day, time_ns=time_ns) for claim in message.claims]
    return Judged(message.number, [for_encoding(each) for each in verdicts])


def hear_judged(state: State, window: Window, reply: Judged, *, sent: SentClaims, shard: int, time_ns: int) -> None:
    """Apply another shard's verdicts: finish the claims, and post their receivers' legs."""
    for verdict in reply.verdicts:
        if verdict.leg is not None:
            _make(state, verdict.leg, shard=shard, time_ns=time_ns)
    end_answers(state, window, state.files[sent.file], verdicts=reply.verdicts)


def pay_there(state: State, shard: int, message: PayThere, *, time_ns: int) -> Paid:
    """Post a local receiver's leg at another shard's request, and confirm it."""
    _make(state, message.leg, shard=shard, time_ns=time_ns)
    return Paid(message.number)


def _make(state: State, leg: FarLeg, *, shard: int, time_ns: int) -> None:
    """Post a local receiver's leg of an entry whose file is on `shard`."""
    rdfis = state.directory.find_institutions(np.array([leg.rdfi], "u4"))
    account = int(state.directory.find_receivers(rdfis, np.array([leg.account], "S17"))[0])
    entry = (of_shard(leg.file, shard), leg.row, leg.before)
    party = Party(account, int(rdfis[0]))
    pay_leg(state.ledger, entry, party, amount=leg.amount, time_ns=time_ns, brings=leg.brings)
