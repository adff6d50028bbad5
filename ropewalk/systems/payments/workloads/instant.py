"""An instant payments workload over five shards: payments, returns, recalls, decisions and timeouts.

At rest only undecided recalls are pending, both shards of a payment report it identically, and every outcome that a
client received is true.

Checked by: tests/testing/simulation/test_multi_partition.py, tests/testing/canaries/test_payments_banks.py
"""

from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Final, NamedTuple

import msgspec

from ropewalk.errors import Rejected, invariant
from ropewalk.systems.payments.banks.messages import GetAccount, OpenInstitution
from ropewalk.systems.payments.banks.onboarding import OMNIBUS
from ropewalk.systems.payments.banks.views import AccountView
from ropewalk.systems.payments.instant import messages
from ropewalk.systems.payments.instant.messages import PaymentView, Take, encode_command, encode_query
from ropewalk.systems.payments.instant.record import Status
from ropewalk.systems.payments.iso20022 import model
from ropewalk.systems.payments.iso20022.model import CreditTransfer, StatusReport
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.processing import messages as ach
from ropewalk.systems.payments.workloads import banks
from ropewalk.systems.payments.workloads.banks import BANKS, NUMBERS, SHARDS, Moved, Told, ToShard
from ropewalk.systems.payments.workloads.shards import PLACES

PAYMENTS: Final = 10
_ANSWERED_PAYMENTS: Final = 4
"""So few of the payments get answers that a run reaches their recalls."""
_CREATED: Final = "2023-11-14T17:00:00-05:00"
_NOBODY: Final = "9"
_WEIGHTS: Final = {"pay": 8, "pay other": 1, "return": 4, "recall": 3, "decide": 3, "decide recall": 2, "policy": 1}


class _Seen(NamedTuple):
    """A shard's view and status report of a payment at rest."""

    view: PaymentView
    report: StatusReport


class Instants:
    """The instant payment traffic of the banks workload."""

    byte = messages.INSTANT
    _routings = BANKS
    _sends_answers = False
    """True if banks accept recalls by camt.029, which a pacs.004 for the same money may precede or follow."""

    def __init__(self) -> None:
        self._seen: dict[str, _Seen] = {}

    def opening(self) -> Iterable[ToShard]:
        """Yield the setup commands that set each bank's account policies.

        Payments to the second account need a person's decision. The third accepts all recalls.
        """
        for shard in SHARDS:
            yield shard, _policy(shard, NUMBERS[1], arrivals="ask")
            yield shard, _policy(shard, NUMBERS[2], recalls="accept")

    def request(self, random: Random) -> ToShard:
        """Return a random command. There are few payments, so payments, returns and recalls race."""
        payment = _payment(random.randrange(PAYMENTS), self._routings)
        ours, theirs = _shards_of(payment)
        match random.choices(list(_WEIGHTS), list(_WEIGHTS.values()))[0]:
            case "pay":
                return ours, encode_command(Take(payment))
            case "pay other":
                other = Amount("USD", payment.amount.minor + 1)
                return ours, encode_command(Take(msgspec.structs.replace(payment, amount=other)))
            case "return":
                return theirs, encode_command(Take(_return(payment, random)))
            case "recall":
                return ours, encode_command(Take(_recall(payment, case=random.choice(("1", "2")))))
            case "decide":
                return theirs, encode_command(_decision(messages.Decide, payment, random))
            case "decide recall":
                return theirs, encode_command(_decision(messages.DecideRecall, payment, random))
            case _:
                arrivals, recalls = random.choice(("accept", "ask")), random.choice(("ask", "accept", "refuse"))
                shard = banks.any_bank(random)
                return shard, _policy(shard, random.choice(NUMBERS), arrivals=arrivals, recalls=recalls)

    def query(self, random: Random) -> ToShard:
        """Return a random query and its shard."""
        if random.random() < 0.3:
            return banks.any_bank(random), encode_query(messages.ListPayments())
        payment = _payment(random.randrange(PAYMENTS), self._routings)
        asked = model.StatusRequest(message_id="S", created=_CREATED, original=model.Original(payment.uetr))
        return random.choice(_shards_of(payment)), encode_query(messages.AskStatus(asked))

    def moved(self, machines: Sequence[PaymentsMachine]) -> Iterator[Moved]:
        """Yield the money that instant payments have moved, checking that both shards agree."""
        for shard, account, cents in self._settled(machines):
            yield Moved(shard, banks.DEPOSITS[NUMBERS.index(account)], cents)

    def _settled(self, machines: Sequence[PaymentsMachine]) -> Iterator[tuple[int, str, int]]:
        """Yield the shard, account number and net amount of each side of each accepted payment."""
        for number in range(PAYMENTS):
            payment = _payment(number, self._routings)
            ours, theirs = (_seen(machines[shard], payment.uetr) for shard in _shards_of(payment))
            _check_ended(payment.uetr, ours, theirs)
            if ours is not None:
                self._seen[payment.uetr] = ours
            for shard, seen, party, sign in zip(
                _shards_of(payment), (ours, theirs), (payment.debtor, payment.creditor), (-1, 1), strict=True
            ):
                if seen is not None and seen.view.status == Status.ACCEPTED:
                    yield shard, party.account, sign * (seen.view.amount_cents - seen.view.returned_cents)

    def check_told(self, told: Sequence[Told]) -> None:
        """Check that payments and returns ended as reported to clients, with identical responses each time."""
        returned: dict[bytes, StatusReport] = {}
        for each in told:
            command, reply = messages.decode_command(each.command), messages.decode_reply(each.reply)
            if not isinstance(command, Take) or not isinstance(reply, messages.Answered):
                continue
            match command.message, reply.message:
                case CreditTransfer() as message, StatusReport() as report:
                    _check_told_payment(self._seen[message.uetr], message, report)
                case model.PaymentReturn() as message, StatusReport(status=Status.SETTLED) as report:
                    first = returned.setdefault(each.command, report)
                    invariant(report == first, "a return is answered as before", report=report, first=first)
                    _check_told_return(self._seen[message.original.uetr].view, message, self._sends_answers)
                case model.CancellationRequest() as message, model.Resolution() as resolution:
                    _check_told_recall(self._seen.get(message.original.uetr), resolution, self._sends_answers)


