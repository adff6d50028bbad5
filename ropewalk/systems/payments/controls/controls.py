"""Limits, freezes and reversals, as a part of one payments shard. Each records who did it and why.

    limit     the most that may leave an account, per payment and in any 24 hours; the ledger counts all payments
    freeze    blocks debits, credits or both; what is already promised to another shard is honoured
    reverse   sends a transfer back, in full or in parts (`reversals`)

The ledger's guards apply to everything that moves money: local and cross-shard transfers, ACH entries, instant
payments, chains and cards. Each reports a refusal in the terms of its own standard.

Promise:    every change needs who and why, and stays in the journal for ever (`journal`).
Not given:  the outcome of a cross-shard reversal in its reply: the route asks `GetReversalState`.
Checked by: tests/systems/payments/controls/test_controls.py, test_everywhere.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core import Received, Saved, encode_value
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.banks.accounts import Holder, account_id
from ropewalk.systems.payments.banks.directory import Directory
from ropewalk.systems.payments.banks.queries import checked_limit
from ropewalk.systems.payments.controls import messages
from ropewalk.systems.payments.controls.journal import Journal, entries_through, number_of
from ropewalk.systems.payments.controls.limits import CONTROLS_MAX, TEXT_MAX
from ropewalk.systems.payments.controls.messages import AnyCommand, AnyReply, Refused, Reverse
from ropewalk.systems.payments.controls.reversals import reverse, state_of
from ropewalk.systems.payments.ledger.guards import NAMES_OF_SIDES, NEITHER, SIDES, Limit
from ropewalk.systems.payments.ledger.layout import get, ids_of
from ropewalk.systems.payments.parts import Part
from ropewalk.systems.payments.shards.state import State

DAY_S: Final = 86_400


class Controls(Part):
    """One shard's account limits, freezes and transfer reversals, with their audit journal."""

    def __init__(self, shards: State, directory: Directory, shelf: SegmentStore) -> None:
        self._shards = shards
        self._ledger = shards.ledger
        self._directory = directory
        self._journal = Journal(shelf)
        self.notes_failures = True
        self._undecided: list[messages.ControlView] = []
        """The journal entries of the reversals that wait for another shard."""

    def work(self, *, time_ns: int) -> None:
        """Add the cross-shard reversals that have failed to the journal."""
        entries, self._undecided = self._undecided, []
        for entry in entries:
            state = self._state_of(entry)
            if state == "undecided":
                self._undecided.append(entry)
            elif state == "failed":
                number = number_of(len(self._journal), self._shards.place)
                self._journal.add(
                    msgspec.structs.replace(entry, number=number, time_ns=time_ns, what="reverse_failed")
                )

    def wakes_at_ns(self, *, time_ns: int) -> int | None:
        """Return the present time if a cross-shard reversal has been decided, else None."""
        return (
            time_ns
            if self._undecided and any(self._state_of(each) != "undecided" for each in self._undecided)
            else None
        )

    def vet(self, command: bytes) -> None:
        """Raise Rejected if the command can't be decoded."""
        messages.decode_command(command)

    def receive(self, received: Received, *, time_ns: int) -> bytes:
        """Raise Rejected: controls accept no messages from other shards."""
        raise Rejected(f"controls take no messages, and {received.sender} sent one at {time_ns}")

    def apply(self, commands: Sequence[bytes], *, time_ns: int) -> Sequence[bytes]:
        """Apply commands and return the encoded replies. Raises Rejected if one can't be decoded."""
        return [encode_value(self._reply(messages.decode_command(command), time_ns)) for command in commands]

    def read(self, query: bytes) -> bytes:
        """Answer a query for the audit journal, its newest hash, or an account's limits and freeze.

        Raises Rejected if the query can't be decoded, or names an unknown account.
        """
        match messages.decode_query(query):
            case messages.ListControls() as asked:
                return encode_value(self._listed(asked))
            case messages.GetAccountControls(routing, number):
                account = self._account(routing, number)
                if isinstance(account, Refused):
                    raise Rejected(account.detail)
                return encode_value(self._held(account))
            case messages.GetReversalState(made_id):
                return encode_value(state_of(self._ledger, int(made_id)))
            case messages.GetSeal():
                return encode_value(self._journal.seal)

    def save(self) -> Saved:
        """Return a snapshot of the journal. Limits and freezes are stored in the ledger."""
        undecided = {"undecided": encode_value(self._undecided)} if self._undecided else {}
        return Saved({"journal": self._journal.save(), **undecided}, self._journal.blobs())

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self._journal.load(parts["journal"])
        self._undecided = messages.decode_views(parts["undecided"]) if "undecided" in parts else []

    def _state_of(self, reversal: messages.ControlView) -> str:
        return state_of(self._ledger, int(reversal.details["made_id"]))

    def _reply(self, command: AnyCommand, time_ns: int) -> AnyReply:
        if not (0 < len(command.who.strip()) <= TEXT_MAX and 0 < len(command.why.strip()) <= TEXT_MAX):
            return Refused("who", f"Say who makes the change and why, in 1 to {TEXT_MAX} characters each.")
        if len(self._journal) + len(self._undecided) >= CONTROLS_MAX:
            return Refused("full", f"{CONTROLS_MAX} controls are kept already: a shard keeps no more")
        try:
            return self._done(command, time_ns)
        except NotAccepted as error:
            return Refused("full", str(error))

    def _done(self, command: AnyCommand, time_ns: int) -> AnyReply:
        if isinstance(command, Reverse):
            return self._reverse(command, time_ns)
        account = self._account(command.routing, command.number)
        if isinstance(account, Refused):
            return account
        match command:
            case messages.SetLimits():
                return self._limit(command, account, time_ns)
            case messages.Freeze():
                return self._freeze(command, account, time_ns)
            case messages.Unfreeze():
                return self._unfreeze(command, account, time_ns)

    def _limit(self, command: messages.SetLimits, account: int, time_ns: int) -> AnyReply:
        asked = (command.transfer_cents, command.day_cents, command.day_count)
        if min(asked) < 0 or max(asked) >= 2**63:
            return Refused("limits", "A limit is a whole number from 0 to 2^63 - 1. Zero means no limit.")
        transfer, day, count = (each or None for each in asked)
        window_s = DAY_S if day or count else 0
        limit = Limit(transfer_max=transfer, window_s=window_s, amount_max=day, count_max=count)
        before = _limits_of(self._ledger.guards.limit_of(account))
        self._ledger.guards.set_limit(account, limit, since=self._ledger.last_timestamp)
        return self._note(command, time_ns, what="limits", details=_numbers(asked) | _numbers(before, "before_"))

    def _freeze(self, command: messages.Freeze, account: int, time_ns: int) -> AnyReply:
        sides = SIDES.get(command.sides, NEITHER)
        if not sides:
            return Refused("sides", f"Unknown side {command.sides!r}. Use debits, credits or both.")
        before = self._ledger.guards.frozen_of(account)
        if before == sides:
            return Refused("frozen", f"the account is frozen: {command.sides}")
        self._ledger.guards.freeze(account, sides)
        details = {"sides": command.sides, "before": NAMES_OF_SIDES[before]}
        return self._note(command, time_ns, what="freeze", details=details)

    def _unfreeze(self, command: messages.Unfreeze, account: int, time_ns: int) -> AnyReply:
        before = self._ledger.guards.frozen_of(account)
        if not before:
            return Refused("not_frozen", "the account is not frozen")
        self._ledger.guards.freeze(account, NEITHER)
        return self._note(command, time_ns, what="unfreeze", details={"before": NAMES_OF_SIDES[before]})

    def _reverse(self, command: Reverse, time_ns: int) -> AnyReply:
        if len(command.reference) > TEXT_MAX:
            return Refused("reference", f"a reference has up to {TEXT_MAX} characters")
        back = reverse(self._shards, self._directory, command, time_ns=time_ns)
        if isinstance(back, Refused):
            return back
        made = {name: f"{get(back[0], field)}" for name, field in _OF_REVERSAL.items()}
        details = {**made, "reference": command.reference}
        return self._note(command, time_ns, what="reverse", details=details, made_id=made["made_id"])

    def _account(self, routing: str, number: str) -> int | Refused:
        """Return an account's slot in the ledger, or a refusal if it is unknown."""
        slot = self._directory.find_account(self._directory.find_institution(routing), number)
        # Nor is it one that is spelt otherwise, such as with a zero byte behind it: it would be listed under that.
        if slot < 0 or self._directory.accounts["number"][slot].decode() != number:
            return Refused("unknown_account", f"{routing!r} has no account {number!r}")
        return int(self._ledger.slots_of(ids_of([account_id(Holder.DEPOSIT, slot)]))[0])

    def _listed(self, asked: messages.ListControls) -> list[messages.ControlView]:
        checked_limit(asked.limit)
        if asked.after_ns is None:
            behind = entries_through(asked.after, self._shards.place)
        else:
            behind = self._journal.behind(asked.after_ns, asked.after)
        return self._journal.listed(behind, asked.limit, about=(asked.routing, asked.number))

    def _held(self, account: int) -> messages.AccountControls:
        guards = self._ledger.guards
        limits = _limits_of(guards.limit_of(account))
        spent = guards.used(account, time_ns=self._ledger.last_timestamp)
        return messages.AccountControls(*limits, *spent, NAMES_OF_SIDES[guards.frozen_of(account)])

    def _note(
        self, command: AnyCommand, time_ns: int, *, what: str, details: dict[str, str], made_id: str = ""
    ) -> messages.Controlled:
        # As callers know it: no other shard has a control with that number.
        number = number_of(len(self._journal), self._shards.place)
        about = ("", "") if isinstance(command, Reverse) else (command.routing, command.number)
        transfer = command.transfer_id if isinstance(command, Reverse) else ""
        entry = messages.ControlView(number, time_ns, command.who, command.why, what, *about, transfer, details)
        self._journal.add(entry)
        if made_id and self.notes_failures and self._state_of(entry) == "undecided":
            self._undecided.append(entry)
        return messages.Controlled(number, made_id)


_OF_REVERSAL: Final = {"made_id": "id", "amount": "amount", "paid_by": "debit_account_id"}


def _limits_of(limit: Limit | None) -> tuple[int, int, int]:
    """Return an account's limits as (per transfer, daily amount, daily count), with 0 for no limit."""
    given = limit or Limit()
    return given.transfer_max or 0, given.amount_max or 0, given.count_max or 0


def _numbers(limits: tuple[int, int, int], prefix: str = "") -> dict[str, str]:
    names = ("transfer_cents", "day_cents", "day_count")
    return {f"{prefix}{name}": f"{limit}" for name, limit in zip(names, limits, strict=True)}