class OmnibusInstants(Instants):
    """The same traffic between banks with their own books, which answer by pacs.002 and camt.029."""

    _routings = banks.MEMBERS
    _sends_answers = True

    def opening(self) -> Iterable[ToShard]:
        """Yield the commands that open these banks, and map their customers. Every second accepts all payments."""
        for shard, routing in enumerate(self._routings):
            yield shard, ach.encode_command(OpenInstitution(routing, "MEMBER", own_books=True))
            yield shard, encode_command(messages.SetInstantSettings(routing, omnibus=True))
            if shard % 2:
                yield shard, encode_command(messages.SetPolicy(routing, OMNIBUS, "accept", "ask", "ada", "asked"))

    def request(self, random: Random) -> ToShard:
        """Return a random command. Most answers are early, late or repeated."""
        if random.random() < 0.2:
            return super().request(random)
        payment = _payment(random.randrange(_ANSWERED_PAYMENTS), self._routings)
        ours, theirs = _shards_of(payment)
        case, reason = random.choice("12"), random.choice(("", "", "", "AC01"))
        decision = (payment.uetr, not reason, "bank", "answered", reason)
        choices = [
            (ours, encode_command(Take(payment))),
            (theirs, encode_command(messages.AnswerPayment(*decision))),
            (ours, encode_command(Take(_recall(payment, case=case)))),
            (theirs, encode_command(messages.AnswerRecall(*decision, case))),
        ]
        return random.choices(choices, (3, 3, 1, 3))[0]

    def moved(self, machines: Sequence[PaymentsMachine]) -> Iterator[Moved]:
        """Check the omnibus accounts. No account of the other banks moves."""
        settled = [*self._settled(machines)]
        for shard, routing in enumerate(self._routings):
            account = banks.ask(machines[shard], ach.encode_query(GetAccount(routing, OMNIBUS)), type=AccountView)
            net = sum(cents for place, _, cents in settled if place == shard)
            is_right = account.balance_cents == account.available_cents == net
            invariant(is_right, "an omnibus account has what has moved", account=account, moved=net)
        return iter(())

    def check_told(self, told: Sequence[Told]) -> None:
        """Check too that each answer got the true outcome, of the case that it named."""
        super().check_told(told)
        for each in told:
            match messages.decode_command(each.command), messages.decode_reply(each.reply):
                case messages.AnswerPayment() as answer, messages.Answered(StatusReport() as report):
                    is_true = report.status == Status.PENDING or report == self._seen[answer.uetr].report
                    invariant(is_true, "an answer gets the payment's outcome", told=report)
                case messages.AnswerRecall() as named, messages.Answered(model.Resolution() as resolution):
                    invariant(resolution.case_id == named.case_id, "an answer decides its own case", told=resolution)
                    _check_told_recall(self._seen.get(named.uetr), resolution, self._sends_answers)


def _check_ended(uetr: str, ours: _Seen | None, theirs: _Seen | None) -> None:
    """Check that both shards agree on a payment's final state, or that it never left its own shard."""
    for seen in (ours, theirs):
        has_ended = seen is None or seen.view.status != Status.PENDING
        invariant(has_ended, "every payment has ended at rest", uetr=uetr, seen=seen)
        ids = [each.return_id for each in seen.view.returns] if seen is not None else []
        invariant(len(ids) == len({*ids}), "a return moves once", uetr=uetr, ids=ids)
    has_left = ours is not None and ours.view.direction == "out"
    if ours is None or theirs is None:
        invariant(theirs is None and not has_left, "no payment is half done", uetr=uetr, ours=ours, theirs=theirs)
        return
    same = ours.report == theirs.report and ours.view.returns == theirs.view.returns
    if ours.view.status == Status.ACCEPTED:
        same = same and ours.view.recall == theirs.view.recall
    invariant(same, "both shards of a payment say the same", uetr=uetr, ours=ours, theirs=theirs)


def _check_told_payment(seen: _Seen, payment: CreditTransfer, report: StatusReport) -> None:
    if report.status == Status.PENDING:
        return
    if payment.amount.minor == seen.view.amount_cents:
        invariant(report == seen.report, "a payment has ended as was told", told=report, at_rest=seen.report)
    else:
        reasons = [each.code for each in report.reasons]
        invariant(reasons == ["DUPL"], "no UETR is used for two payments", told=report, at_rest=seen.report)


def _check_told_return(view: PaymentView, message: model.PaymentReturn, sends_answers: bool) -> None:
    found = [each.amount_cents for each in view.returns if each.return_id == message.return_id]
    if sends_answers and not found:
        recalled = {each.amount_cents for each in view.returns if each.return_id.startswith("RECALL")}
        found = [*recalled & {message.amount.minor}]
    invariant(found == [message.amount.minor], "a return has moved as was told", message=message, found=found)


def _check_told_recall(seen: _Seen | None, resolution: model.Resolution, sends_answers: bool) -> None:
    """Check that an accepted recall returned money, and that a cancelled payment never moved."""
    if resolution.confirmation == "CNCL":
        is_so = seen is not None and seen.view.status == Status.REJECTED
        invariant(is_so, "a payment that is cancelled does not move", told=resolution, seen=seen)
    elif resolution.confirmation == "IPAY":
        is_so = seen is not None and any(each.return_id.startswith("RECALL") for each in seen.view.returns)
        if sends_answers and seen is not None:
            is_so = is_so or seen.view.returned_cents == seen.view.amount_cents
        invariant(is_so, "a recall that is accepted sends money back", told=resolution, seen=seen)


def _seen(machine: PaymentsMachine, uetr: str) -> _Seen | None:
    """Return a shard's view of a payment, or None if it is unknown there."""
    try:
        view = banks.ask(machine, encode_query(messages.GetPayment(uetr)), type=PaymentView)
    except Rejected:
        return None
    return _Seen(view, banks.ask(machine, encode_query(messages.GetReport(uetr)), type=StatusReport))


def _payment(number: int, routings: Sequence[str]) -> CreditTransfer:
    random = Random(number)
    source, target = banks.any_bank(random), banks.any_bank(random)
    return CreditTransfer(
        message_id=f"P{number}",
        created=_CREATED,
        uetr=f"{number:08x}-0000-4000-8000-000000000000",
        end_to_end_id=f"E{number}",
        amount=Amount("USD", random.randint(1, 20)),
        debtor=model.Party("DEBTOR", random.choice(NUMBERS)),
        debtor_agent=model.Agent(routing=routings[source]),
        creditor=model.Party("CREDITOR", random.choice((*NUMBERS * 3, _NOBODY))),
        creditor_agent=model.Agent(routing=routings[target]),
    )


def _shards_of(payment: CreditTransfer) -> tuple[int, int]:
    """Return the debtor's shard and the creditor's shard."""
    shard_of = PLACES[0].partition_of
    return shard_of(payment.debtor_agent.routing), shard_of(payment.creditor_agent.routing)


def _return(payment: CreditTransfer, random: Random) -> model.PaymentReturn:
    number = random.choice("123")
    return model.PaymentReturn(
        message_id=f"R{number}",
        created=_CREATED,
        original=model.Original(payment.uetr),
        amount=Amount("USD", random.randint(1, 6)),
        return_id=f"R{number}",
        reasons=(model.Reason("CUST"),),
    )


def _recall(payment: CreditTransfer, *, case: str) -> model.CancellationRequest:
    return model.CancellationRequest(
        message_id=f"C{case}",
        created=_CREATED,
        assigner=payment.debtor_agent,
        assignee=payment.creditor_agent,
        original=model.Original(payment.uetr),
        case_id=case,
        reasons=(model.Reason("DUPL"),),
    )


def _decision[Decision: (messages.Decide, messages.DecideRecall)](
    kind: type[Decision], payment: CreditTransfer, random: Random
) -> Decision:
    accept = random.random() < 0.7
    return kind(payment.uetr, accept, "ada", "asked", "" if accept else "NARR")


def _policy(shard: int, number: str, *, arrivals: str = "accept", recalls: str = "ask") -> bytes:
    return encode_command(messages.SetPolicy(BANKS[shard], number, arrivals, recalls, "ada", "asked"))
